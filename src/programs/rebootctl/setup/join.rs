//! Turns the arguments of `rebootctl join` into the files to write, after testing them against the
//! fleet's lock. Changes nothing.

use std::{
    fs,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
};

use lockkeeper_config::settings::{FleetLockSettings, HUB_TOKEN_FILE, Settings, Strategy};
use lockkeeper_host::node;
use lockkeeper_http::{self as http, HttpClientOptions, HttpProxy};
use lockkeeper_lock::{
    LockStore, LockStoreError, configured,
    fleetlock::{
        HUB_ADDRESSES_FILE,
        join::{
            JoinString, VERIFIED_BY_CA, certificate_fingerprint, machine_token,
            node_id_in_machine_token,
        },
    },
};

use super::{
    agent::refuse_lock_change_in_cycle,
    args::JoinArgs,
    drop_in::{DropIn, Setting},
    files::{PlannedFile, Readers, private_temp_dir},
    hub_tokens::split_administrator_token,
    left::left_drop_in_path,
    plan::SetupPlan,
};
use crate::{
    commands::admin_store::{ADMIN_TOKEN_FILE, AGENT_STATE_DIR},
    error::CliError,
};

const FLEET_DROP_IN: &str = "30-fleet.toml";

/// The settings that select a lock, and the files that they name.
#[derive(Default)]
struct LockAccess {
    settings: Vec<Setting>,
    files: Vec<PlannedFile>,
    /// The token for the hub is not the one that the machine had.
    has_new_token: bool,
}

impl LockAccess {
    fn add_file(&mut self, key: &str, name: &str, content: Vec<u8>, readers: Readers) {
        let path = format!("/etc/lockkeeper/{name}");
        self.settings.push(Setting::new(key, path.as_str()));
        self.files.push(PlannedFile { path: path.into(), content, readers });
    }
}

/// Adds to `plan` the files that make the machine join. The drop-in comes last, so that a power cut
/// cannot leave the fleet's strategy without the window.
pub(super) async fn plan_join(
    root: &Path,
    args: &JoinArgs,
    current: &Settings,
    plan: &mut SetupPlan,
) -> Result<(), CliError> {
    let names_hub = args.string.is_some() || args.file.is_some();
    let string = names_hub.then(|| read_join_string(args)).transpose()?;
    let LockAccess { mut settings, mut files, has_new_token } = match &string {
        Some(string) => {
            hub_access(string, args.credentials.cacert.as_deref(), &current.fleet_lock).await?
        }
        None if !args.endpoint.is_empty() => etcd_access(args)?,
        None if has_token_of_another_machine(current) => {
            let why =
                "this machine has the token of another, as a clone does: give the join string, too";
            return Err(CliError::failed(why));
        }
        None if current.is_in_fleet() => LockAccess::default(),
        None => {
            let why =
                "this machine takes no turns in a fleet: give a join string or --endpoint, too";
            return Err(CliError::failed(why));
        }
    };
    settings
        .extend((!args.group.is_empty()).then(|| Setting::new("lock.group", args.group.clone())));
    let mut drop_in = DropIn::read(root, FLEET_DROP_IN)?;
    let keeps_token = string.is_some_and(|string| string.token.is_empty());
    if !keeps_token {
        drop_in.obsolete = Some(left_drop_in_path(root));
    }
    plan.obsolete.extend(drop_in.obsolete.clone());
    let (drop_in, config) = drop_in.with_settings(&settings)?;
    let dir = private_temp_dir().map_err(temp_file_error)?;
    let store = Box::pin(test_connection(config.settings.clone(), &files, dir.path())).await?;
    if !args.endpoint.is_empty() {
        plan.warnings.extend(Box::pin(describe_wrong_endpoints(&store)).await);
    }
    if let Some(given) = files.iter().position(|file| file.path == Path::new(HUB_TOKEN_FILE)) {
        match Box::pin(split_administrator_token(&store, &files[given].content)).await? {
            Some(split) => drop(files.splice(given..=given, split)),
            None => plan.obsolete.push(ADMIN_TOKEN_FILE.into()),
        }
    }
    let is_other_hub = has_new_token && config.settings.fleet_lock.url != current.fleet_lock.url;
    refuse_lock_change_in_cycle(&config.settings, is_other_hub)?;
    plan.obsolete.push(Path::new(AGENT_STATE_DIR).join(HUB_ADDRESSES_FILE));
    plan.files.extend(files.into_iter().chain(drop_in));
    Ok(())
}

/// One good endpoint passes the test of the connection. The others are no error, because their members may be down
/// or yet to come.
async fn describe_wrong_endpoints(store: &LockStore) -> Vec<String> {
    let Ok(Some(cluster)) = store.etcd_cluster_status(&[]).await else { return Vec::new() };
    let errors = cluster.endpoints_without_member().filter_map(|one| one.member_id.as_ref().err());
    let advice = "if it is mistyped, correct it and join again";
    errors
        .map(|why| format!("an endpoint leads to no member of this etcd: {why}; {advice}"))
        .collect()
}

fn has_token_of_another_machine(settings: &Settings) -> bool {
    let file = settings
        .fleet_lock
        .token_file
        .as_ref()
        .filter(|_| settings.strategy == Strategy::FleetLock);
    let token = file.and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
    node_id_in_machine_token(token.trim())
        .zip(node::read_own_node_id().ok())
        .is_some_and(|(id, own)| id != own)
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
    text.parse::<JoinString>().map_err(CliError::failed)
}

