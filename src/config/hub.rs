//! Loads the configuration of `lockkeeper-hub`. It is a single file, validated with the same
//! readers as the agent's configuration.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lockkeeper_core::lock::semaphore::is_valid_lock_group_name;
use toml::de::{DeTable, DeValue};

use super::{
    address,
    error::{ConfigError, ConfigErrorKind, ConfigErrors},
    keys::{Fragment, MergedConfig, known_keys},
    layers,
    notify::NotifySettings,
    origin::ValueWithOrigin,
    reader::{self, ConfigFileReader, TomlNode},
    suggest,
    value::{self, ValueProblem, duration_reader, read_and_parse_string},
    zones::TimeZoneResolver,
};

pub const HUB_CONFIG_PATH: &str = "/etc/lockkeeper-hub/hub.toml";

/// The backend in which the hub stores the lock's semaphores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HubLockStoreKind {
    /// Store the semaphores in etcd, shared with the agents and with other hub instances.
    Etcd,
    /// Store the semaphores in a local file, for a fleet without etcd.
    Embedded,
}

/// The validated configuration of the hub.
#[derive(Clone, Debug, PartialEq)]
pub struct HubSettings {
    /// The address on which the hub serves the lock (default `127.0.0.1:3333`).
    pub listen: SocketAddr,
    /// The storage backend: `etcd` (the default) or `embedded`.
    pub store: HubLockStoreKind,
    /// A waiting client loses its place in the queue if it has not polled for this long. At least
    /// 2s; the default of 11m is twice Zincati's longest polling interval.
    pub ticket_ttl: Duration,
    /// How long to wait after a node releases its slot before admitting the next node (default 0s).
    pub settle: Duration,
    /// The retry delay that the hub suggests to waiting clients (default 10s; 0s sends no
    /// suggestion). Zincati ignores it.
    pub ask_again: Duration,
    /// The etcd connection, used with `store = "etcd"`.
    pub etcd: super::settings::EtcdSettings,
    /// The database file of the embedded store (default `/var/lib/lockkeeper-hub/slots.redb`).
    pub embedded_path: PathBuf,
    /// The number of lock slots of each group, applied to the embedded store at every start. For
    /// other groups, and with etcd, an admin sets the numbers with `rebootctl set-max`.
    pub groups: BTreeMap<String, u32>,
    /// `auth.token_file`: tokens that any number of clients share. Without this and
    /// `join_token_file`, clients need no token.
    pub token_file: Option<PathBuf>,
    /// `auth.join_token_file`: the secrets from which each machine's own token is derived.
    pub join_token_file: Option<PathBuf>,
    /// `auth.admin_token_file`: the administrators' tokens, from which machine tokens can be
    /// derived, too.
    pub admin_token_file: Option<PathBuf>,
    /// The TLS settings. If unset, the hub serves plain HTTP.
    pub tls: Option<HubTlsSettings>,
    /// A client that does not state how long it needs its slot is overdue after this time (default
    /// 1h; 0s means never).
    pub expected: Duration,
    /// The settings of the fleet's status page. If unset, the page is not served.
    pub view: Option<HubStatusPageSettings>,
    pub notify: NotifySettings,
}

impl HubSettings {
    /// Returns the path of the notification outbox for the embedded store, or `None` if no
    /// notifications are configured.
    #[must_use]
    pub fn notification_outbox_path(&self) -> Option<PathBuf> {
        (!self.notify.destinations().is_empty())
            .then(|| self.embedded_path.with_extension("outbox.json"))
    }
}

/// `[view]`: the server for the fleet's status page and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubStatusPageSettings {
    pub listen: SocketAddr,
    /// A file with the tokens that grant access to the page. Required unless `listen` is a loopback
    /// address.
    pub token_file: Option<PathBuf>,
}

