//! Creates the hub's configuration, certificate and tokens. An existing secret or an administrator's
//! configuration is never replaced.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use lockkeeper_config::{
    hub::{HubLockStoreKind, HubSettings, HubTlsSettings, load_hub_settings, parse_hub_settings},
    settings::EtcdSettings,
};
use lockkeeper_host::state_file::remove_state_file;
use lockkeeper_lock::fleetlock::join::{JoinString, VERIFIED_BY_CA, certificate_fingerprint};

use super::{
    address::{PublicAddress, host_and_port},
    certificate::{Certificate, self_signed_certificate},
    error::InitError,
    host::HubHost,
    writer::{
        FileWriter, create_and_lock_dir, is_missing_or_empty, pending_path, replace_by_pending,
    },
};
use crate::{
    reload::load_both,
    secrets::{NEXT_ADDRESS_FILE, load_tls_acceptor},
};

/// Remembers `--address`, so that later runs print the same.
pub(crate) const ADDRESS_FILE: &str = "address";
const JOIN_TOKENS_FILE: &str = "join-tokens";
const ADMIN_TOKENS_FILE: &str = "admin-tokens";
const VIEWERS_FILE: &str = "viewers";
const CERT_FILE: &str = "tls.crt";
const KEY_FILE: &str = "tls.key";
const DEFAULT_PORT: u16 = 3333;

/// A hub whose files are complete, with the newest token of each kind that has no owner.
pub struct PreparedHub {
    pub settings: HubSettings,
    /// The files that this run has written.
    pub written: Vec<PathBuf>,
    pub(crate) address: PublicAddress,
    pub join: JoinString,
    pub admin_join: JoinString,
    /// The URL of the fleet's page, if the hub serves it.
    pub page: Option<String>,
    /// The fingerprint of the page's certificate, if browsers will warn of that.
    pub page_fingerprint: Option<String>,
    pub viewer_token: Option<String>,
}

