//! Tests the files that the configuration names (certificates, tokens, URLs, templates) as the user who will
//! read them, with the code that will use them. For `rebootctl config check`, `doctor` and the hub's check.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
};

use lockkeeper_config::{
    Loaded,
    hub::{Hub, Store},
    notify::Notify,
    probes::Target,
    settings::{Etcd, Strategy},
};
use lockkeeper_host::{accounts::Credentials, node, readable};
use lockkeeper_http as http;
use lockkeeper_lock::etcd::Access;
use lockkeeper_notify as notify;

/// A service of ours that reads files without root.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// The account it runs under; its group has the same name.
    pub user: &'static str,
    unit: &'static str,
    /// Directories that the unit's sandbox hides.
    hidden: &'static [&'static str],
}

const HOME_AND_TMP: &[&str] = &["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// The agent.
pub const AGENT: Service =
    Service { user: "lockkeeper", unit: "lockkeeperd.service", hidden: HOME_AND_TMP };
/// The hub.
pub const HUB: Service =
    Service { user: "lockkeeper-hub", unit: "lockkeeper-hub.service", hidden: HOME_AND_TMP };
const PROBE: Service =
    Service { user: "lockkeeper", unit: "lockkeeper-ask-.service", hidden: &["/tmp", "/var/tmp"] };

/// Stands in the place of a key for the configuration files themselves.
const CONFIGURATION: &str = "configuration";

/// Tests the content of a readable file.
type Validate<'a> = &'a dyn Fn(&Path) -> Result<(), String>;

/// One line for each file that the agent or a probe cannot read or use. Files of other strategies are skipped.
///
/// # Errors
/// If this process cannot take on the ids in `agent`.
pub fn agent_problems(loaded: &Loaded, agent: &Credentials) -> io::Result<Vec<String>> {
    let settings = &loaded.settings;
    agent.run_as(|| {
        let mut report = Report::new(AGENT);
        // A drop-in that is masked by a link to /dev/null is not a regular file, and is fine.
        for file in &loaded.files {
            if file.canonicalize().ok().is_none_or(|target| target != Path::new("/dev/null")) {
                report.file(CONFIGURATION, Some(file), &|_| Ok(()));
            }
        }
        match settings.strategy {
            Strategy::EtcdLock => report.etcd(&settings.etcd),
            Strategy::FleetLock => {
                let lock = &settings.fleet_lock;
                report.file("fleet_lock.token_file", lock.token_file.as_deref(), &token);
                report.file("fleet_lock.ca_file", lock.ca_file.as_deref(), &authorities);
                if let (Some(cert), Some(key)) = (&lock.cert_file, &lock.key_file)
                    && report.file("fleet_lock.key_file", Some(key), &|_| Ok(()))
                {
                    let pair = |cert: &Path| {
                        http::identity(cert, key).map(drop).map_err(|error| error.to_string())
                    };
                    report.file("fleet_lock.cert_file", Some(cert), &pair);
                }
            }
            Strategy::Off | Strategy::Reboot => {}
        }
        if let Some(channel) = &settings.channel {
            report.file("channel.root", Some(&channel.root), &|_| Ok(()));
            report.file("channel.ca_file", channel.ca_file.as_deref(), &authorities);
        }
        if let Some(alerts) = &settings.blockers.alerts {
            report.file("blockers.alerts_ca_file", alerts.ca_file.as_deref(), &authorities);
            report.file("blockers.alerts_token_file", alerts.token_file.as_deref(), &token);
        }
        report.notify(&settings.notify);
        report.service = PROBE;
        for probe in &settings.probes {
            if let Target::Http { ca_file, .. } = &probe.target {
                let key = format!("ca_file of probe {}", probe.name);
                report.file(&key, ca_file.as_deref(), &authorities);
            }
        }
        report.problems
    })
}

/// The same for the hub, whose configuration is in `file`. The hub validates its own tokens and certificate.
///
/// # Errors
/// If this process cannot take on the ids in `user`.
pub fn hub_problems(file: &Path, hub: &Hub, user: &Credentials) -> io::Result<Vec<String>> {
    user.run_as(|| {
        let mut report = Report::new(HUB);
        let tls = hub.tls.as_ref();
        for (key, path) in [
            (CONFIGURATION, Some(file)),
            ("auth.token_file", hub.token_file.as_deref()),
            ("view.token_file", hub.view.as_ref().and_then(|view| view.token_file.as_deref())),
            ("tls.cert_file", tls.map(|tls| tls.cert_file.as_path())),
            ("tls.key_file", tls.map(|tls| tls.key_file.as_path())),
            ("tls.client_ca_file", tls.and_then(|tls| tls.client_ca_file.as_deref())),
        ] {
            report.file(key, path, &|_| Ok(()));
        }
        if hub.store == Store::Etcd {
            report.etcd(&hub.etcd);
        }
        report.notify(&hub.notify);
        report.problems
    })
}

/// Collects the problems with the files of one service.
struct Report {
    service: Service,
    /// One line for each file, beginning with its configuration key.
    problems: Vec<String>,
}

impl Report {
    const fn new(service: Service) -> Self {
        Self { service, problems: Vec::new() }
    }

    /// Tests the file of `key`, if one is set. Returns whether it is usable.
    fn file(&mut self, key: &str, path: Option<&Path>, validate: Validate<'_>) -> bool {
        let Some(path) = path else { return true };
        let result = self.service.can_read(key, path).and_then(|()| validate(path));
        result.map_err(|why| self.problems.push(format!("{key}: {why}"))).is_ok()
    }

    fn etcd(&mut self, etcd: &Etcd) {
        let files = [
            ("etcd.ca_file", &etcd.ca_file),
            ("etcd.cert_file", &etcd.cert_file),
            ("etcd.key_file", &etcd.key_file),
            ("etcd.password_file", &etcd.password_file),
        ];
        let readable = files.map(|(key, path)| self.file(key, path.as_deref(), &|_| Ok(())));
        if let (false, Some(url)) = (readable.contains(&false), etcd.endpoints.first()) {
            let access = Access::from(etcd);
            let usable = access.goes_with(url).and_then(|()| access.login());
            self.problems.extend(usable.err().map(|why| format!("etcd: {why}")));
        }
    }

    fn notify(&mut self, settings: &Notify) {
        let url = |path: &Path| notify::read_url(path).map(drop).map_err(|error| error.to_string());
        self.file("notify.webhook_url_file", settings.webhook_url_file.as_deref(), &url);
        let template = settings.webhook_template_file.as_deref();
        let valid =
            |path: &Path| notify::validate_template(path).map_err(|error| error.to_string());
        self.file("notify.webhook_template_file", template, &valid);
        self.file("notify.webhook_token_file", settings.webhook_token_file.as_deref(), &token);
        self.file("notify.ping_url_file", settings.ping_url_file.as_deref(), &url);
        self.file("notify.ca_file", settings.ca_file.as_deref(), &authorities);
    }
}

impl Service {
    fn can_read(self, key: &str, path: &Path) -> Result<(), String> {
        let (Self { user, unit, .. }, shown) = (self, path.display());
        // Opening a FIFO would block.
        let opened = fs::metadata(path)
            .and_then(|meta| meta.is_file().then(|| File::open(path)).transpose());
        match (opened, self.hiding(path)) {
            (_, Some(directory)) => Err(format!(
                "{unit} cannot see {shown}, because its sandbox hides {directory}; move the file below /etc"
            )),
            (Ok(Some(_)), None) => Ok(()),
            (Ok(None), None) => Err(format!("{shown} is not a regular file")),
            (Err(error), None) if error.kind() == ErrorKind::PermissionDenied => {
                // The other files may hold secrets, and must not become readable by everybody.
                let open_to_all = readable::cure(path, node::user_and_group(user));
                let fix = open_to_all.filter(|_| key == CONFIGURATION).unwrap_or_else(|| {
                    format!("chgrp {user} {shown}; chmod g+r {shown}; and let that group enter its directory")
                });
                Err(format!("user {user} may not read {shown}: {fix}"))
            }
            (Err(error), None) => Err(format!("cannot read {shown}: {}", http::plain(&error))),
        }
    }

    /// The directory in which the shipped sandbox hides `path`. An overridden unit may show it.
    fn hiding(self, path: &Path) -> Option<&'static str> {
        let overrides = [self.unit.to_owned(), format!("{}.d", self.unit)];
        if overrides.iter().any(|name| Path::new("/etc/systemd/system").join(name).exists()) {
            return None;
        }
        let target = path.canonicalize().unwrap_or_default();
        self.hidden.iter().copied().find(|top| path.starts_with(top) || target.starts_with(top))
    }
}

fn token(path: &Path) -> Result<(), String> {
    http::token(path).map(drop).map_err(|error| error.to_string())
}

fn authorities(path: &Path) -> Result<(), String> {
    http::client(&http::Peer { ca_file: Some(path), identity: None, timeout: http::CONNECT })
        .map(drop)
        .map_err(|why| {
            let (path, why) = (path.display().to_string(), why.to_string());
            if why.contains(&path) { why } else { format!("{path}: {why}") }
        })
}
