//! Tests that valid configuration values produce the expected settings.

use std::{path::Path, time::Duration};

use jiff::civil::{Weekday, date, time};
use lockkeeper_config::{
    self as config, LoadedConfig, ValueOrigin, duration,
    probes::{HealthProbe, ProbeTarget},
    rate::DownloadRate,
    settings::{
        ApplyMode, BatteryPolicy, BootCompletePolicy, LoggedInUsersPolicy, MeteredPolicy,
        NewDependencyPolicy, NoRollbackPolicy, OldKernelPolicy, OnFailure, PhasedUpdatePolicy,
        RemovalPolicy, ResurrectedPolicy, SnapshotBackend, Strategy,
    },
};
use lockkeeper_core::{
    packages::origin::AllowedOrigins,
    reboot::{reboot_kind::FastRebootMode, stale::StaleRestartMode},
    text::{self, DurationPrecision},
    window::MonthlyWeekday,
};
use lockkeeper_fleet::missing::MissingMachinePolicy;
use proptest::prelude::*;

use super::{ETC_CONFIG, TestRoot, load_text};

fn load_valid(text: &str) -> LoadedConfig {
    match load_text(text) {
        Ok(loaded) => loaded,
        Err(errors) => panic!("valid configuration was rejected:\n{text}\n{errors}"),
    }
}

#[test]
fn every_strategy_is_parsed_from_its_name() {
    for strategy in Strategy::ALL {
        let loaded = load_valid(&format!(
            "strategy = \"{}\"\n[fleet_lock]\nurl = \"http://192.0.2.1:3333\"",
            strategy.name()
        ));
        assert_eq!(loaded.settings.strategy, strategy);
    }
}