/// Creates what is missing of the configuration at `config` and of the files that it names.
/// `address` is the value of `--address`.
pub fn prepare_hub_files(
    config: &Path,
    host: &HubHost,
    address: Option<&str>,
) -> Result<PreparedHub, InitError> {
    let given: Option<PublicAddress> = address.map(str::parse).transpose()?;
    let dir = config.parent().unwrap_or(Path::new("/"));
    let _lock = create_and_lock_dir(dir)?;
    let address_file = dir.join(ADDRESS_FILE);
    let stored = fs::read_to_string(&address_file).ok().and_then(|text| text.trim().parse().ok());
    let chosen = given.as_ref().or(stored.as_ref());
    let new_config = has_no_settings(config).then(|| config_text(dir, host.any_address, chosen));
    let settings = match &new_config {
        Some(text) => parse_hub_settings(config, text)?,
        None => load_hub_settings(config)?,
    };
    if settings.tls.as_ref().is_some_and(|tls| tls.client_ca_file.is_some()) {
        return Err(InitError::NeedsClientCertificates(config.to_owned()));
    }
    let proxy = chosen.filter(|address| address.is_proxy);
    let missing = || {
        let keys = missing_keys(&settings, dir, proxy.is_none().then_some(host.any_address));
        InitError::MissingKeys { config: config.to_owned(), keys }
    };
    let token_files = settings.join_token_file.as_ref().zip(settings.admin_token_file.as_ref());
    let (join_file, admin_file) = token_files.ok_or_else(missing)?;

    let mut writer = FileWriter::new(host.gid);
    let (address, fingerprint) = if let Some(proxy) = proxy {
        (proxy.clone(), VERIFIED_BY_CA.to_owned())
    } else {
        let tls = settings.tls.as_ref().ok_or_else(missing)?;
        let own =
            Some(settings.listen.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
        let candidates = match chosen {
            Some(chosen) => vec![chosen.host.clone()],
            None => own.into_iter().chain(host.names.clone()).collect(),
        };
        let (name, fingerprint) = prepare_certificate(tls, &candidates, host, &mut writer)?;
        (chosen.cloned().unwrap_or_else(|| PublicAddress::of_host(name)), fingerprint)
    };
    if given.is_some() && given != stored {
        writer.write(&address_file, format!("{address}\n"), 0o644)?;
    }
    // Machines must not go on being told to trust a certificate that has been replaced.
    if settings.tls.as_ref().is_some_and(|tls| writer.written.contains(&tls.key_file)) {
        remove_state_file(&join_file.with_file_name(NEXT_ADDRESS_FILE))?;
    }

    let mut join_string = |tokens: &Path| -> Result<JoinString, InitError> {
        let join = JoinString {
            address: address.with_port(settings.listen.port()),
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
    let page_certificate =
        settings.page_tls().map(|tls| Certificate::read(&tls.cert_file)).transpose()?;
    let page = settings.view.as_ref().map(|view| {
        let name = if view.listen.ip().is_unspecified() {
            &address.host
        } else {
            &view.listen.ip().to_string()
        };
        let scheme = if page_certificate.is_some() { "https" } else { "http" };
        format!("{scheme}://{}/", host_and_port(name, view.listen.port()))
    });
    let page_fingerprint = page_certificate
        .filter(|certificate| !certificate.is_issued_by_ca())
        .map(|certificate| certificate_fingerprint(&certificate.0));

    // The configuration comes last, so that the hub never starts with files that it cannot use.
    load_both(&settings)?;
    if let Some(text) = &new_config {
        writer.write(config, text, 0o644)?;
    }
    let written = writer.written;
    Ok(PreparedHub {
        settings,
        written,
        address,
        join,
        admin_join,
        page,
        page_fingerprint,
        viewer_token,
    })
}

/// Makes sure that the certificate is valid for one of `candidates`. Returns that one, and the
/// fingerprint for a join string.
fn prepare_certificate<'a>(
    tls: &HubTlsSettings,
    candidates: &'a [String],
    host: &HubHost,
    writer: &mut FileWriter,
) -> Result<(&'a str, String), InitError> {
    let (cert, key) = (&tls.cert_file, &tls.key_file);
    let names = [candidates, &host.names].concat();
    if is_missing_or_empty(cert) {
        writer.write_key_unless_present(key)?;
        writer.write(cert, self_signed_certificate(key, &names)?, 0o644)?;
    } else if is_missing_or_empty(key) {
        return Err(InitError::KeyMissing { cert: cert.clone(), key: key.clone() });
    }
    // A move was interrupted between replacing the key and the certificate.
    let pending = HubTlsSettings { cert_file: pending_path(cert), ..tls.clone() };
    if load_tls_acceptor(tls).is_err() && load_tls_acceptor(&pending).is_ok() {
        replace_by_pending(cert)?;
    }
    let mut certificate = Certificate::read(cert)?;
    let find_name =
        |certificate: &Certificate| candidates.iter().find(|name| certificate.is_valid_for(name));
    if find_name(&certificate).is_none()
        && let Some(extended) = certificate.extended(key, &names)
    {
        writer.write(cert, extended, 0o644)?;
        certificate = Certificate::read(cert)?;
    }
    let name = find_name(&certificate).ok_or_else(|| InitError::NameNotInCertificate {
        cert: cert.clone(),
        names: candidates.join(", "),
    })?;
    // A pin would cut off all machines when the CA renews the certificate.
    let is_pinned = !certificate.is_issued_by_ca();
    Ok((
        name,
        if is_pinned { certificate_fingerprint(&certificate.0) } else { VERIFIED_BY_CA.to_owned() },
    ))
}

/// Returns whether the configuration is missing or has only comments, like the shipped file.
pub(crate) fn has_no_settings(config: &Path) -> bool {
    let is_comment = |line: &str| line.trim().is_empty() || line.trim().starts_with('#');
    is_missing_or_empty(config)
        || (!config.is_symlink()
            && fs::read_to_string(config).is_ok_and(|text| text.lines().all(is_comment)))
}

/// Behind a proxy, the hub listens on loopback without TLS. It cannot bind a port below 1024, so it
/// takes one for a forwarded port.
fn config_text(dir: &Path, any_address: IpAddr, address: Option<&PublicAddress>) -> String {
    let (dir, is_proxy) = (dir.display(), address.is_some_and(|address| address.is_proxy));
    let port = address.and_then(|address| address.port).filter(|port| !is_proxy && *port >= 1024);
    let ip = if is_proxy { Ipv4Addr::LOCALHOST.into() } else { any_address };
    let port = port.unwrap_or(DEFAULT_PORT);
    let [lock, page] = [port, page_port_beside(port)].map(|port| SocketAddr::new(ip, port));
    let tls =
        format!("[tls]\ncert_file = \"{dir}/{CERT_FILE}\"\nkey_file = \"{dir}/{KEY_FILE}\"\n\n");
    let tls = if is_proxy { "" } else { &tls };
    format!(
        r#"# Written by `lockkeeper-hub init`, which never replaces it. All keys: `man lockkeeper-hub.toml`.
listen = "{lock}"
store = "embedded"

[auth]
join_token_file = "{dir}/{JOIN_TOKENS_FILE}"
admin_token_file = "{dir}/{ADMIN_TOKENS_FILE}"
strict = true

{tls}[view]
listen = "{page}"
token_file = "{dir}/{VIEWERS_FILE}"
"#
    )
}

/// Lists the settings that a new hub would get and `hub` lacks, one per line. `any_address` is `None`
/// behind a proxy.
fn missing_keys(hub: &HubSettings, dir: &Path, any_address: Option<IpAddr>) -> String {
    let file = |name: &str| format!("\"{}\"", dir.join(name).display());
    let (own_ip, port) = (hub.listen.ip(), hub.listen.port());
    let ip = if own_ip.is_loopback() { any_address } else { any_address.and(Some(own_ip)) };
    let at =
        |port| format!("\"{}\"", SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port));
    let lacks_tls = any_address.is_some() && hub.tls.is_none();
    let lacks_store = hub.store == HubLockStoreKind::Etcd && hub.etcd == EtcdSettings::default();
    let store = "\"embedded\"  # unless the lock is in etcd on this machine";
    let keys = [
        (any_address.is_some() && own_ip.is_loopback(), "listen", at(port)),
        (lacks_store, "store", store.to_owned()),
        (hub.join_token_file.is_none(), "auth.join_token_file", file(JOIN_TOKENS_FILE)),
        (hub.admin_token_file.is_none(), "auth.admin_token_file", file(ADMIN_TOKENS_FILE)),
        (!hub.strict, "auth.strict", "true".to_owned()),
        (lacks_tls, "tls.cert_file", file(CERT_FILE)),
        (lacks_tls, "tls.key_file", file(KEY_FILE)),
        (hub.view.is_none(), "view.listen", at(page_port_beside(port))),
        (hub.view.is_none(), "view.token_file", file(VIEWERS_FILE)),
    ];
    let missing = keys.into_iter().filter(|(is_missing, ..)| *is_missing);
    let lines = missing.map(|(_, key, value)| match key.split_once('.') {
        Some((section, key)) => format!("  in [{section}]: {key} = {value}"),
        None => format!("  at the top: {key} = {value}"),
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn page_port_beside(lock_port: u16) -> u16 {
    DEFAULT_PORT + 1 + u16::from(lock_port == DEFAULT_PORT + 1)
}
