//! Creates the hub's configuration, certificate and tokens. An existing secret or an administrator's
//! configuration is never replaced.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write as _},
    net::{IpAddr, SocketAddr},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use lockkeeper_config::hub::{HubSettings, HubTlsSettings, load_hub_settings, parse_hub_settings};
use lockkeeper_host::{node, state_file};
use lockkeeper_lock::fleetlock::join::JoinString;
use rcgen::KeyPair;
use rustls::pki_types::ServerName;

use super::{
    certificate::{find_name_in_certificate, is_issued_by_ca, self_signed_certificate},
    error::InitError,
    host::HubHost,
};
use crate::secrets::{ListenerSecrets, read_tokens};

/// Remembers `--address`, so that later runs print the same.
const ADDRESS_FILE: &str = "address";
const JOIN_TOKENS_FILE: &str = "join-tokens";
const ADMIN_TOKENS_FILE: &str = "admin-tokens";
const CERT_FILE: &str = "tls.crt";
const KEY_FILE: &str = "tls.key";
const SECRET_FILE_MODE: u32 = 0o640;

/// A hub whose files are complete, with the newest token of each kind.
pub struct PreparedHub {
    pub settings: HubSettings,
    /// The files that this run has written.
    pub written: Vec<PathBuf>,
    pub join: JoinString,
    pub admin_join: JoinString,
    /// The URL of the fleet's page, if the hub serves it.
    pub page: Option<String>,
    pub viewer_token: Option<String>,
}

/// Creates what is missing of the configuration at `config` and of the files that it names.
/// `address` is the value of `--address`.
pub fn prepare_hub_files(
    config: &Path,
    host: &HubHost,
    address: Option<&str>,
) -> Result<PreparedHub, InitError> {
    let address = address.map(parse_address_option).transpose()?;
    let dir = config.parent().unwrap_or(Path::new("/"));
    let _lock = create_and_lock_dir(dir).map_err(file_error("open", dir))?;
    let new_config = has_no_settings(config).then(|| config_text(dir, host.any_address));
    let settings = match &new_config {
        Some(text) => parse_hub_settings(config, text)?,
        None => load_hub_settings(config)?,
    };
    if let Some(tls) = &settings.tls {
        if tls.client_ca_file.is_some() {
            return Err(InitError::NeedsClientCertificates(config.to_owned()));
        }
        if is_issued_by_ca(&tls.cert_file) {
            return Err(InitError::NotSelfSigned(tls.cert_file.clone()));
        }
    }
    let (Some(tls), Some(join_file), Some(admin_file)) =
        (&settings.tls, &settings.join_token_file, &settings.admin_token_file)
    else {
        let keys = missing_keys(&settings, dir, host.any_address);
        return Err(InitError::MissingKeys { config: config.to_owned(), keys });
    };

    let mut writer = FileWriter { gid: host.gid, written: Vec::new() };
    let address_file = dir.join(ADDRESS_FILE);
    let stored = fs::read_to_string(&address_file).ok().map(|text| text.trim().to_owned());
    let candidates = match address.as_ref().or(stored.as_ref()) {
        Some(chosen) => vec![chosen.clone()],
        None if settings.listen.ip().is_unspecified() => host.names.clone(),
        None => [vec![settings.listen.ip().to_string()], host.names.clone()].concat(),
    };
    if is_missing_or_empty(&tls.cert_file) {
        writer.write_certificate(tls, &[candidates.as_slice(), host.names.as_slice()].concat())?;
    } else if is_missing_or_empty(&tls.key_file) {
        let (cert, key) = (tls.cert_file.clone(), tls.key_file.clone());
        return Err(InitError::KeyMissing { cert, key });
    }
    let (name, fingerprint) = find_name_in_certificate(&tls.cert_file, &candidates)?;
    if address.is_some() && address != stored {
        writer.write(&address_file, &format!("{name}\n"), 0o644)?;
    }

    let mut join_string = |tokens: &Path| -> Result<JoinString, InitError> {
        let join = JoinString {
            address: host_and_port(name, settings.listen.port()),
            fingerprint: fingerprint.clone(),
            token: writer.newest_or_new_token(tokens)?,
        };
        // An administrator's own token may have characters that `rebootctl join` refuses.
        let parsed = join.to_string().parse::<JoinString>();
        parsed.map_err(|source| InitError::JoinString { tokens: tokens.to_owned(), source })
    };
    let (join, admin_join) = (join_string(join_file)?, join_string(admin_file)?);
    let viewers = settings.view.as_ref().and_then(|view| view.token_file.as_deref());
    let viewer_token = viewers.map(|path| writer.newest_or_new_token(path)).transpose()?;
    let page = settings.view.as_ref().map(|view| {
        if view.listen.ip().is_unspecified() {
            format!("https://{}/", host_and_port(name, view.listen.port()))
        } else {
            format!("https://{}/", view.listen)
        }
    });

    // The configuration comes last, so that the hub never starts with files that it cannot use.
    let lock_secrets = ListenerSecrets::load_for_fleetlock(&settings)?;
    ListenerSecrets::load_for_web_page(&settings, &lock_secrets)?;
    if let Some(text) = &new_config {
        writer.write(config, text, 0o644)?;
    }
    Ok(PreparedHub { settings, written: writer.written, join, admin_join, page, viewer_token })
}

