//! Turns the arguments of `rebootctl join` into the files to write, after testing them against the
//! fleet's lock. Changes nothing.

use std::{
    fs,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
};

use lockkeeper_config::settings::{FleetLockSettings, Settings, Strategy};
use lockkeeper_host::node;
use lockkeeper_http::{self as http, HttpClientOptions, HttpProxy};
use lockkeeper_lock::{
    LockStoreError, configured,
    fleetlock::join::{JoinString, certificate_fingerprint, machine_token},
};

use super::{
    args::JoinArgs,
    drop_in::{DropIn, Setting},
    files::{PlannedFile, private_temp_dir},
};
use crate::error::CliError;

const FLEET_DROP_IN: &str = "30-fleet.toml";

/// The settings that select a lock, and the files that they name.
#[derive(Default)]
struct LockAccess {
    settings: Vec<Setting>,
    files: Vec<PlannedFile>,
}

impl LockAccess {
    fn add_file(&mut self, key: &str, name: &str, content: Vec<u8>, is_secret: bool) {
        let path = format!("/etc/lockkeeper/{name}");
        self.settings.push(Setting::new(key, path.as_str()));
        self.files.push(PlannedFile { path: path.into(), content, is_secret });
    }
}

/// Returns the files to write, the drop-in last, and the settings that result.
pub(super) async fn plan_join(
    root: &Path,
    args: &JoinArgs,
    current: &Settings,
) -> Result<(Vec<PlannedFile>, Settings), CliError> {
    let LockAccess { mut settings, mut files } = if args.endpoint.is_empty() {
        hub_access(&read_join_string(args)?, &current.fleet_lock).await?
    } else {
        etcd_access(args)?
    };
    settings
        .extend((!args.group.is_empty()).then(|| Setting::new("lock.group", args.group.clone())));
    let (drop_in, config) = DropIn::read(root, FLEET_DROP_IN)?.with_settings(&settings)?;
    Box::pin(test_connection(config.settings.clone(), &files)).await?;
    files.extend(drop_in);
    Ok((files, config.settings))
}

/// No error quotes an argument: a misplaced join string would end up in a log.
fn read_join_string(args: &JoinArgs) -> Result<JoinString, CliError> {
    let text = match (args.string.as_deref(), &args.file) {
        (_, Some(file)) => fs::read_to_string(file),
        (Some("-") | None, None) => {
            if io::stdin().is_terminal() {
                eprint!("Join string: ");
            }
            io::stdin().lines().next().unwrap_or(Ok(String::new()))
        }
        (Some(string), None) => Ok(string.to_owned()),
    };
    let text =
        text.map_err(|error| CliError::Failed(format!("cannot read the join string: {error}")))?;
    text.parse::<JoinString>().map_err(|error| CliError::Failed(error.to_string()))
}

/// Fetches the hub's certificate and compares its fingerprint. `current` has the proxy and the
/// client certificate, if the hub needs them.
async fn hub_access(
    string: &JoinString,
    current: &FleetLockSettings,
) -> Result<LockAccess, CliError> {
    let node_id = node::read_own_node_id().map_err(|error| CliError::from_error(&error))?;
    let url = format!("https://{}", string.address);
    let options = HttpClientOptions {
        ca_file: None,
        identity: current.cert_file.as_deref().zip(current.key_file.as_deref()),
        timeout: http::CONNECT_TIMEOUT,
    };
    let proxy =
        if current.proxy.is_empty() { HttpProxy::Direct } else { HttpProxy::Url(&current.proxy) };
    let certificate =
        http::fetch_unverified_certificate(&format!("{url}/healthz"), &options, proxy)
            .await
            .map_err(|error| CliError::Store(format!("cannot reach the hub at {url}: {error}")))?;
    if certificate_fingerprint(&certificate) != string.fingerprint {
        return Err(CliError::Failed(format!(
            "the certificate of {url} does not match the join string: the string is wrong or outdated, or \
                another server answers there; `lockkeeper-hub init` prints the current string"
        )));
    }
    let mut access = LockAccess::default();
    access.settings.push(Setting::new("strategy", Strategy::FleetLock.name()));
    access.settings.push(Setting::new("fleet_lock.url", url));
    let certificate = pem::encode(&pem::Pem::new("CERTIFICATE", certificate));
    access.add_file("fleet_lock.ca_file", "hub.pem", certificate.into_bytes(), false);
    let token = format!("{}\n", machine_token(&string.token, &node_id));
    access.add_file("fleet_lock.token_file", "hub-token", token.into_bytes(), true);
    Ok(access)
}

/// The files are copied, because the agent's sandbox hides home directories.
fn etcd_access(args: &JoinArgs) -> Result<LockAccess, CliError> {
    let (mut access, given) = (LockAccess::default(), &args.credentials);
    access.settings.push(Setting::new("strategy", Strategy::EtcdLock.name()));
    access.settings.push(Setting::new("etcd.endpoints", args.endpoint.clone()));
    for (key, value) in [("etcd.prefix", &args.prefix), ("etcd.user", &given.user)] {
        access.settings.extend(value.as_deref().map(|value| Setting::new(key, value)));
    }
    for (key, name, source, is_secret) in [
        ("etcd.ca_file", "etcd-ca.pem", &given.cacert, false),
        // One file may hold both the certificate and its key.
        ("etcd.cert_file", "etcd.crt", &given.cert, true),
        ("etcd.key_file", "etcd.key", &given.key, true),
        ("etcd.password_file", "etcd.password", &given.password_file, true),
    ] {
        if let Some(source) = source {
            let content =
                http::read_file(source).map_err(|error| CliError::Failed(error.to_string()))?;
            access.add_file(key, name, content, is_secret);
        }
    }
    Ok(access)
}

/// Reads the machine's lock groups as the agent will, but with temporary copies of `files`.
async fn test_connection(mut settings: Settings, files: &[PlannedFile]) -> Result<(), CliError> {
    let failed = |error| CliError::Failed(format!("cannot write a temporary file: {error}"));
    let dir = private_temp_dir().map_err(failed)?;
    let Settings { etcd, fleet_lock, .. } = &mut settings;
    let paths: [&mut Option<PathBuf>; 6] = [
        &mut etcd.ca_file,
        &mut etcd.cert_file,
        &mut etcd.key_file,
        &mut etcd.password_file,
        &mut fleet_lock.ca_file,
        &mut fleet_lock.token_file,
    ];
    for path in paths.into_iter().flatten() {
        if let Some(file) = files.iter().find(|file| file.path == *path) {
            *path = dir.path().join(file.path.file_name().unwrap_or_default());
            fs::write(&*path, &file.content).map_err(failed)?;
        }
    }
    let store = configured::lock_store_from_settings(&settings, dir.path());
    let url = &settings.fleet_lock.url;
    let is_refusal =
        |text: &str| [401, 403].iter().any(|code| text.starts_with(&format!("{url}: {code} ")));
    match store.view_groups(&settings.lock.groups).await {
        // Other FleetLock servers have no group query, so the token would be untested.
        Ok(views) if views.is_empty() => {
            Err(CliError::Store(format!("{url} is not lockkeeper-hub")))
        }
        Ok(_) => Ok(()),
        Err(LockStoreError::Unusable { message }) if is_refusal(&message) => {
            Err(CliError::Failed(format!(
                "{url} refused the token: the join string is wrong or revoked; `lockkeeper-hub init` prints the \
                    current string"
            )))
        }
        Err(error) => Err(error.into()),
    }
}