#[test]
fn every_key_sets_its_settings_field() {
    let settings = load_valid(
        "strategy = \"etcd-lock\"\ncheck = { first = \"1s\", interval = \"2m\", spread = \"3s\" \
         }\nchannel = { name = \"stable\", urls = [\"https://www.example.com/c\", \
         \"https://192.0.2.1/c\"], root = \"/etc/r.json\", ca_file = \"/etc/ca.pem\", graph_url = \
         \"https://updates.example.com/v1/graph\", within = \"<2027\" }\ndownload = { limit = \
         \"10Mbit/s\", on_metered = \"wait\" }\nlock = { group = \"web.a-1\", settle = \"4s\" \
         }\nblockers = { users = \"wait\", notice = \"15s\", units = [\"backup-*.service\"], \
         battery = \"wait\", alerts_url = \"https://monitoring.example.com/prometheus\", \
         alerts_ignore = [\"Watchdog\"], alerts_ca_file = \"/etc/lockkeeper/prometheus.pem\", \
         alerts_token_file = \"/etc/lockkeeper/token\" }\nfleet = { forget_after = \"0s\", \
         free_slots_after = \"2h\" }\ndrain.wait = \"6s\"\nbalancer.address = \
         \"2001:db8::7\"\nhooks = { timeout = \"15m\", timeouts = [\"pre-apply/10-*=1h 5m\", \
         \"*/10-pool=2m\"], advisory = [\"post-boot/*\"] }\nreboot = { fast = \"kexec\", timeout \
         = \"7m\", kernel_trial = false, kernel_deadline = \"3m\" }\nverify = { grace = \"8s\", \
         settle = \"9s\", timeout = \"10s\", check_timeout = \"15s\", foreign_checks = false, \
         boot_complete = \"require\" }\nschedule = { spread = \"11m\", min_remaining = \"12m\" \
         }\npackages = { apply = \"offline\", on_failure = \"stay\", without_way_back = \
         \"refuse\", lock_wait = \"13m\", stalled_after = \"14m\", origins = \
         [\"o=Docker,a=${codename}\"], allow = [\"lib*\"], deny = [\"libx\"], new_dependencies = \
         \"refuse\", removals = \"allow\", phased = \"ignore\", old_kernels = \"keep\", \
         keep_rollback = \"0s\", snapshot = \"btrfs\" }\ncanary = { publish = true, follow = \
         \"first\", soak = \"14m\" }\nservices = { restart = \"list\", never = [\"sql*\"], \
         by_reboot = [\"a.service\"] }\nworkloads = { ignore = [\"foo*.service\"], resurrected = \
         \"stop\", users = [\"alice\", \"ci-*\"], start_anyway = [\"report\"] }\ncontainers = { \
         pull = [\"registry.example.com/*\"], update = [\"web:*\"] }\nslots = { deadline = \
         \"90s\", carry = [\"/etc/ssh/*\"], share = [\"/srv\", \"/var\", \"/data/db\"] \
         }\n[etcd]\nendpoints = [\"http://etcd-1.example.com:2379\", \
         \"http://[2001:db8::1]:2379\"]\nprefix = \"/a/b\"\ntimeout = \"500ms\"\n",
    )
    .settings;
    let secs = Duration::from_secs;
    assert_eq!(settings.strategy, Strategy::EtcdLock);
    assert_eq!(settings.check.first, secs(1));
    assert_eq!(settings.check.interval, secs(120));
    assert_eq!(settings.check.spread, secs(3));
    let channel = settings.channel.as_ref().unwrap();
    assert_eq!(channel.name, "stable");
    let urls: Vec<&str> = channel.urls.iter().map(url::Url::as_str).collect();
    assert_eq!(urls, ["https://www.example.com/c", "https://192.0.2.1/c"]);
    assert_eq!(channel.root, Path::new("/etc/r.json"));
    assert_eq!(channel.ca_file.as_deref(), Some(Path::new("/etc/ca.pem")));
    let graph = channel.pacer().unwrap();
    assert_eq!(graph.url().as_str(), "https://updates.example.com/v1/graph");
    assert_eq!(channel.within.as_ref().unwrap().to_string(), "<2027");
    assert_eq!(settings.lock.groups, ["web.a-1"]);
    assert_eq!(settings.lock.settle, secs(4));
    assert_eq!(
        settings.etcd.endpoints,
        ["http://etcd-1.example.com:2379", "http://[2001:db8::1]:2379"]
    );
    assert_eq!(settings.etcd.prefix, "/a/b");
    assert_eq!(settings.etcd.timeout, Duration::from_millis(500));
    let rules = MissingMachinePolicy { forget_after: None, free_slots_after: Some(secs(2 * 3600)) };
    assert_eq!(settings.fleet.missing_machine_policy(), rules);
    assert_eq!(settings.drain.wait, secs(6));
    assert_eq!(settings.balancer.address.as_deref(), Some("2001:db8::7"));
    assert_eq!(
        settings.hooks.timeout_for("pre-apply/10-pool"),
        secs(65 * 60),
        "the first match wins"
    );
    assert_eq!(settings.hooks.timeout_for("in-service/10-pool"), secs(2 * 60));
    assert_eq!(settings.hooks.timeout_for("in-service/20-pool"), secs(15 * 60));
    assert!(settings.hooks.is_advisory("post-boot/mail"));
    assert!(!settings.hooks.is_advisory("pre-apply/mail"));
    assert_eq!(settings.blockers.users, LoggedInUsersPolicy::Wait);
    assert_eq!(settings.blockers.notice, secs(15));
    assert_eq!(settings.blockers.units, ["backup-*.service"]);
    assert_eq!(settings.blockers.battery, BatteryPolicy::Wait);
    assert_eq!(settings.download.limit.map(DownloadRate::bytes_per_second), Some(1_250_000));
    assert_eq!(settings.download.on_metered, MeteredPolicy::Wait);
    let alerts = settings.blockers.alerts.as_ref().unwrap();
    assert_eq!(alerts.url, "https://monitoring.example.com/prometheus");
    assert_eq!(alerts.ignore, ["Watchdog"]);
    assert_eq!(alerts.ca_file.as_deref(), Some(Path::new("/etc/lockkeeper/prometheus.pem")));
    assert_eq!(alerts.token_file.as_deref(), Some(Path::new("/etc/lockkeeper/token")));
    assert_eq!(settings.reboot.fast, FastRebootMode::Kexec);
    assert_eq!(settings.reboot.timeout, secs(7 * 60));
    assert!(!settings.reboot.kernel_trial);
    assert_eq!(settings.reboot.kernel_deadline, secs(3 * 60));
    assert_eq!(settings.verify.grace, secs(8));
    assert_eq!(settings.verify.settle, secs(9));
    assert_eq!(settings.verify.timeout, secs(10));
    assert_eq!(settings.verify.check_timeout, secs(15));
    assert!(!settings.verify.foreign_checks);
    assert_eq!(settings.verify.boot_complete, BootCompletePolicy::Require);
    assert_eq!(settings.schedule.spread, secs(11 * 60));
    assert_eq!(settings.schedule.min_remaining, secs(12 * 60));
    let patterns = vec!["o=Docker,a=${codename}".to_owned()];
    assert_eq!(settings.packages.origins, AllowedOrigins::Patterns(patterns));
    assert_eq!(settings.packages.allow, ["lib*"]);
    assert_eq!(settings.packages.deny, ["libx"]);
    assert_eq!(settings.packages.new_dependencies, NewDependencyPolicy::Refuse);
    assert_eq!(settings.packages.removals, RemovalPolicy::Allow);
    assert_eq!(settings.packages.phased, PhasedUpdatePolicy::Ignore);
    assert_eq!(settings.packages.apply, ApplyMode::Offline);
    assert_eq!(settings.packages.on_failure, OnFailure::Stay);
    assert_eq!(settings.packages.without_way_back, NoRollbackPolicy::Refuse);
    assert_eq!(settings.packages.old_kernels, OldKernelPolicy::Keep);
    assert_eq!(settings.packages.snapshot, SnapshotBackend::Btrfs);
    assert_eq!(settings.packages.keep_rollback, secs(0));
    assert_eq!(settings.packages.lock_wait, secs(13 * 60));
    assert_eq!(settings.packages.stalled_after, secs(14 * 60));
    assert!(settings.canary.publish);
    assert_eq!(settings.canary.follow.as_deref(), Some("first"));
    assert_eq!(settings.canary.soak, secs(14 * 60));
    assert_eq!(settings.services.restart, StaleRestartMode::List);
    assert_eq!(settings.services.never, ["sql*"]);
    assert_eq!(settings.services.by_reboot, ["a.service"]);
    assert_eq!(settings.workloads.ignore, ["foo*.service"]);
    assert_eq!(settings.workloads.resurrected, ResurrectedPolicy::Stop);
    assert_eq!(settings.workloads.users, ["alice", "ci-*"]);
    assert_eq!(settings.workloads.start_anyway, ["report"]);
    assert_eq!(settings.containers.pull, ["registry.example.com/*"]);
    assert_eq!(settings.containers.image_globs_to_pull(), ["registry.example.com/*", "web:*"]);
    assert_eq!(settings.slots.deadline, secs(90));
    assert_eq!(settings.slots.carry, ["/etc/ssh/*"]);
    assert_eq!(settings.slots.share, ["/srv", "/var", "/data/db"]);
}

