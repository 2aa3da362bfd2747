//! The keys of `lockkeeper-hub`'s configuration, which is a single file.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::lock::semaphore::is_valid_lock_group_name;
use serde_json::{Value, json};

use super::{
    conflicts::Conflicts,
    error::ConfigErrors,
    keys::keys,
    layers::{self, ConfigFileLayer},
    merge::{Merged, merge_layers},
    names::GROUP_NAME_HINT,
    notify::NotifySettings,
    reader::{Input, ValueProblem},
    settings::EtcdSettings,
    show::ToConfigValue,
    suggest,
    value::{
        DAY, HOUR, MINUTE, SECOND, ValueType, ZERO, accept_if, boolean, duration, invalid, text,
    },
    zones::TimeZoneResolver,
};

pub const HUB_CONFIG_PATH: &str = "/etc/lockkeeper-hub/hub.toml";

keys! {
    /// The configuration of the hub.
    struct HubSettings {
        /// The address and port on which the hub listens.
        listen: SocketAddr = ([127, 0, 0, 1], 3333).into(), listen_address();
        /// Where the lock is stored: in `"etcd"`, shared with other hubs and with agents with
        /// strategy `"etcd-lock"`, or `"embedded"`, in the hub's own file.
        store: HubLockStoreKind = HubLockStoreKind::Etcd, text(STORES, store_kind);
        /// A client that has not polled for this long loses its place in the queue, whatever its
        /// usual interval. Zincati polls every 5 to 5.5 minutes.
        ticket_ttl: Duration = 11 * MINUTE, duration(2 * SECOND, DAY);
        /// After a client has released its slot, the next one of the group waits this long.
        settle: Duration = ZERO, duration(ZERO, DAY);
        /// When a refused client should retry (`Retry-After`); `"0s"` sends nothing. Zincati
        /// ignores it.
        ask_again: Duration = 10 * SECOND, duration(ZERO, HOUR);
        etcd: EtcdSettings;
        /// The file of `store = "embedded"`.
        embedded_path as "embedded.path": PathBuf = "/var/lib/lockkeeper-hub/slots.redb".into(),
            text("absolute path", path);
        /// The number of slots of groups, in lines such as `web = 2`; only with
        /// `store = "embedded"`. It is set at each start, and returns to 1 when you remove the
        /// line. Other groups have 1, or what `rebootctl set-max` has set.
        groups: BTreeMap<String, u32> = BTreeMap::new(),
            ValueType::new("table of numbers, 1 or more", read_groups)
                .example("{ default = 1 }");
        /// [Tokens](hub.md#rights) that clients share. They may act under any id. With this
        /// or `auth.join_token_file`, clients need a token (`Authorization: Bearer`), which Zincati
        /// cannot send.
        token_file as "auth.token_file": Option<PathBuf> = None,
            token_file().example(r#""/etc/lockkeeper-hub/token""#);
        /// The tokens in join strings. Each machine derives its own token from one, and may act
        /// only as itself.
        join_token_file as "auth.join_token_file": Option<PathBuf> = None,
            token_file().example(r#""/etc/lockkeeper-hub/join-tokens""#);
        /// Administrators' tokens, which also allow `set-max` and freeing any slot.
        admin_token_file as "auth.admin_token_file": Option<PathBuf> = None,
            token_file().example(r#""/etc/lockkeeper-hub/admin-tokens""#);
        /// Whether a machine's token [acts only for that machine](hub.md#rights).
        /// `lockkeeper-hub init` sets this for a new hub.
        strict as "auth.strict": bool = false, boolean();
        /// `None` for plain HTTP.
        tls: Option<HubTlsSettings>;
        /// With a page or messages: a client that sends no expected duration, as one without an
        /// agent, is overdue after this long. `"0s"`: never.
        expected: Duration = HOUR, duration(ZERO, 7 * DAY);
        /// `None` if the page is not served.
        view: Option<HubStatusPageSettings>;
        notify: NotifySettings;
    }

    /// HTTPS.
    struct HubTlsSettings {
        /// The hub's certificate, and any intermediate certificates (PEM). Needs `tls.key_file`.
        cert_file: PathBuf = PathBuf::new(),
            text("absolute path", path).example(r#""/etc/lockkeeper-hub/tls.crt""#);
        /// The certificate's private key (PEM).
        key_file: PathBuf = PathBuf::new(),
            text("absolute path", path).example(r#""/etc/lockkeeper-hub/tls.key""#);
        /// Clients must have a certificate of this CA (PEM).
        client_ca_file: Option<PathBuf> = None, text("absolute path", |text| path(text).map(Some))
            .example(r#""/etc/lockkeeper-hub/clients.crt""#);
    }

    /// The read-only page and the fleet's metrics.
    struct HubStatusPageSettings {
        /// Where [the page](fleet.md#the-page) and the metrics are served. Without it, they are
        /// off.
        listen: SocketAddr = ([127, 0, 0, 1], 0).into(),
            listen_address().example(r#""127.0.0.1:3334""#);
        /// Viewers' tokens. Required with any address but loopback.
        token_file: Option<PathBuf> = None,
            token_file().example(r#""/etc/lockkeeper-hub/viewers""#);
        /// The page's own certificate (PEM), instead of `tls.cert_file`. Needs `view.key_file`.
        cert_file: Option<PathBuf> = None, text("absolute path", |text| path(text).map(Some))
            .example(r#""/etc/lockkeeper-hub/page.crt""#);
        /// That certificate's private key (PEM).
        key_file: Option<PathBuf> = None, text("absolute path", |text| path(text).map(Some))
            .example(r#""/etc/lockkeeper-hub/page.key""#);
    }
}

/// The backend in which the hub stores the lock's semaphores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HubLockStoreKind {
    Etcd,
    Embedded,
}

impl HubSettings {
    /// Returns the certificate and key with which the page is served, if it has TLS.
    #[must_use]
    pub fn page_tls(&self) -> Option<HubTlsSettings> {
        let view = self.view.as_ref()?;
        let lock = self.tls.clone().map(|tls| (tls.cert_file, tls.key_file));
        let (cert_file, key_file) = view.cert_file.clone().zip(view.key_file.clone()).or(lock)?;
        Some(HubTlsSettings { cert_file, key_file, client_ca_file: None })
    }

    /// Returns the path of the notification outbox for the embedded store, or `None` if no
    /// notifications are configured.
    #[must_use]
    pub fn notification_outbox_path(&self) -> Option<PathBuf> {
        (!self.notify.destinations().is_empty())
            .then(|| self.embedded_path.with_extension("outbox.json"))
    }
}

/// Loads the hub's configuration from `path`. If the file does not exist, the defaults apply.
pub fn load_hub_settings(path: &Path) -> Result<HubSettings, ConfigErrors> {
    let mut errors = Vec::new();
    let missing = std::fs::symlink_metadata(path)
        .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
    let layer = if missing { None } else { layers::read_config_layer(path, &mut errors) };
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    parse_hub_settings(path, &layer.map_or_default(|layer| layer.text))
}

/// Parses `text` as the hub's configuration. `path` is only used in errors.
pub fn parse_hub_settings(path: &Path, text: &str) -> Result<HubSettings, ConfigErrors> {
    let layers = [ConfigFileLayer { path: path.into(), text: text.to_owned() }];
    let (zones, mut errors) = (TimeZoneResolver::new(Path::new("/")), Vec::new());
    let Merged::<HubSettings> { settings: mut hub, values, .. } =
        merge_layers(&layers, &zones, suggest::closest_or_all, &mut errors);
    let mut found = Conflicts { values: &values, errors };
    hub.tls.take_if(|_| !found.is_set("tls.cert_file"));
    hub.view.take_if(|_| !found.is_set("view.listen"));
    check_conflicts(&mut found, &hub);
    if found.errors.is_empty() { Ok(hub) } else { Err(ConfigErrors(found.errors)) }
}

fn check_conflicts(found: &mut Conflicts<'_>, hub: &HubSettings) {
    let in_etcd = hub.store == HubLockStoreKind::Etcd;
    let help = "with etcd, use rebootctl set-max instead";
    found.refuse_if(in_etcd, "groups", "requires store = \"embedded\"", help);
    let is_open =
        |view: &HubStatusPageSettings| !view.listen.ip().is_loopback() && view.token_file.is_none();
    let problem = "would show anyone on the network which machines lack updates";
    let help = "set view.token_file, or listen on 127.0.0.1 behind a proxy";
    found.refuse_if(hub.view.as_ref().is_some_and(is_open), "view.listen", problem, help);
    found.require("view.token_file", "also requires", "view.listen", None);
    found.require("view.cert_file", "also requires", "view.listen", None);
    found.require_both_or_neither("view.cert_file", "view.key_file", None);
    let help = "set it, so that somebody can lift the machines' halts";
    found.refuse_if(
        hub.strict && hub.admin_token_file.is_none(),
        "auth.strict",
        "also requires auth.admin_token_file",
        help,
    );
    found.require_both_or_neither("etcd.cert_file", "etcd.key_file", None);
    found.require_both_or_neither("tls.cert_file", "tls.key_file", None);
    found.require("tls.client_ca_file", "also requires", "tls.cert_file", None);
}

fn listen_address() -> ValueType<SocketAddr> {
    let help = "write ADDRESS:PORT, such as \"127.0.0.1:3333\" or \"[::]:3333\"";
    text("`ADDRESS:PORT`", move |text| {
        text.parse().map_err(|_| invalid(text, "is not a valid listen address", help))
    })
}

const STORES: &str = "\"etcd\" or \"embedded\"";

fn store_kind(text: &str) -> Result<HubLockStoreKind, ValueProblem> {
    match text {
        "etcd" => Ok(HubLockStoreKind::Etcd),
        "embedded" => Ok(HubLockStoreKind::Embedded),
        _ => Err((format!("unknown store {text:?}"), Some(format!("write {STORES}")))),
    }
}

/// An empty string is refused: a template's unset variable must not turn off authentication.
fn path(text: &str) -> Result<PathBuf, ValueProblem> {
    let is_valid = text.starts_with('/') && !text.contains(char::is_control);
    accept_if(is_valid, text, "is not an absolute path", "begin with \"/\"").map(PathBuf::from)
}

fn token_file() -> ValueType<Option<PathBuf>> {
    let accepts = "absolute path of a file with one token per line, at least 16 characters each";
    text(accepts, |text| path(text).map(Some))
}

fn read_groups(input: &Input<'_>) -> Option<BTreeMap<String, u32>> {
    if !input.toml().is_table() {
        let help = "write [groups], followed by lines such as web = 2";
        return input.wrong_type("a section", Some(help));
    }
    let slots = |name: &str, value: &Input<'_>| match value.toml().as_integer() {
        _ if !is_valid_lock_group_name(name) => {
            value.bad_value("is not a valid group name", GROUP_NAME_HINT)
        }
        None => value.wrong_type("a number of slots", Some("write web = 2")),
        Some(number) => match number.to_string().parse() {
            Ok(slots @ 1..) => Some(slots),
            _ => value.bad_value("must be at least 1", "write web = 2"),
        },
    };
    let groups = input.members().filter_map(|(name, value)| {
        Some((name.get_ref().to_string(), slots(name.get_ref(), &value)?))
    });
    Some(groups.collect())
}

impl ToConfigValue for HubLockStoreKind {
    fn to_config_value(&self) -> Value {
        json!(if *self == Self::Etcd { "etcd" } else { "embedded" })
    }
}

impl ToConfigValue for BTreeMap<String, u32> {
    fn to_config_value(&self) -> Value {
        json!(self)
    }
}