/// `[tls]`: the hub's server certificate and optional client authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubTlsSettings {
    /// A PEM file with the hub's certificate and any intermediate certificates.
    pub cert_file: PathBuf,
    /// A PEM file with the private key of the hub's certificate.
    pub key_file: PathBuf,
    /// A PEM file with a CA certificate. If set, clients must present a certificate signed by that
    /// CA.
    pub client_ca_file: Option<PathBuf>,
}

/// All of the hub's configuration keys except those in `[notify]`. The keys inside `groups` are
/// arbitrary group names.
pub const HUB_KEYS_WITHOUT_NOTIFY: &[&str] = &[
    "listen",
    "store",
    "ticket_ttl",
    "settle",
    "ask_again",
    "etcd.endpoints",
    "etcd.prefix",
    "etcd.timeout",
    "etcd.ca_file",
    "etcd.cert_file",
    "etcd.key_file",
    "etcd.user",
    "etcd.password_file",
    "embedded.path",
    "groups",
    "auth.token_file",
    "auth.join_token_file",
    "auth.admin_token_file",
    "tls.cert_file",
    "tls.key_file",
    "tls.client_ca_file",
    "expected",
    "view.listen",
    "view.token_file",
];

fn all_hub_keys() -> impl Iterator<Item = &'static str> {
    HUB_KEYS_WITHOUT_NOTIFY
        .iter()
        .copied()
        .chain(known_keys().filter(|key| key.starts_with("notify.")))
}

/// The values that the hub's configuration file sets, before defaults are applied.
#[derive(Default)]
struct HubConfigFragment {
    notify: Fragment,
    expected: Option<ValueWithOrigin<Duration>>,
    view_listen: Option<ValueWithOrigin<SocketAddr>>,
    view_token_file: Option<ValueWithOrigin<PathBuf>>,
    listen: Option<ValueWithOrigin<SocketAddr>>,
    store: Option<ValueWithOrigin<HubLockStoreKind>>,
    ticket_ttl: Option<ValueWithOrigin<Duration>>,
    settle: Option<ValueWithOrigin<Duration>>,
    ask_again: Option<ValueWithOrigin<Duration>>,
    endpoints: Option<ValueWithOrigin<Vec<String>>>,
    prefix: Option<ValueWithOrigin<String>>,
    timeout: Option<ValueWithOrigin<Duration>>,
    etcd_ca_file: Option<ValueWithOrigin<PathBuf>>,
    etcd_cert_file: Option<ValueWithOrigin<PathBuf>>,
    etcd_key_file: Option<ValueWithOrigin<PathBuf>>,
    etcd_user: Option<ValueWithOrigin<Option<String>>>,
    etcd_password_file: Option<ValueWithOrigin<PathBuf>>,
    embedded_path: Option<ValueWithOrigin<PathBuf>>,
    groups: Option<ValueWithOrigin<BTreeMap<String, u32>>>,
    token_file: Option<ValueWithOrigin<PathBuf>>,
    join_token_file: Option<ValueWithOrigin<PathBuf>>,
    admin_token_file: Option<ValueWithOrigin<PathBuf>>,
    cert_file: Option<ValueWithOrigin<PathBuf>>,
    key_file: Option<ValueWithOrigin<PathBuf>>,
    client_ca_file: Option<ValueWithOrigin<PathBuf>>,
}

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

const DAY: Duration = secs(24 * 3600);

/// Loads the hub's configuration from `path`. If the file does not exist, the defaults apply.
pub fn load_hub_settings(path: &Path) -> Result<HubSettings, ConfigErrors> {
    let mut errors = Vec::new();
    let missing = std::fs::symlink_metadata(path)
        .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
    let layer = if missing { None } else { layers::read_config_layer(path, &mut errors) };
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    parse_hub_settings(path, &layer.map(|layer| layer.text).unwrap_or_default())
}