#[test]
fn days_accept_names_lists_and_wrapping_ranges() {
    use Weekday::{Friday, Monday, Saturday, Sunday, Thursday, Tuesday, Wednesday};
    let week = [Monday, Tuesday, Wednesday, Thursday, Friday, Saturday, Sunday];
    let rows: [(&str, &[Weekday]); 18] = [
        ("\"mon-fri\"", &week[..5]),
        ("[\"mon-fri\"]", &week[..5]),
        ("[\"sat,sun\"]", &[Saturday, Sunday]),
        ("[\"sun\", \"sat\", \"sun\"]", &[Saturday, Sunday]),
        ("\"fri-mon\"", &[Monday, Friday, Saturday, Sunday]),
        ("\"daily\"", &week),
        ("\"mon-sun\"", &week),
        ("\"tue-mon\"", &week),
        ("\"wed-wed\"", &[Wednesday]),
        ("\" Thursday , TUE \"", &[Tuesday, Thursday]),
        ("\"weekdays\"", &week[..5]),
        ("\"Weekend\"", &[Saturday, Sunday]),
        ("\"mo,tu\"", &[Monday, Tuesday]),
        ("\"Mon..Fri\"", &week[..5]),
        ("\"mon wed and fridays\"", &[Monday, Wednesday, Friday]),
        ("\"tues-thurs\"", &[Tuesday, Wednesday, Thursday]),
        ("[\"weds\", \"2nd wed\"]", &[Wednesday]),
        ("\"2nd tue\"", &[]),
    ];
    for (text, expected) in rows {
        let loaded =
            load_valid(&format!("[[window]]\ndays = {text}\nstart = \"02:00\"\nlength = \"4h\"\n"));
        assert_eq!(loaded.settings.windows[0].days, expected, "{text}");
    }
    let loaded = load_valid("[[window]]\nstart = \"02:00\"\nlength = \"4h\"\n");
    assert_eq!(loaded.settings.windows[0].days, week, "the default is every day");
}

