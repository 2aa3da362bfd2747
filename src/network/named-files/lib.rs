//! Validates the files that the configuration refers to (certificates, tokens, URLs, templates).
//! Each file is opened as the user who will read it, and parsed with the code that will use it.
//! Used by `rebootctl config check`, `rebootctl doctor` and the hub's configuration check.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
};

use lockkeeper_config::{
    LoadedConfig,
    hub::{HubLockStoreKind, HubSettings},
    notify::NotifySettings,
    probes::ProbeTarget,
    settings::{EtcdSettings, ReportTarget, Strategy},
};
use lockkeeper_host::{accounts::UnixCredentials, node, readable};
use lockkeeper_http as http;
use lockkeeper_lock::etcd::EtcdConnectionSettings;
use lockkeeper_notify as notify;

/// A lockkeeper service that reads configured files as an unprivileged user.
#[derive(Clone, Copy, Debug)]
pub struct UnprivilegedService {
    /// The account that the service runs as. Its group has the same name.
    pub user: &'static str,
    unit: &'static str,
    /// Directories that the unit's sandbox hides.
    hidden_dirs: &'static [&'static str],
}

const HOME_AND_TMP: &[&str] = &["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// The agent's service, `lockkeeperd`.
pub const AGENT_SERVICE: UnprivilegedService = UnprivilegedService {
    user: "lockkeeper",
    unit: "lockkeeperd.service",
    hidden_dirs: HOME_AND_TMP,
};
/// The hub's service, `lockkeeper-hub`.
pub const HUB_SERVICE: UnprivilegedService = UnprivilegedService {
    user: "lockkeeper-hub",
    unit: "lockkeeper-hub.service",
    hidden_dirs: HOME_AND_TMP,
};
const HTTP_PROBE_SERVICE: UnprivilegedService = UnprivilegedService {
    user: "lockkeeper",
    unit: "lockkeeper-ask-.service",
    hidden_dirs: &["/tmp", "/var/tmp"],
};

/// The label used instead of a configuration key for problems with the configuration files
/// themselves.
const CONFIG_FILE_PROBLEM_LABEL: &str = "configuration";

/// A function that validates the content of a readable file.
type FileValidator<'a> = &'a dyn Fn(&Path) -> Result<(), String>;

/// Returns one message for each file that the agent or an HTTP probe cannot read or use. Files that
/// only other strategies need are skipped.
///
/// # Errors
/// Fails if this process cannot switch to the user and group ids in `agent`.
pub fn find_agent_file_problems(
    loaded: &LoadedConfig,
    agent: &UnixCredentials,
) -> io::Result<Vec<String>> {
    let settings = &loaded.settings;
    agent.run_in_thread_as_user(|| {
        let mut checker = NamedFileChecker::new(AGENT_SERVICE);
        // A drop-in that is masked by a link to /dev/null is not a regular file, and is fine.
        for file in &loaded.files {
            if file.canonicalize().ok().is_none_or(|target| target != Path::new("/dev/null")) {
                checker.check_file(CONFIG_FILE_PROBLEM_LABEL, Some(file), &|_| Ok(()));
            }
        }
        match (settings.strategy, settings.report_target()) {
            (Strategy::EtcdLock, _) | (_, ReportTarget::Etcd) => {
                checker.check_etcd_files(&settings.etcd);
            }
            (Strategy::FleetLock, _) | (_, ReportTarget::Hub) => {
                let lock = &settings.fleet_lock;
                checker.check_file(
                    "fleet_lock.token_file",
                    lock.token_file.as_deref(),
                    &validate_token_file,
                );
                checker.check_file(
                    "fleet_lock.ca_file",
                    lock.ca_file.as_deref(),
                    &validate_ca_file,
                );
                if let (Some(cert), Some(key)) = (&lock.cert_file, &lock.key_file)
                    && checker.check_file("fleet_lock.key_file", Some(key), &|_| Ok(()))
                {
                    let pair = |cert: &Path| {
                        http::load_tls_client_identity(cert, key)
                            .map(drop)
                            .map_err(|error| error.to_string())
                    };
                    checker.check_file("fleet_lock.cert_file", Some(cert), &pair);
                }
            }
            (Strategy::Off | Strategy::Reboot, ReportTarget::None) => {}
        }
        if let Some(channel) = &settings.channel {
            checker.check_file("channel.root", Some(&channel.root), &|_| Ok(()));
            checker.check_file("channel.ca_file", channel.ca_file.as_deref(), &validate_ca_file);
        }
        if let Some(alerts) = &settings.blockers.alerts {
            checker.check_file(
                "blockers.alerts_ca_file",
                alerts.ca_file.as_deref(),
                &validate_ca_file,
            );
            checker.check_file(
                "blockers.alerts_token_file",
                alerts.token_file.as_deref(),
                &validate_token_file,
            );
        }
        checker.check_notify_files(&settings.notify);
        checker.service = HTTP_PROBE_SERVICE;
        for probe in &settings.probes {
            if let ProbeTarget::Http { ca_file, .. } = &probe.target {
                let key = format!("ca_file of probe {}", probe.name);
                checker.check_file(&key, ca_file.as_deref(), &validate_ca_file);
            }
        }
        checker.problems
    })
}

/// Returns one message for each file that the hub cannot read or use, including its configuration
/// `file`. The hub's own tokens and certificate are only checked for readability, because the hub
/// validates them itself.
///
/// # Errors
/// Fails if this process cannot switch to the user and group ids in `user`.
pub fn find_hub_file_problems(
    file: &Path,
    hub: &HubSettings,
    user: &UnixCredentials,
) -> io::Result<Vec<String>> {
    user.run_in_thread_as_user(|| {
        let mut checker = NamedFileChecker::new(HUB_SERVICE);
        checker.check_file(CONFIG_FILE_PROBLEM_LABEL, Some(file), &|_| Ok(()));
        for (key, path) in hub_files(hub) {
            checker.check_file(key, Some(path), &|_| Ok(()));
        }
        if hub.store == HubLockStoreKind::Etcd {
            checker.check_etcd_files(&hub.etcd);
        }
        checker.check_notify_files(&hub.notify);
        checker.problems
    })
}

/// Returns the hub's tokens, certificates and keys, each with the key that names it.
#[must_use]
pub fn hub_files(hub: &HubSettings) -> Vec<(&'static str, &Path)> {
    let tls = hub.tls.as_ref();
    let named = [
        ("auth.token_file", hub.token_file.as_deref()),
        ("auth.join_token_file", hub.join_token_file.as_deref()),
        ("auth.admin_token_file", hub.admin_token_file.as_deref()),
        ("view.token_file", hub.view.as_ref().and_then(|view| view.token_file.as_deref())),
        ("view.cert_file", hub.view.as_ref().and_then(|view| view.cert_file.as_deref())),
        ("view.key_file", hub.view.as_ref().and_then(|view| view.key_file.as_deref())),
        ("tls.cert_file", tls.map(|tls| tls.cert_file.as_path())),
        ("tls.key_file", tls.map(|tls| tls.key_file.as_path())),
        ("tls.client_ca_file", tls.and_then(|tls| tls.client_ca_file.as_deref())),
    ];
    named.into_iter().filter_map(|(key, path)| Some((key, path?))).collect()
}

/// Collects the problems with the files of one service.
struct NamedFileChecker {
    service: UnprivilegedService,
    /// One message for each unusable file, starting with its configuration key.
    problems: Vec<String>,
}

impl NamedFileChecker {
    const fn new(service: UnprivilegedService) -> Self {
        Self { service, problems: Vec::new() }
    }

    /// Checks the file that the configuration key `key` refers to. Returns `true` if the file is
    /// usable or the key is not set.
    fn check_file(&mut self, key: &str, path: Option<&Path>, validate: FileValidator<'_>) -> bool {
        let Some(path) = path else { return true };
        let result = self.service.check_readable(key, path).and_then(|()| validate(path));
        result.map_err(|why| self.problems.push(format!("{key}: {why}"))).is_ok()
    }

    fn check_etcd_files(&mut self, etcd: &EtcdSettings) {
        let files = [
            ("etcd.ca_file", &etcd.ca_file),
            ("etcd.cert_file", &etcd.cert_file),
            ("etcd.key_file", &etcd.key_file),
            ("etcd.password_file", &etcd.password_file),
        ];
        let readable = files.map(|(key, path)| self.check_file(key, path.as_deref(), &|_| Ok(())));
        if let (false, Some(url)) = (readable.contains(&false), etcd.endpoints.first()) {
            let access = EtcdConnectionSettings::from(etcd);
            let usable = access.validate_for_url(url).and_then(|()| access.credentials());
            self.problems.extend(usable.err().map(|why| format!("etcd: {why}")));
        }
    }

    fn check_notify_files(&mut self, settings: &NotifySettings) {
        let url = |path: &Path| {
            notify::read_url_from_file(path).map(drop).map_err(|error| error.to_string())
        };
        let template = |path: &Path| {
            notify::validate_webhook_template(path).map_err(|error| error.to_string())
        };
        let headers = |path: &Path| {
            notify::read_headers_from_file(path).map(drop).map_err(|error| error.to_string())
        };
        for (name, webhook) in settings.all_webhooks() {
            let key = |field: &str| match name {
                None => format!("notify.webhook_{field}"),
                Some(name) => format!("{field} of webhook {name}"),
            };
            self.check_file(&key("url_file"), Some(&webhook.url_file), &url);
            self.check_file(&key("template_file"), webhook.template_file.as_deref(), &template);
            self.check_file(
                &key("token_file"),
                webhook.token_file.as_deref(),
                &validate_token_file,
            );
            self.check_file(&key("headers_file"), webhook.headers_file.as_deref(), &headers);
        }
        self.check_file("notify.ping_url_file", settings.ping_url_file.as_deref(), &url);
        self.check_file("notify.ca_file", settings.ca_file.as_deref(), &validate_ca_file);
    }
}

impl UnprivilegedService {
    fn check_readable(self, key: &str, path: &Path) -> Result<(), String> {
        let (Self { user, unit, .. }, shown) = (self, path.display());
        // Opening a FIFO would block.
        let opened = fs::metadata(path)
            .and_then(|meta| meta.is_file().then(|| File::open(path)).transpose());
        match (opened, self.find_dir_hidden_by_sandbox(path)) {
            (_, Some(directory)) => Err(format!(
                "{unit} cannot see {shown}, because its sandbox hides {directory}; move the file below /etc"
            )),
            (Ok(Some(_)), None) => Ok(()),
            (Ok(None), None) => Err(format!("{shown} is not a regular file")),
            (Err(error), None) if error.kind() == ErrorKind::PermissionDenied => {
                // Suggest world-readable permissions only for configuration files. Other files may
                // hold secrets.
                let open_to_all = readable::suggest_chmod_for_unreadable_file(
                    path,
                    node::uid_and_gid_of_user(user),
                );
                let fix =
                    open_to_all.filter(|_| key == CONFIG_FILE_PROBLEM_LABEL).unwrap_or_else(|| {
                        format!(
                            "chgrp {user} {shown}; chmod g+r {shown}; and let that group enter \
                             its directory"
                        )
                    });
                Err(format!("user {user} may not read {shown}: {fix}"))
            }
            (Err(error), None) => {
                Err(format!("cannot read {shown}: {}", http::error_as_sentence_fragment(&error)))
            }
        }
    }

    /// Returns the directory containing `path` that the unit's default sandbox hides, if any.
    /// Returns `None` if the unit has local overrides, which may make the path visible.
    fn find_dir_hidden_by_sandbox(self, path: &Path) -> Option<&'static str> {
        let overrides = [self.unit.to_owned(), format!("{}.d", self.unit)];
        if overrides.iter().any(|name| Path::new("/etc/systemd/system").join(name).exists()) {
            return None;
        }
        let target = path.canonicalize().unwrap_or_default();
        self.hidden_dirs
            .iter()
            .copied()
            .find(|top| path.starts_with(top) || target.starts_with(top))
    }
}

fn validate_token_file(path: &Path) -> Result<(), String> {
    http::read_newest_bearer_token(path).map(drop).map_err(|error| error.to_string())
}

fn validate_ca_file(path: &Path) -> Result<(), String> {
    http::build_single_server_client(&http::HttpClientOptions {
        ca_file: Some(path),
        identity: None,
        timeout: http::CONNECT_TIMEOUT,
    })
    .map(drop)
    .map_err(|why| {
        let (path, why) = (path.display().to_string(), why.to_string());
        if why.contains(&path) { why } else { format!("{path}: {why}") }
    })
}