/// Parses `text` as the hub's configuration. `path` is only used in errors.
pub fn parse_hub_settings(path: &Path, text: &str) -> Result<HubSettings, ConfigErrors> {
    let file: Arc<Path> = Arc::from(path);
    let mut fragment = HubConfigFragment::default();
    let mut errors = reader::parse_and_walk_toml(
        &file,
        text,
        &TimeZoneResolver::new(Path::new("/")),
        |reader, table| read_hub_config_table(reader, &mut fragment, table, ""),
    );
    errors.extend(fragment.find_conflicts(&file));
    if errors.is_empty() { Ok(fragment.into_settings()) } else { Err(ConfigErrors(errors)) }
}

fn read_hub_config_table(
    reader: &mut ConfigFileReader<'_>,
    fragment: &mut HubConfigFragment,
    table: &DeTable<'_>,
    prefix: &str,
) {
    for (name, node) in table {
        let path = match prefix {
            "" => name.get_ref().to_string(),
            _ => format!("{prefix}.{}", name.get_ref()),
        };
        let is_section = all_hub_keys().any(|key| key.starts_with(&format!("{path}.")));
        if fragment.try_read_key(reader, &path, node) {
        } else if !is_section {
            let known = suggest::closest_spelling_match(&path, all_hub_keys());
            let help = known.map_or_else(
                || format!("expected one of {}", suggest::format_alternatives(all_hub_keys())),
                |known| format!("did you mean \"{known}\"?"),
            );
            reader.report_unknown_key(name, &path, help);
        } else if let DeValue::Table(table) = node.get_ref() {
            read_hub_config_table(reader, fragment, table, &path);
        } else {
            let help = format!("write [{path}] on a line of its own, and its keys below");
            reader.report_wrong_type(&path, node, "a section", Some(help));
        }
    }
}