#[test]
fn informal_spellings_of_values_are_accepted() {
    let window = |text: &str| {
        let mut loaded = load_valid(&format!("[[window]]\n{text}\n"));
        loaded.settings.windows.remove(0)
    };
    for (start, clock) in [
        ("\"9:00\"", time(9, 0, 0, 0)),
        ("\"9am\"", time(9, 0, 0, 0)),
        ("\"9:30 PM\"", time(21, 30, 0, 0)),
        ("\"02:00:00\"", time(2, 0, 0, 0)),
        ("02:00:00", time(2, 0, 0, 0)),
        ("\" 02:00\"", time(2, 0, 0, 0)),
    ] {
        assert_eq!(window(&format!("start = {start}\nlength = \"4 hours\"")).start, clock);
    }
    let night = window("start = \"22:00\"\nend = \"06:00\"\ndays = [\"last fri\", \"2nd tue\"]");
    assert_eq!((night.length, night.end), (Duration::from_hours(8), Some(time(6, 0, 0, 0))));
    let monthly = [(2, Weekday::Tuesday), (-1, Weekday::Friday)];
    assert_eq!(
        night.monthly,
        monthly.map(|(which, day)| MonthlyWeekday { nth: which, day, days_after: 0 })
    );
    assert_eq!(
        window("start = \"20:00\"\nend = \"24:00\"\nlength = \"4h\"").length.as_secs(),
        4 * 3600
    );

    let settings = load_valid(
        "strategy = \"Etcd_Lock\"\n[etcd]\nendpoints = \"http://192.0.2.1:2379/\"\n\
         [packages]\norigins = \"o=Docker,a=${codename}\"\n[workloads]\nignore = \"a.service\"\n",
    )
    .settings;
    assert_eq!(settings.strategy, Strategy::EtcdLock);
    assert_eq!(settings.etcd.endpoints, ["http://192.0.2.1:2379"]);
    assert_eq!(
        settings.packages.origins,
        AllowedOrigins::Patterns(vec!["o=Docker,a=${codename}".to_owned()])
    );
    assert_eq!(settings.workloads.ignore, ["a.service"]);
}

#[test]
fn connection_details_do_not_change_the_identity_of_the_lock() {
    let usual = [
        ("etcd.endpoints", "etcd.endpoints = [\"https://etcd-1.example.com:2379\"]\n"),
        ("etcd.ca_file", "etcd.ca_file = \"/etc/ca.pem\"\n"),
    ];
    let choice = |more: &str| {
        let usual = usual.iter().filter(|(key, _)| !more.contains(key)).map(|(_, line)| *line);
        let text = format!("strategy = \"etcd-lock\"\n{}{more}", usual.collect::<String>());
        load_valid(&text).settings.lock_selection()
    };
    let plain = choice("");
    for (same, more) in [
        (true, "etcd.timeout = \"7s\""),
        (true, "etcd.ca_file = \"/etc/lockkeeper/ca.pem\""),
        (true, "etcd.cert_file = \"/etc/x.crt\"\netcd.key_file = \"/etc/x.key\""),
        (true, "etcd.user = \"agent\"\netcd.password_file = \"/etc/password\""),
        (true, "check.interval = \"9h\""),
        (false, "lock.group = \"other\""),
        (false, "lock.group = [\"default\", \"other\"]"),
        (false, "etcd.prefix = \"/elsewhere\""),
        (false, "etcd.endpoints = [\"https://etcd-2.example.com:2379\"]"),
    ] {
        assert_eq!(choice(more).is_same_lock(&plain), same, "{more}");
    }
}