/// A string without a token changes only the hub's address and certificate.
async fn hub_access(
    string: &JoinString,
    ca: Option<&Path>,
    current: &FleetLockSettings,
) -> Result<LockAccess, CliError> {
    let (mut access, url) = (LockAccess::default(), format!("https://{}", string.address));
    if !string.token.is_empty() {
        access.settings.push(Setting::new("strategy", Strategy::FleetLock.name()));
    } else if current.token_file.is_none() {
        let why = "the join string is incomplete: it has no token, which only a machine that has joined can do without";
        return Err(CliError::failed(why));
    }
    access.settings.push(Setting::new("fleet_lock.url", url.as_str()));
    let trusted = match (string.fingerprint.as_str(), ca) {
        (VERIFIED_BY_CA, ca) => ca.map(http::read_file).transpose().map_err(CliError::failed)?,
        (_, Some(_)) => {
            return Err(CliError::failed(
                "this join string names the hub's own certificate: leave out --cacert",
            ));
        }
        (fingerprint, None) => Some(fetch_pinned_certificate(&url, fingerprint, current).await?),
    };
    match trusted {
        Some(pem) => access.add_file("fleet_lock.ca_file", "hub.pem", pem, Readers::All),
        None => access.settings.push(Setting::new("fleet_lock.ca_file", "")),
    }
    if !string.token.is_empty() {
        let node_id = node::read_own_node_id().map_err(CliError::from_error)?;
        let token = format!("{}\n", machine_token(&string.token, &node_id)).into_bytes();
        access.has_new_token = [HUB_TOKEN_FILE, ADMIN_TOKEN_FILE]
            .iter()
            .all(|path| fs::read(path).ok().as_ref() != Some(&token));
        access.add_file("fleet_lock.token_file", "hub-token", token, Readers::Agent);
    }
    Ok(access)
}

/// Fetches the hub's certificate as PEM, and compares its fingerprint. `current` has the proxy and the
/// client certificate, if the hub needs them.
async fn fetch_pinned_certificate(
    url: &str,
    fingerprint: &str,
    current: &FleetLockSettings,
) -> Result<Vec<u8>, CliError> {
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
    if certificate_fingerprint(&certificate) != fingerprint {
        return Err(CliError::Failed(format!(
            "the certificate of {url} does not match the join string: the string is wrong or outdated, or \
                another server answers there; `lockkeeper-hub init` prints the current string"
        )));
    }
    Ok(pem::encode(&pem::Pem::new("CERTIFICATE", certificate)).into_bytes())
}

/// The files are copied, because the agent's sandbox hides home directories.
fn etcd_access(args: &JoinArgs) -> Result<LockAccess, CliError> {
    let (mut access, given) = (LockAccess::default(), &args.credentials);
    access.settings.push(Setting::new("strategy", Strategy::EtcdLock.name()));
    access.settings.push(Setting::new("etcd.endpoints", args.endpoint.clone()));
    for (key, value) in [("etcd.prefix", &args.prefix), ("etcd.user", &given.user)] {
        access.settings.extend(value.as_deref().map(|value| Setting::new(key, value)));
    }
    for (key, name, source, readers) in [
        ("etcd.ca_file", "etcd-ca.pem", &given.cacert, Readers::All),
        // One file may hold both the certificate and its key.
        ("etcd.cert_file", "etcd.crt", &given.cert, Readers::Agent),
        ("etcd.key_file", "etcd.key", &given.key, Readers::Agent),
        ("etcd.password_file", "etcd.password", &given.password_file, Readers::Agent),
    ] {
        if let Some(source) = source {
            let content = http::read_file(source).map_err(CliError::failed)?;
            access.add_file(key, name, content, readers);
        }
    }
    Ok(access)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn temp_file_error(error: io::Error) -> CliError {
    CliError::Failed(format!("cannot write a temporary file: {error}"))
}

/// Reads the machine's lock groups as the agent will, but with copies of `files` in `dir`. Returns the
/// store that uses those.
async fn test_connection(
    mut settings: Settings,
    files: &[PlannedFile],
    dir: &Path,
) -> Result<LockStore, CliError> {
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
            *path = dir.join(file.path.file_name().unwrap_or_default());
            fs::write(&*path, &file.content).map_err(temp_file_error)?;
        }
    }
    // The machine may only report, or have paused its updates.
    if settings.strategy != Strategy::EtcdLock && !settings.fleet_lock.url.is_empty() {
        settings.strategy = Strategy::FleetLock;
    }
    let store = configured::lock_store_from_settings(&settings, dir);
    let url = &settings.fleet_lock.url;
    let is_refusal =
        |text: &str| [401, 403].iter().any(|code| text.starts_with(&format!("{url}: {code} ")));
    match store.view_groups(&settings.lock.groups).await {
        // Other FleetLock servers have no group query, so the token would be untested.
        Ok(views) if views.is_empty() => {
            Err(CliError::Store(format!("{url} is not lockkeeper-hub")))
        }
        Ok(_) => Ok(store),
        Err(LockStoreError::Unusable { message } | LockStoreError::Denied { message })
            if is_refusal(&message) =>
        {
            Err(CliError::Failed(format!(
                "{url} refused the token: the join string is wrong or revoked; `lockkeeper-hub init` prints the \
                    current string"
            )))
        }
        Err(error) => Err(error.into()),
    }
}