impl HubConfigFragment {
    /// Reads `node` as the value of the key `path`. Returns `false` if `path` is not a known key.
    fn try_read_key(
        &mut self,
        reader: &mut ConfigFileReader<'_>,
        path: &str,
        node: &TomlNode<'_>,
    ) -> bool {
        let hour = secs(3600);
        match path {
            "listen" => self.listen = reader.read_with_location(path, node, read_listen_address),
            "store" => self.store = reader.read_with_location(path, node, read_lock_store_kind),
            "ticket_ttl" => {
                self.ticket_ttl =
                    reader.read_with_location(path, node, duration_reader(secs(2), DAY));
            }
            "settle" => {
                self.settle =
                    reader.read_with_location(path, node, duration_reader(Duration::ZERO, DAY));
            }
            "ask_again" => {
                self.ask_again =
                    reader.read_with_location(path, node, duration_reader(Duration::ZERO, hour));
            }
            "etcd.endpoints" => {
                self.endpoints =
                    reader.read_with_location(path, node, address::read_etcd_endpoints);
            }
            "etcd.prefix" => {
                self.prefix = reader.read_with_location(path, node, value::read_etcd_prefix);
            }
            "etcd.timeout" => {
                let bounds = duration_reader(Duration::from_millis(100), secs(60));
                self.timeout = reader.read_with_location(path, node, bounds);
            }
            "etcd.ca_file" => {
                self.etcd_ca_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "etcd.cert_file" => {
                self.etcd_cert_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "etcd.key_file" => {
                self.etcd_key_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "etcd.user" => {
                self.etcd_user = reader.read_with_location(path, node, value::read_etcd_user);
            }
            "etcd.password_file" => {
                self.etcd_password_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "embedded.path" => {
                self.embedded_path = reader.read_with_location(path, node, read_absolute_path);
            }
            "groups" => self.groups = reader.read_with_location(path, node, read_group_slot_counts),
            "auth.token_file" => {
                self.token_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "auth.join_token_file" => {
                self.join_token_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "auth.admin_token_file" => {
                self.admin_token_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "tls.cert_file" => {
                self.cert_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "tls.key_file" => {
                self.key_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "tls.client_ca_file" => {
                self.client_ca_file = reader.read_with_location(path, node, read_absolute_path);
            }
            "expected" => {
                self.expected =
                    reader.read_with_location(path, node, duration_reader(Duration::ZERO, 7 * DAY));
            }
            "view.listen" => {
                self.view_listen = reader.read_with_location(path, node, read_listen_address);
            }
            "view.token_file" => {
                self.view_token_file = reader.read_with_location(path, node, read_absolute_path);
            }
            _ => {
                return path.starts_with("notify.") && self.notify.try_read_key(reader, path, node);
            }
        }
        true
    }

    /// Returns an error for each key that is invalid without another setting.
    fn find_conflicts(&self, file: &Arc<Path>) -> Vec<ConfigError> {
        let needs = |key: &str,
                     value: &Option<ValueWithOrigin<PathBuf>>,
                     other: &str,
                     other_is_set: bool| {
            let place = value.as_ref()?.origin.location().cloned();
            (!other_is_set).then(|| ConfigError {
                file: file.clone(),
                location: place,
                key: key.to_owned(),
                kind: ConfigErrorKind::Conflict,
                problem: format!("also requires {other}"),
                help: None,
            })
        };
        let (cert, key) = (self.cert_file.is_some(), self.key_file.is_some());
        let (etcd_cert, etcd_key) = (self.etcd_cert_file.is_some(), self.etcd_key_file.is_some());
        let embedded =
            self.store.as_ref().is_some_and(|store| store.value == HubLockStoreKind::Embedded);
        let groups = self.groups.as_ref().filter(|_| !embedded).map(|groups| ConfigError {
            file: file.clone(),
            location: groups.origin.location().cloned(),
            key: "groups".to_owned(),
            kind: ConfigErrorKind::Conflict,
            problem: "requires store = \"embedded\"".to_owned(),
            help: Some("with etcd, use rebootctl set-max instead".to_owned()),
        });
        let exposed_view = self
            .view_listen
            .as_ref()
            .filter(|listen| !listen.value.ip().is_loopback() && self.view_token_file.is_none());
        let exposed_view = exposed_view.map(|listen| ConfigError {
            file: file.clone(),
            location: listen.origin.location().cloned(),
            key: "view.listen".to_owned(),
            kind: ConfigErrorKind::Conflict,
            problem: "would show anyone on the network which machines lack updates".to_owned(),
            help: Some("set view.token_file, or listen on 127.0.0.1 behind a proxy".to_owned()),
        });
        [
            groups,
            exposed_view,
            needs(
                "view.token_file",
                &self.view_token_file,
                "view.listen",
                self.view_listen.is_some(),
            ),
            needs("etcd.cert_file", &self.etcd_cert_file, "etcd.key_file", etcd_key),
            needs("etcd.key_file", &self.etcd_key_file, "etcd.cert_file", etcd_cert),
            needs("tls.cert_file", &self.cert_file, "tls.key_file", key),
            needs("tls.key_file", &self.key_file, "tls.cert_file", cert),
            needs("tls.client_ca_file", &self.client_ca_file, "tls.cert_file", cert),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn into_settings(self) -> HubSettings {
        let built_in = super::settings::Settings::default().etcd;
        let tls = self.cert_file.zip(self.key_file).map(|(cert, key)| HubTlsSettings {
            cert_file: cert.value,
            key_file: key.value,
            client_ca_file: self.client_ca_file.map(|file| file.value),
        });
        let mut shared = MergedConfig::built_in();
        shared.overlay(self.notify, &mut Vec::new());
        let token_file = self.view_token_file.map(|file| file.value);
        HubSettings {
            notify: shared.notify_settings(),
            view: self
                .view_listen
                .map(|listen| HubStatusPageSettings { listen: listen.value, token_file }),
            expected: configured_or_default(self.expected, secs(3600)),
            listen: configured_or_default(self.listen, SocketAddr::from(([127, 0, 0, 1], 3333))),
            store: configured_or_default(self.store, HubLockStoreKind::Etcd),
            ticket_ttl: configured_or_default(self.ticket_ttl, secs(11 * 60)),
            settle: configured_or_default(self.settle, Duration::ZERO),
            ask_again: configured_or_default(self.ask_again, secs(10)),
            etcd: super::settings::EtcdSettings {
                endpoints: configured_or_default(self.endpoints, built_in.endpoints.clone()),
                prefix: configured_or_default(self.prefix, built_in.prefix.clone()),
                timeout: configured_or_default(self.timeout, built_in.timeout),
                ca_file: self.etcd_ca_file.map(|file| file.value),
                cert_file: self.etcd_cert_file.map(|file| file.value),
                key_file: self.etcd_key_file.map(|file| file.value),
                user: self.etcd_user.and_then(|user| user.value),
                password_file: self.etcd_password_file.map(|file| file.value),
            },
            embedded_path: configured_or_default(
                self.embedded_path,
                PathBuf::from("/var/lib/lockkeeper-hub/slots.redb"),
            ),
            groups: configured_or_default(self.groups, BTreeMap::new()),
            token_file: self.token_file.map(|file| file.value),
            join_token_file: self.join_token_file.map(|file| file.value),
            admin_token_file: self.admin_token_file.map(|file| file.value),
            tls,
        }
    }
}

impl Default for HubSettings {
    fn default() -> Self {
        HubConfigFragment::default().into_settings()
    }
}

fn configured_or_default<T>(configured: Option<ValueWithOrigin<T>>, built_in: T) -> T {
    configured.map_or(built_in, |located| located.value)
}

fn read_listen_address(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<SocketAddr> {
    read_and_parse_string(reader, key, node, |text| {
        text.parse().map_err(|_| {
            let help = "write ADDRESS:PORT, such as \"127.0.0.1:3333\" or \"[::]:3333\"";
            (format!("{text:?} is not a valid listen address"), Some(help.to_owned()))
        })
    })
}

fn read_lock_store_kind(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<HubLockStoreKind> {
    read_and_parse_string(reader, key, node, |text| match text {
        "etcd" => Ok(HubLockStoreKind::Etcd),
        "embedded" => Ok(HubLockStoreKind::Embedded),
        _ => {
            let help = "write \"etcd\" or \"embedded\"".to_owned();
            Err((format!("unknown store {text:?}"), Some(help)))
        }
    })
}

/// Reads `[groups]`, which maps group names to slot counts, as in `web = 2`.
fn read_group_slot_counts(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<BTreeMap<String, u32>> {
    let DeValue::Table(table) = node.get_ref() else {
        reader.report_wrong_type(
            key,
            node,
            "a section",
            Some("write [groups], followed by lines such as web = 2".into()),
        );
        return None;
    };
    let mut groups = BTreeMap::new();
    for (name, node) in table {
        let (path, help) = (format!("{key}.{}", name.get_ref()), "write web = 2".to_owned());
        if !is_valid_lock_group_name(name.get_ref()) {
            let help = "use only letters, digits, \".\" and \"-\"".to_owned();
            reader.report_error(
                ConfigErrorKind::BadValue,
                &path,
                node,
                "is not a valid group name",
                help,
            );
        } else if let DeValue::Integer(number) = node.get_ref() {
            match number.to_string().parse() {
                Ok(slots @ 1..) => {
                    groups.insert(name.get_ref().to_string(), slots);
                }
                Ok(0) | Err(_) => {
                    reader.report_error(
                        ConfigErrorKind::BadValue,
                        &path,
                        node,
                        "must be at least 1",
                        help,
                    );
                }
            }
        } else {
            reader.report_wrong_type(&path, node, "a number of slots", Some(help));
        }
    }
    Some(groups)
}

fn read_absolute_path(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<PathBuf> {
    read_and_parse_string(reader, key, node, |text| -> Result<PathBuf, ValueProblem> {
        if text.starts_with('/') && !text.contains(char::is_control) {
            return Ok(PathBuf::from(text));
        }
        Err((format!("{text:?} is not an absolute path"), Some("begin with \"/\"".into())))
    })
}