#[test]
fn times_and_dates_may_be_strings_or_native_toml_values() {
    let loaded = load_valid(
        "window = [{ start = \"23:59\", length = \"7d\" }, { start = 02:30, length = \"4h\" }, { start = 00:00:00, length = \"4h\" }]\n\
         [[freeze]]\nfrom = 2026-12-20\nto = \"2027-01-03\"\nreason = \"year end\"\n",
    );
    let schedule = &loaded.settings.maintenance_schedule();
    let starts: Vec<_> = schedule.windows.iter().map(|window| window.start).collect();
    assert_eq!(starts, [time(23, 59, 0, 0), time(2, 30, 0, 0), time(0, 0, 0, 0)]);
    let freeze = &schedule.freezes[0];
    assert_eq!((freeze.from, freeze.to), (date(2026, 12, 20), date(2027, 1, 3)));
    assert_eq!(freeze.reason, "year end");
}

#[test]
fn zone_names_are_case_insensitive_and_shown_canonically() {
    let loaded = load_valid(
        "[[window]]\nstart = \"02:00\"\nlength = \"4h\"\ntime_zone = \"europe/berlin\"\n",
    );
    let zone = &loaded.settings.windows[0].zone;
    assert_eq!(zone.iana_name(), Some("Europe/Berlin"));
    let shown = loaded.keys.iter().find(|key| key.key == "window[0].time_zone").unwrap();
    assert_eq!(shown.value, "Europe/Berlin");
}

#[test]
fn time_zone_defaults_to_the_system_zone_and_reports_its_source() {
    let window = "[[window]]\nstart = \"02:00\"\nlength = \"4h\"\n";
    let detected_zone = |machine: &TestRoot| {
        let loaded = machine.load().unwrap();
        let key = loaded.keys.iter().find(|key| key.key == "window[0].time_zone").unwrap();
        let offset = loaded.settings.windows[0].zone.to_offset(jiff::Timestamp::UNIX_EPOCH);
        (key.value.as_str().unwrap().to_owned(), offset.seconds() / 3600, key.origin.to_string())
    };
    let expect = |name: &str, hours, origin: &str| (name.to_owned(), hours, origin.to_owned());
    let system = "system zone (/etc/localtime)";

    let machine = TestRoot::new(&[(ETC_CONFIG, window)]);
    assert_eq!(detected_zone(&machine), expect("UTC", 0, "UTC (there is no /etc/localtime)"));

    machine.symlink("etc/localtime", "/usr/share/zoneinfo/Asia/Tokyo");
    assert_eq!(detected_zone(&machine), expect("Asia/Tokyo", 9, system));

    let machine = TestRoot::new(&[(ETC_CONFIG, window)]);
    machine.symlink("etc/localtime", "../usr/share/zoneinfo/Asia/Tokyo");
    assert_eq!(detected_zone(&machine), expect("Asia/Tokyo", 9, system));

    let machine = TestRoot::new(&[(ETC_CONFIG, window)]);
    machine.write("etc/localtime", std::fs::read("/usr/share/zoneinfo/Asia/Tokyo").unwrap());
    assert_eq!(detected_zone(&machine), expect("localtime", 9, system));

    machine.write("etc/localtime", "nonsense");
    let (name, hours, origin) = detected_zone(&machine);
    assert_eq!((name.as_str(), hours), ("UTC", 0));
    assert!(origin.starts_with("UTC (/etc/localtime cannot be used: "), "{origin}");

    let system = config::system_time_zone(&machine.path("nowhere"));
    assert_eq!(system.origin, "UTC (there is no /etc/localtime)");
}

#[test]
fn origins_name_file_and_line_of_each_key() {
    let machine =
        TestRoot::new(&[(ETC_CONFIG, "# one\nstrategy = \"off\"\n\n[check]\nfirst = \"1m\"\n")]);
    let loaded = machine.load().unwrap();
    assert_eq!(machine.origin(&loaded, "strategy"), "/etc/lockkeeper/lockkeeper.toml:2");
    assert_eq!(machine.origin(&loaded, "check.first"), "/etc/lockkeeper/lockkeeper.toml:5");
    assert_eq!(loaded.origin_of_key("check.interval"), Some(&ValueOrigin::BuiltIn));
    assert_eq!(loaded.origin_of_key("check.nothing"), None);
}

