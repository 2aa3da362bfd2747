//! Tests how the settings of a group and of the fleet combine with a machine's own.

use jiff::Timestamp;
use lockkeeper_config::{
    LoadedConfig,
    shared::{DEFAULT_WINDOWS, with_kept_entries},
};
use lockkeeper_core::cycle::policy::UnreadableSettings;
use lockkeeper_fleet::shared_settings::{SharedSetting, SharedSettings};
use serde_json::json;

use super::{ETC_CONFIG, TestRoot};

const COPY: &str = "var/lib/lockkeeper-executor/shared-settings.json";
const INIT: &str = "etc/lockkeeper/conf.d/10-init.toml";
const IN_FLEET: &str = "strategy = \"etcd-lock\"\nlock.group = [\"web\", \"rack\"]\n";

fn load(files: &[(&str, &str)], shared: &[(Option<&str>, &str, &str)]) -> (TestRoot, LoadedConfig) {
    let value = |(group, key, toml): &(_, _, _)| json!({ "group": group, "key": key, "toml": toml, "by": "alice", "at": "2026-01-01T00:00:00Z" });
    let machine = TestRoot::new(&[&[(ETC_CONFIG, IN_FLEET)], files].concat());
    machine
        .write(COPY, json!({ "values": shared.iter().map(value).collect::<Vec<_>>() }).to_string());
    let loaded = machine.load().unwrap();
    (machine, loaded)
}

fn at(hour: u8) -> String {
    format!("[{{ start = \"{hour:02}:00\", length = \"1h\" }}]")
}

#[test]
fn a_shared_window_replaces_only_a_default() {
    let [fleet, web, rack, other] = [10, 11, 12, 13].map(at);
    let shared = [
        (None, "window", &*fleet),
        (Some("rack"), "window", &rack),
        (Some("web"), "window", &web),
        (Some("db"), "window", &other),
    ];
    let [nightly, stock] = DEFAULT_WINDOWS.map(|toml| format!("window = {toml}\n"));
    for (path, text, hours) in [
        (INIT, "", vec![12]),
        (INIT, &nightly, vec![12]),
        (INIT, &stock, vec![12]),
        (INIT, &nightly.replace('\n', " # chosen\n"), vec![3]),
        (INIT, &nightly.replace("03:", "02:"), vec![2]),
        (INIT, "window = []\n", vec![]),
        ("etc/lockkeeper/conf.d/50-own.toml", &nightly, vec![3]),
        ("etc/lockkeeper/conf.d/50-own.toml", "strategy = \"reboot\"\n", vec![]),
    ] {
        let (machine, loaded) = load(&[(path, text)], &shared);
        assert_eq!(
            loaded.settings.windows.iter().map(|window| window.start.hour()).collect::<Vec<_>>(),
            hours,
            "{text}"
        );
        if hours == [12] {
            assert_eq!(machine.origin(&loaded, "window[0].start"), "group rack, set by alice");
            assert_eq!(
                loaded
                    .keys
                    .iter()
                    .filter(|value| value.key.starts_with("window") && value.key.ends_with("start"))
                    .count(),
                1
            );
        }
    }
    assert_eq!(load(&[], &shared[..1]).1.settings.windows[0].start.hour(), 10);
    assert!(load(&[(INIT, &nightly)], &[(None, "window", "[]")]).1.settings.windows.is_empty());
}

#[test]
fn freezes_and_denials_add_up_and_nothing_else_can_be_set() {
    let freeze = |day: u8| format!("[{{ from = 2026-12-{day}, to = 2026-12-{day} }}]");
    let own = format!("packages.deny = [\"a\"]\nfreeze = {}\n", freeze(20));
    let (machine, loaded) = load(
        &[(INIT, &own)],
        &[
            (None, "freeze", &freeze(22)),
            (Some("web"), "freeze", &freeze(21)),
            (Some("rack"), "freeze", "[]"),
            (None, "packages.deny", "[\"b*\"]"),
            (None, "packages.origins", "\"all\""),
            (None, "channel.name", "\"stable\""),
            (None, "channel.root", "\"/etc/lockkeeper/hub.pem\""),
            (None, "channel", "{ name = \"stable\", urls = [\"http://192.0.2.1\"] }"),
            (None, "probe", "[{ command = [\"/bin/true\"] }]"),
            (Some("web"), "packages.deny", "[]\nstrategy = \"off\""),
        ],
    );
    assert_eq!(
        loaded.settings.freezes.iter().map(|freeze| freeze.from.day()).collect::<Vec<_>>(),
        [20, 21, 22]
    );
    assert_eq!(machine.origin(&loaded, "freeze[2].from"), "the fleet, set by alice");
    assert_eq!(
        machine.origin(&loaded, "packages.deny"),
        format!("/{INIT}:1; the fleet, set by alice")
    );
    let mut expected = load(&[(INIT, &own)], &[]).1.settings;
    expected.packages.deny.push("b*".to_owned());
    expected.freezes.clone_from(&loaded.settings.freezes);
    assert_eq!(loaded.settings.unreadable.reasons.len(), 1);
    expected.unreadable =
        UnreadableSettings { has_denial: true, ..loaded.settings.unreadable.clone() };
    assert_eq!(loaded.settings, expected);

    machine.write(COPY, "{\"values\": [");
    let damaged = machine.load().unwrap().settings;
    assert_eq!(
        (damaged.packages.deny, damaged.unreadable.has_denial),
        (vec!["a".to_owned()], true)
    );
}

#[test]
fn a_setting_that_cannot_be_read_is_noted_and_voids_no_other() {
    let freeze = "[{ from = 2026-12-20, to = 2026-12-21, time_zone = \"Mars/Olympus\" }]";
    let settings =
        load(&[], &[(Some("web"), "freeze", freeze), (None, "packages.deny", "[\"b\"]")])
            .1
            .settings;
    assert_eq!(settings.packages.deny, ["b"]);
    assert!(
        settings.unreadable.reasons[0].starts_with("freeze of group web")
            && !settings.unreadable.has_denial
    );
}

#[test]
fn setting_a_freeze_keeps_the_one_in_effect_and_adding_keeps_all() {
    let now: Timestamp = "2026-12-15T12:00:00Z".parse().unwrap();
    let freezes = |days: &[u8]| {
        let entries: Vec<_> = days
            .iter()
            .map(|day| format!("{{ from = 2026-12-{day}, to = 2026-12-{day} }}"))
            .collect();
        let toml = (!days.is_empty()).then(|| format!("[{}]", entries.join(", ")));
        SharedSetting {
            group: None,
            key: "freeze".to_owned(),
            toml,
            by: "alice".to_owned(),
            at: now,
        }
    };
    let old = SharedSettings { values: vec![freezes(&[10, 15, 20])], ..SharedSettings::default() };
    for (days, adds, expected) in [
        (&[24][..], false, &[15, 24][..]),
        (&[24, 15], false, &[24, 15]),
        (&[20, 24], true, &[10, 15, 20, 24]),
        (&[], false, &[]),
    ] {
        assert_eq!(with_kept_entries(&freezes(days), &old, adds, now), freezes(expected));
    }
}