fn parse_address_option(text: &str) -> Result<String, InitError> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return if address.is_unspecified() {
            Err(InitError::InvalidAddress)
        } else {
            Ok(address.to_string())
        };
    }
    if node::is_shell_safe_name(text) && ServerName::try_from(text).is_ok() {
        return Ok(text.trim_end_matches('.').to_ascii_lowercase());
    }
    Err(InitError::InvalidAddress)
}

fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns a lock that keeps a concurrent `init` from replacing the secrets that this one prints.
fn create_and_lock_dir(dir: &Path) -> io::Result<File> {
    if !dir.exists() {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    let file = File::open(dir)?;
    file.lock()?;
    Ok(file)
}

/// A symbolic link is an administrator's, so it never counts as missing.
fn is_missing_or_empty(path: &Path) -> bool {
    match fs::symlink_metadata(path) {
        Ok(file) => file.is_file() && file.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Returns whether the configuration is missing or has only comments, like the shipped file.
fn has_no_settings(config: &Path) -> bool {
    let is_comment = |line: &str| line.trim().is_empty() || line.trim().starts_with('#');
    is_missing_or_empty(config)
        || (!config.is_symlink()
            && fs::read_to_string(config).is_ok_and(|text| text.lines().all(is_comment)))
}

fn config_text(dir: &Path, any_address: IpAddr) -> String {
    let (dir, lock, page) =
        (dir.display(), SocketAddr::new(any_address, 3333), SocketAddr::new(any_address, 3334));
    format!(
        r#"# Written by `lockkeeper-hub init`, which does not change it again. All keys: `man lockkeeper-hub.toml`.
listen = "{lock}"
store = "embedded"

[auth]
join_token_file = "{dir}/{JOIN_TOKENS_FILE}"
admin_token_file = "{dir}/{ADMIN_TOKENS_FILE}"

[tls]
cert_file = "{dir}/{CERT_FILE}"
key_file = "{dir}/{KEY_FILE}"

[view]
listen = "{page}"
token_file = "{dir}/viewers"
"#
    )
}

/// Lists the settings without which other machines cannot join, one per line.
fn missing_keys(hub: &HubSettings, dir: &Path, any_address: IpAddr) -> String {
    let file = |name: &str| dir.join(name).display().to_string();
    let listen = SocketAddr::new(any_address, hub.listen.port()).to_string();
    let keys = [
        (hub.listen.ip().is_loopback(), "listen", listen),
        (hub.join_token_file.is_none(), "auth.join_token_file", file(JOIN_TOKENS_FILE)),
        (hub.admin_token_file.is_none(), "auth.admin_token_file", file(ADMIN_TOKENS_FILE)),
        (hub.tls.is_none(), "tls.cert_file", file(CERT_FILE)),
        (hub.tls.is_none(), "tls.key_file", file(KEY_FILE)),
    ];
    let missing = keys.into_iter().filter(|(is_missing, ..)| *is_missing);
    let lines = missing.map(|(_, key, value)| match key.split_once('.') {
        Some((section, key)) => format!("  in [{section}]: {key} = \"{value}\""),
        None => format!("  at the top: {key} = \"{value}\""),
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> InitError {
    move |source| InitError::File { action, path: path.to_owned(), source }
}

/// Writes files that the hub's group may read, and lists them.
struct FileWriter {
    gid: u32,
    written: Vec<PathBuf>,
}

impl FileWriter {
    fn newest_or_new_token(&mut self, path: &Path) -> Result<String, InitError> {
        if is_missing_or_empty(path) {
            self.write(path, &format!("{}\n", node::random_hex_nonce()?), SECRET_FILE_MODE)?;
        }
        Ok(read_tokens(path)?.pop().unwrap_or_default())
    }

    /// Writes a certificate for `names`, and a key unless there is one.
    fn write_certificate(
        &mut self,
        tls: &HubTlsSettings,
        names: &[String],
    ) -> Result<(), InitError> {
        let failed = |source| InitError::Certificate { key: tls.key_file.clone(), source };
        if is_missing_or_empty(&tls.key_file) {
            let key = KeyPair::generate().map_err(failed)?;
            self.write(&tls.key_file, &key.serialize_pem(), SECRET_FILE_MODE)?;
        }
        let key = fs::read_to_string(&tls.key_file).map_err(file_error("read", &tls.key_file))?;
        let certificate = self_signed_certificate(&key, names, &node::random_hex_nonce()?);
        self.write(&tls.cert_file, &certificate.map_err(failed)?, 0o644)
    }

    /// Replaces a file atomically. It has its group and mode before it gets its name, because a
    /// later run leaves existing files as they are.
    fn write(&mut self, path: &Path, text: &str, mode: u32) -> Result<(), InitError> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".init-new");
        let write = || -> io::Result<()> {
            let _ = fs::remove_file(&temporary);
            let mut file =
                File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
            file.write_all(text.as_bytes())?;
            fchown(&file, None, Some(self.gid))?;
            file.set_permissions(Permissions::from_mode(mode))?;
            file.sync_all()?;
            fs::rename(&temporary, path)?;
            state_file::fsync_parent_dir(path)
        };
        write().map_err(file_error("write", path))?;
        self.written.push(path.to_owned());
        Ok(())
    }
}