#[test]
fn durations_are_parsed_and_formatted_consistently() {
    let rows = [
        ("45m", 45 * 60_000, "45m"),
        ("1h30m", 90 * 60_000, "1h 30m"),
        (" 1h  30m ", 90 * 60_000, "1h 30m"),
        ("90 m", 90 * 60_000, "1h 30m"),
        ("2d", 2 * 86_400_000, "2d"),
        ("0s", 0, "0s"),
        ("1500ms", 1500, "1s 500ms"),
        ("1d 2h 3m 4s 5ms", 93_784_005, "1d 2h 3m 4s 5ms"),
        ("60s", 60_000, "1m"),
    ];
    for (text, millis, shown) in rows {
        let parsed = duration::parse_duration(text).unwrap();
        assert_eq!(parsed, Duration::from_millis(millis), "{text}");
        assert_eq!(text::format_duration(parsed, DurationPrecision::Exact), shown);
    }
    assert_eq!(
        text::format_duration(Duration::from_secs(93_784), DurationPrecision::TwoUnits),
        "1d 2h"
    );
    for bad in [
        "",
        " ",
        "m",
        "5",
        "5 5m",
        "5m5m",
        "1.5h",
        "5M",
        "5m ago",
        "-1m",
        "+1m",
        "1h,30m",
        "٣m",
        "99999999999999999999d",
        "18446744073709551615d",
    ] {
        assert!(duration::parse_duration(bad).is_err(), "{bad:?}");
    }
}

proptest! {
    #[test]
    fn formatted_durations_round_trip(millis in any::<u64>()) {
        let duration = Duration::from_millis(millis);
        prop_assert_eq!(duration::parse_duration(&text::format_duration(duration, DurationPrecision::Exact)), Ok(duration));
    }

    #[test]
    fn no_text_makes_the_duration_parser_panic(text in "[0-9dhms -é]{0,24}|\\PC{0,12}") {
        if let Ok(duration) = duration::parse_duration(&text) {
            prop_assert_eq!(duration::parse_duration(&text::format_duration(duration, DurationPrecision::Exact)), Ok(duration));
        }
    }
}

#[test]
fn probes_are_parsed_with_their_target_and_defaults() {
    let probes = load_valid(
        "[[probe]]\nname = \"shop\"\nhttp = \"https://[::1]:8443/healthz?full=1\"\nstatus = \
         \"200-399\"\nca_file = \"/etc/ssl/shop.pem\"\ntimeout = \"1s\"\n[[probe]]\nname = \
         \"plain\"\nhttp = \"http://127.0.0.1:8080/\"\n[[probe]]\nname = \"exact\"\nhttp = \
         \"http://127.0.0.1\"\nstatus = 401\n[[probe]]\nname = \"db-1\"\ntcp = \
         \"db.example.com:5432\"\n[[probe]]\nname = \"queue\"\ncommand = \
         [\"/usr/local/bin/check\", \"--fast\", \"\"]\n",
    )
    .settings
    .probes;
    let http = |url: &str, status, ca_file: Option<&str>| ProbeTarget::Http {
        url: url.to_owned(),
        status,
        ca_file: ca_file.map(Into::into),
    };
    let argv = ["/usr/local/bin/check", "--fast", ""].map(str::to_owned).to_vec();
    let expected = [
        (
            "shop",
            http("https://[::1]:8443/healthz?full=1", 200..=399, Some("/etc/ssl/shop.pem")),
            1,
        ),
        ("plain", http("http://127.0.0.1:8080/", 200..=299, None), 5),
        ("exact", http("http://127.0.0.1", 401..=401, None), 5),
        ("db-1", ProbeTarget::Tcp("db.example.com:5432".to_owned()), 5),
        ("queue", ProbeTarget::Command(argv), 5),
    ];
    let expected = expected.map(|(name, target, timeout)| HealthProbe {
        name: name.to_owned(),
        target,
        timeout: Duration::from_secs(timeout),
    });
    assert_eq!(probes, expected);
}

#[test]
fn deny_entries_that_look_like_regexes_also_match_as_globs() {
    let machine = TestRoot::new(&[(
        ETC_CONFIG,
        "[packages]\ndeny = [\"lab-.*\", \"python3.*\", \"nginx\"]\n",
    )]);
    let deny = machine.load().unwrap().settings.packages.deny;
    assert_eq!(deny, ["lab-.*", "python3.*", "nginx", "lab-*", "python3"]);
}
