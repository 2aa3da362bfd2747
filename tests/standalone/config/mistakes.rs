//! Tests that each configuration error is reported with its location, the problem, and a hint.

use lockkeeper_config::ConfigErrorKind;
use proptest::prelude::*;

use super::{ETC_CONFIG, TestRoot, error_messages, load_errors, load_text};

/// Asserts for each `(configuration, message)` pair that loading gives exactly that one error.
fn assert_errors(rows: &[(&str, &str)]) {
    for (text, expected) in rows {
        assert_eq!(error_messages(text), [*expected], "for {text:?}");
    }
}

#[test]
fn unknown_keys_are_rejected_with_a_suggestion() {
    assert_errors(&[
        (
            "[check]\nintervall = \"5m\"",
            "2:1: check.intervall: unknown key; did you mean \"check.interval\"?",
        ),
        (
            "[schedule]\nmin-remaining = \"5m\"",
            "2:1: schedule.min-remaining: unknown key; did you mean \"schedule.min_remaining\"?",
        ),
        ("\n  strategie = \"off\"", "2:3: strategie: unknown key; did you mean \"strategy\"?"),
        ("[locks]\ngroup = \"a\"", "1:2: locks: unknown key; did you mean \"lock\"?"),
        ("[[windows]]\nstart = \"02:00\"", "1:3: windows: unknown key; did you mean \"window\"?"),
        (
            "interval = \"5m\"",
            "1:1: interval: unknown key; did you mean \"check.interval\" or \"fleet_lock.interval\"?",
        ),
        (
            "timeout = \"5m\"",
            "1:1: timeout: unknown key; did you mean \"etcd.timeout\", \"fleet_lock.timeout\", \"hooks.timeout\", \"reboot.timeout\", \"verify.timeout\" or \"probe.timeout\"?",
        ),
        (
            "[lock]\nstrategy = \"off\"",
            "2:1: lock.strategy: unknown key; \"strategy\" belongs at the top of the file, before the first [section]",
        ),
        ("[farm]\nname = \"x\"", "1:2: farm: unknown key; rebootctl config show lists all keys"),
        (
            "check.\"first\\n\" = \"x\"",
            "1:7: check.first\u{fffd}: unknown key; did you mean \"check.first\"?",
        ),
        (
            "[[window]]\nstart = \"02:00\"\nlength = \"1h\"\ntimezone = \"UTC\"",
            "4:1: window[0].timezone: unknown key; did you mean \"time_zone\"?",
        ),
        (
            "[[window]]\nstart = \"02:00\"\nlength = \"1h\"\nuntil = \"03:00\"",
            "4:1: window[0].until: unknown key; expected one of \"days\", \"start\", \"length\", \"end\", \"months\" or \"time_zone\"",
        ),
        (
            "[[freeze]]\nfrom = \"2026-01-01\"\nto = \"2026-01-02\"\nreasons = \"x\"",
            "4:1: freeze[0].reasons: unknown key; did you mean \"reason\"?",
        ),
    ]);
}

#[test]
fn unknown_strategy_is_rejected_with_the_list_of_valid_ones() {
    let known = "This version knows \"off\", \"reboot\", \"etcd-lock\" or \"fleet-lock\"";
    assert_errors(&[
        (
            "strategy = \"rebot\"",
            &format!(
                "1:12: strategy: unknown strategy \"rebot\"; did you mean \"reboot\"? {known}"
            ),
        ),
        (
            "strategy = \"etcdlock\"",
            &format!(
                "1:12: strategy: unknown strategy \"etcdlock\"; did you mean \"etcd-lock\"? {known}"
            ),
        ),
        (
            "strategy = \"airlock\"",
            &format!(
                "1:12: strategy: unknown strategy \"airlock\"; {}",
                known.replace("This", "this")
            ),
        ),
    ]);
}

#[test]
fn wrong_types_are_refused() {
    assert_errors(&[
        ("strategy = true", "1:12: strategy: needs a string, found a boolean"),
        ("strategy = [\"off\"]", "1:12: strategy: needs a string, found an array"),
        (
            "check = \"45m\"",
            "1:9: check: needs a section, found a string; write [check] on a line of its own, and its keys below",
        ),
        ("[strategy]", "1:1: strategy: needs a string, found a table"),
        (
            "[workloads]\nignore = \"a,b\"",
            "2:10: workloads.ignore: needs a list of strings, found a string; write [\"…\", \"…\"]",
        ),
        (
            "[workloads]\nignore = [\"a\", 1]",
            "2:16: workloads.ignore: needs a string, found an integer",
        ),
        (
            "[window]\nstart = \"02:00\"\nlength = \"1h\"",
            "1:1: window: needs a list of tables, found a table; write [[window]], with double brackets, above each entry",
        ),
        ("window = [\"02:00\"]", "1:11: window[0]: needs a table, found a string"),
        ("[drain]\nwait = 5.0", "2:8: drain.wait: needs a string, found a float"),
    ]);
}

#[test]
fn invalid_durations_are_rejected() {
    assert_errors(&[
        (
            "[check]\ninterval = 45",
            "2:12: check.interval: needs a duration with a unit, found an integer; write \"45s\", \"45m\", \"45h\" or \"45d\"",
        ),
        (
            "[check]\ninterval = \"45\"",
            "2:12: check.interval: duration \"45\" has no unit after 45; write \"45s\", \"45m\", \"45h\" or \"45d\"",
        ),
        (
            "[check]\ninterval = \"45M\"",
            "2:12: check.interval: duration \"45M\" has an unknown unit \"M\"; did you mean \"m\"? Units are d, h, m, s and ms",
        ),
        (
            "[check]\ninterval = \"45x\"",
            "2:12: check.interval: duration \"45x\" has an unknown unit \"x\"; units are d, h, m, s and ms",
        ),
        (
            "[check]\ninterval = \"5s\"",
            "2:12: check.interval: \"5s\" is too short; at least \"10s\"",
        ),
        (
            "[packages]\nkeep_rollback = \"91d\"",
            "2:17: packages.keep_rollback: \"91d\" is too long; at most \"90d\"",
        ),
        ("[check]\ninterval = \"8d\"", "2:12: check.interval: \"8d\" is too long; at most \"7d\""),
        (
            "[check]\ninterval = \"30m 1h\"",
            "2:12: check.interval: duration \"30m 1h\" has \"h\" out of order; larger units come first and each only once, as in \"1h 30m\"",
        ),
        (
            "[check]\ninterval = \"-5m\"",
            "2:12: check.interval: duration \"-5m\" has \"-\" where a number should be; write a duration such as \"45m\" or \"1h 30m\"",
        ),
        (
            "[etcd]\ntimeout = \"1ms\"",
            "2:11: etcd.timeout: \"1ms\" is too short; at least \"100ms\"",
        ),
    ]);
}

#[test]
fn malformed_and_out_of_range_rates_are_rejected() {
    let limit = |value: &str| format!("[download]\nlimit = \"{value}\"");
    let help = "write a rate such as \"500kB/s\", \"2MiB/s\" or \"10Mbit/s\"";
    for (value, problem) in [
        ("2MiB", "is not a valid rate"),
        ("fast", "is not a valid rate"),
        ("1kB/s", "is below the minimum of \"64KiB/s\""),
        ("99999999999999GB/s", "is too large"),
    ] {
        let expected = format!("2:9: download.limit: \"{value}\" {problem}; {help}");
        assert_eq!(error_messages(&limit(value)), [expected]);
    }
}

#[test]
fn invalid_windows_are_rejected() {
    let start = |value: &str| format!("[[window]]\nlength = \"4h\"\nstart = {value}");
    let clock = "is not a clock time; write hours and minutes from \"00:00\" to \"23:59\"";
    for bad in [
        "2",
        "02:0",
        "02:00:30",
        "02:00xyz",
        "02-00",
        "25:00",
        "12:60",
        "4:5",
        "noon",
        "0２:00",
        "13pm",
        "0am",
        "2:00:00:00",
        "am",
        "",
    ] {
        let expected = format!("3:9: window[0].start: \"{bad}\" {clock}");
        assert_eq!(error_messages(&start(&format!("\"{bad}\""))), [expected]);
    }
    assert_errors(&[
        (
            &start("\"24:00\""),
            "3:9: window[0].start: \"24:00\" is not a clock time; write \"00:00\" and use the following day",
        ),
        (&start("02:00:30"), &format!("3:9: window[0].start: \"02:00:30\" {clock}")),
        (&start("2"), "3:9: window[0].start: needs a string, found an integer"),
        (
            &start("\"12am\""),
            "3:9: window[0].start: \"12am\" is not a clock time; 12am and 12pm are ambiguous: write \"00:00\" \
                for midnight or \"12:00\" for noon",
        ),
        (
            &(start("\"02:00\"") + "\nend = \"05:00\""),
            "4:7: window[0].end: conflicts with length; remove either end or length",
        ),
        (
            "[[window]]\nstart = \"02:00\"\nend = \"2am\"",
            "3:7: window[0].end: equals the start time; for a whole day, replace it with length = \"1d\"",
        ),
        ("[[window]]\nstart = \"02:00\"", "1:1: window[0].length: is missing; add length = \"4h\""),
        ("[[window]]\nlength = \"2h\"", "1:1: window[0].start: is missing; add start = \"02:00\""),
        (
            "[[window]]\nstart = \"02:00\"\nlength = \"0s\"",
            "3:10: window[0].length: \"0s\" is too short; at least \"1ms\"",
        ),
        (
            "[[window]]\nstart = \"02:00\"\nlength = \"8d\"",
            "3:10: window[0].length: \"8d\" is too long; at most \"7d\"",
        ),
        (
            "[[window]]\nstart = \"02:00\"\nlength = \"15m\"",
            "3:10: window[0].length: window[0].length (15m, /etc/lockkeeper/lockkeeper.toml:3) is not longer than schedule.min_remaining (15m, built-in); change one of the two",
        ),
    ]);
}

#[test]
fn invalid_days_are_rejected() {
    let days =
        |value: &str| format!("[[window]]\nstart = \"02:00\"\nlength = \"4h\"\ndays = {value}");
    assert_errors(&[
        (
            &days("[\"mon-fry\"]"),
            "4:9: window[0].days: \"fry\" is not a day of the week; did you mean \"fri\"?",
        ),
        (
            &days("\"sat,sum\""),
            "4:8: window[0].days: \"sum\" is not a day of the week; did you mean \"sun\"?",
        ),
        (
            &days("[\"holidays\"]"),
            "4:9: window[0].days: \"holidays\" is not a day of the week; write days such as \"mon-fri\", \"sat,sun\", \"2nd tue\" or \"daily\"",
        ),
        (
            &days("[\"\"]"),
            "4:9: window[0].days: \"\" is not a day of the week; write days such as \"mon-fri\", \"sat,sun\", \"2nd tue\" or \"daily\"",
        ),
        (
            &days("\"t\""),
            "4:8: window[0].days: \"t\" is not a day of the week; write days such as \"mon-fri\", \"sat,sun\", \"2nd tue\" or \"daily\"",
        ),
        (&days("[]"), "4:8: window[0].days: is empty; remove the key to select every day"),
        (&days("[1]"), "4:9: window[0].days: needs a string, found an integer"),
        (
            &days("[\"daly\"]"),
            "4:9: window[0].days: \"daly\" is not a day of the week; did you mean \"daily\"?",
        ),
    ]);
    assert_eq!(
        error_messages(&days("[\"mon-\", \"-fri\", \"mon-tue-wed\"]")).len(),
        3,
        "all errors must be reported"
    );
}

#[test]
fn time_zones_must_exist() {
    let zone = |name: &str| {
        format!("[[window]]\nstart = \"02:00\"\nlength = \"4h\"\ntime_zone = \"{name}\"")
    };
    assert_errors(&[
        (
            &zone("Europe/Berlyn"),
            "4:13: window[0].time_zone: unknown time zone \"Europe/Berlyn\"; did you mean \"Europe/Berlin\"?",
        ),
        (
            &zone("Berlin"),
            "4:13: window[0].time_zone: unknown time zone \"Berlin\"; did you mean \"Europe/Berlin\"?",
        ),
        (
            &zone("localtime"),
            "4:13: window[0].time_zone: unknown time zone \"localtime\"; remove time_zone to use the machine's own zone",
        ),
    ]);
    for bad in [
        "",
        "../../../etc/passwd",
        "/etc/passwd",
        "Europe/Berlin ",
        "Etc/Unknown",
        "CET-1CEST,M3.5.0,M10.5.0/3",
        "+02:00",
        "Europe",
        "right/Europe/Berlin",
    ] {
        let found = load_errors(&zone(bad));
        assert_eq!(found.len(), 1, "{bad}");
        assert_eq!(found[0].problem, format!("unknown time zone {bad:?}"));
    }
}

#[test]
fn invalid_freezes_are_rejected() {
    let freeze = |from: &str, to: &str| format!("[[freeze]]\nfrom = {from}\nto = {to}");
    assert_errors(&[
        (
            &freeze("\"2027-01-03\"", "\"2026-12-20\""),
            "3:6: freeze[0].to: ends on 2026-12-20, before it begins on 2027-01-03; swap the dates, or write to = \"2027-01-03\" for one day",
        ),
        (
            &freeze("\"20.12.2026\"", "\"2026-12-20\""),
            "2:8: freeze[0].from: \"20.12.2026\" is not a date; write it as \"2026-12-31\"",
        ),
        (
            &freeze("\"2026-02-29\"", "\"2026-12-20\""),
            "2:8: freeze[0].from: \"2026-02-29\" is not a date; write it as \"2026-12-31\"",
        ),
        (
            &freeze("\"2026-12-20T00:00\"", "\"2026-12-20\""),
            "2:8: freeze[0].from: \"2026-12-20T00:00\" is not a date; write it as \"2026-12-31\"",
        ),
        (
            "[[freeze]]\nfrom = \"2026-12-20\"",
            "1:1: freeze[0].to: is missing; set both from and to; both dates are inclusive",
        ),
        (
            &freeze("2026-12-20T00:00:00", "\"2026-12-20\""),
            "2:8: freeze[0].from: needs a string, found a date or time",
        ),
    ]);
}

#[test]
fn malformed_names_and_addresses_are_rejected() {
    let endpoint = |value: &str| format!("[etcd]\nendpoints = [\"{value}\"]");
    let form = "write https://HOST:PORT or http://HOST:PORT, such as \"http://192.0.2.10:2379\"";
    for (bad, problem) in [
        ("192.0.2.1:2379", "does not begin with http:// or https://"),
        ("http://192.0.2.1", "has no port"),
        ("http://[2001:db8::1]", "has no port"),
        ("http://192.0.2.1:", "does not end in a port from 1 to 65535"),
        ("http://192.0.2.1:0", "does not end in a port from 1 to 65535"),
        ("http://192.0.2.1:+80", "does not end in a port from 1 to 65535"),
        ("http://192.0.2.1:65536", "does not end in a port from 1 to 65535"),
        ("http://192.0.2.1:2379/v3", "does not end in a port from 1 to 65535"),
        ("http://192.0.2.300:2379", "has an invalid host name or address"),
        ("http://:2379", "has an invalid host name or address"),
        ("http://a..b:2379", "has an invalid host name or address"),
        ("http://user@host:2379", "has an invalid host name or address"),
        ("http://2001:db8::1:2379", "has an invalid host name or address"),
    ] {
        let expected = format!("2:14: etcd.endpoints: \"{bad}\" {problem}; {form}");
        assert_eq!(error_messages(&endpoint(bad)), [expected]);
    }
    assert_errors(&[
        (
            &endpoint("https://etcd.example.com:2379"),
            "2:13: etcd.endpoints: https requires etcd.ca_file; set it to the certificate of the CA that \
                signed etcd's certificate",
        ),
        (
            "[etcd]\nendpoints = [\"http://a:1\", \"https://b:1\"]",
            "2:13: etcd.endpoints: mixes http and https; use https:// for all endpoints, so that no traffic is unencrypted",
        ),
        (
            "[etcd]\nca_file = \"/etc/ca.pem\"",
            "2:11: etcd.ca_file: has no effect because etcd.endpoints are http; use an https:// URL, or remove this key",
        ),
        (
            "[etcd]\nuser = \"web\"",
            "2:8: etcd.user: also requires etcd.password_file; set both or neither",
        ),
        (
            "[etcd]\nkey_file = \"/etc/web.key\"",
            "2:12: etcd.key_file: also requires etcd.cert_file; set both or neither",
        ),
        (
            "[etcd]\npassword_file = \"secret\"",
            "2:17: etcd.password_file: \"secret\" is not an absolute path; write a path that begins with \"/\", or \"\" for none",
        ),
        (
            "[etcd]\nuser = \"web:secret\"",
            "2:8: etcd.user: \"web:secret\" is not a valid etcd user name; write only the user name; the \
                password belongs in etcd.password_file",
        ),
        (
            "[etcd]\nendpoints = []",
            "2:13: etcd.endpoints: has no endpoint; list at least one, such as \"http://192.0.2.10:2379\"",
        ),
        (
            "[lock]\ngroup = \"web servers\"",
            "2:9: lock.group: \"web servers\" is not a valid group name; use only letters, digits, \".\" and \"-\"",
        ),
        (
            "[lock]\ngroup = \"\"",
            "2:9: lock.group: \"\" is not a valid group name; use only letters, digits, \".\" and \"-\"",
        ),
        (
            "[fleet]\nforget_after = \"never\"",
            "2:16: fleet.forget_after: duration \"never\" has \"never\" where a number should be; write a duration such as \"45m\" or \"1h 30m\"",
        ),
        (
            "[balancer]\naddress = \"web-1:8080\"",
            "2:11: balancer.address: \"web-1:8080\" is not a valid address; write an IP address or a host name, without a port",
        ),
        (
            "[hooks]\nadvisory = [\"10-pool\"]",
            "2:13: hooks.advisory: \"10-pool\" does not name a hook; write POINT/NAME, such as \"pre-apply/10-pool\"",
        ),
        (
            "[hooks]\nadvisory = [\"pre-boot/10-pool\"]",
            "2:13: hooks.advisory: unknown hook point \"pre-boot\" in \"pre-boot/10-pool\"; expected one of \"pre-lock\", \"pre-apply\", \"pre-reboot\", \"post-boot\", \"pre-containers\", \"in-service\", \"on-failure\" or \"*\"",
        ),
        (
            "[hooks]\nadvisory = [\"pre-lock/\"]",
            "2:13: hooks.advisory: \"pre-lock/\" does not name a hook; write the hook's file name after the \"/\"; \"*\" is a wildcard",
        ),
        (
            "[hooks]\ntimeouts = [\"pre-apply/10-pool\"]",
            "2:13: hooks.timeouts: \"pre-apply/10-pool\" is not a valid hook timeout; write \"pre-apply/10-pool=20m\"; at least \"1s\", at most \"1d\"",
        ),
        (
            "[hooks]\ntimeouts = [\"pre-apply/10-pool=2d\"]",
            "2:13: hooks.timeouts: \"pre-apply/10-pool=2d\" is not a valid hook timeout; write \"pre-apply/10-pool=20m\"; at least \"1s\", at most \"1d\"",
        ),
        (
            "[workloads]\nignore = [\"a b\"]",
            "2:11: workloads.ignore: \"a b\" is not a valid name; write the name of a unit or container, such as \"backup*.service\"",
        ),
        (
            "[workloads]\nusers = [\"al ice\"]",
            "2:10: workloads.users: \"al ice\" is not a valid user name; write a user's name, such as \"alice\"",
        ),
        (
            "[containers]\npull = [\"a b\"]",
            "2:9: containers.pull: \"a b\" is not a valid image name; write an image reference, such as \"registry.example.com/shop/*\"",
        ),
        (
            "[slots]\ncarry = [\"/usr/lib\"]",
            "2:10: slots.carry: \"/usr/lib\" cannot be copied into an image slot; write a path below /etc, such as \"/etc/ssh/ssh_host_*\"",
        ),
        (
            "[slots]\nshare = [\"/usr\"]",
            "2:10: slots.share: \"/usr\" cannot be shared with an image slot; write a data directory, such as \"/srv\"",
        ),
        (
            "[slots]\nshare = [\"/srv\"]",
            "2:9: slots.share: lacks \"/var\"; every image slot requires it, so add it to the list",
        ),
        (
            "[workloads]\nusers = [\"root\"]",
            "2:10: workloads.users: root must not be listed, because its containers are always managed; write a user's name, such as \"alice\"",
        ),
        (
            "[services]\nnever = [\"db\"]",
            "2:10: services.never: \"db\" is not a full unit name; add the unit type, as in \"db.service\"",
        ),
        (
            "[services]\nrestart = \"atuo\"",
            "2:11: services.restart: unknown restart mode \"atuo\"; did you mean \"auto\"? This version knows \"auto\", \"list\" or \"off\"",
        ),
    ]);
    for bad in ["", "/", "a/b", "/a/", "//a", "/a b", "/ä"] {
        let found = load_errors(&format!("[etcd]\nprefix = \"{bad}\""));
        assert_eq!(found[0].problem, format!("{bad:?} is not a valid prefix"));
    }
    assert_eq!(
        error_messages("[etcd]\nendpoints = [\"a\", \"http://b:1\", \"c\"]").len(),
        2,
        "all errors must be reported"
    );
}

#[test]
fn conflict_is_reported_in_the_file_of_higher_precedence() {
    let shipped = "[check]\nspread = \"5m\"\n";
    let machine = TestRoot::new(&[
        ("usr/lib/lockkeeper/lockkeeper.toml", shipped),
        (ETC_CONFIG, "[check]\ninterval = \"10s\"\n"),
    ]);
    let message = machine.strip_root(&machine.load().unwrap_err().to_string());
    assert_eq!(
        message,
        "/etc/lockkeeper/lockkeeper.toml:2:12: check.interval: check.spread (5m, \
         /usr/lib/lockkeeper/lockkeeper.toml:2) is longer than check.interval (10s, \
         /etc/lockkeeper/lockkeeper.toml:2); change one of the two"
    );
    assert_errors(&[(
        "[verify]\ntimeout = \"30s\"",
        "2:11: verify.timeout: verify.timeout (30s, /etc/lockkeeper/lockkeeper.toml:2) is not longer \
         than verify.settle (30s, built-in); change one of the two",
    )]);
}

#[test]
fn syntax_errors_are_reported_together_with_other_errors() {
    let broken = "strategy = off\n[check]\nfirst = \"1x\"\ninterval \"5m\"\n";
    let found = load_errors(broken);
    let lines: Vec<_> =
        found.iter().map(|error| (error.location.as_ref().unwrap().line, error.kind)).collect();
    assert_eq!(
        lines,
        [
            (1, ConfigErrorKind::Syntax),
            (3, ConfigErrorKind::BadValue),
            (4, ConfigErrorKind::Syntax)
        ],
        "{found:#?}"
    );
    let twice = error_messages("[lock]\ngroup = \"a\"\ngroup = \"b\"");
    assert_eq!(twice, ["3:1: duplicate key"]);
    // A syntax error must not cause follow-up errors.
    let found = load_errors("[[window]]\nstart = 02:0\nlength = \"4h\"");
    assert!(found.iter().all(|error| error.kind == ConfigErrorKind::Syntax), "{found:#?}");
}

#[test]
fn locations_count_characters_and_handle_crlf() {
    assert_eq!(load_errors("\"ä\" = 1")[0].location.as_ref().unwrap().column, 1);
    let crlf = load_errors("[lock]\r\n  group = \"ö ö\"\r\n");
    let place = crlf[0].location.as_ref().unwrap();
    assert_eq!((place.line, place.column), (2, 11));
    let after = load_errors("[workloads]\nignore = [\"ööö\", \"x y\"]");
    assert_eq!(after[0].location.as_ref().unwrap().column, 18);
}

const VALID_CONFIG: &str = "strategy = \"off\"\n[check]\nfirst = \"7m\"\n[etcd]\nendpoints = [\"http://192.0.2.1:1\"]\n[[window]]\ndays = [\"mon-fri\"]\nstart = \"02:00\"\nlength = \"4h\"\ntime_zone = \"UTC\"\n[[freeze]]\nfrom = \"2026-12-20\"\nto = \"2027-01-03\"\n";

proptest! {
    #[test]
    fn any_text_is_read_without_panic(text in "\\PC{0,80}") {
        let _read = load_text(&text);
    }

    #[test]
    fn damaged_file_never_panics_and_errors_point_inside_it(
        cut in 0..VALID_CONFIG.len(),
        length in 0..20_usize,
        inserted in "[\\[\\]{}\"'=.,#\n a-z0-9:-]{0,6}",
    ) {
        let end = (cut + length).min(VALID_CONFIG.len());
        let text = format!("{}{inserted}{}", &VALID_CONFIG[..cut], &VALID_CONFIG[end..]);
        if let Err(errors) = load_text(&text) {
            prop_assert!(!errors.0.is_empty());
            for error in errors.0 {
                let place = error.location.unwrap();
                let line = text.split('\n').nth(place.line - 1).unwrap();
                prop_assert!(place.column <= line.chars().count() + 1);
                prop_assert!(!error.problem.contains('\n'));
            }
        }
    }
}

#[test]
fn invalid_origins_and_package_names_are_rejected() {
    for (line, expected) in [
        (
            "origins = \"securty\"",
            "unknown origins keyword \"securty\"; did you mean \"security\"? This version knows \"distribution\", \"security\" or \"all\"",
        ),
        (
            "origins = [\"o=Debian\", \"Docker\"]",
            "\"Docker\" is not a valid origin pattern: \"Docker\" has no \"=\"; write a pattern such as \
                \"o=Debian,n=${codename}-security\"",
        ),
        (
            "deny = [\"Linux image\"]",
            "\"Linux image\" is not a valid package name; write the name of a package, such as \"linux-image-*\"",
        ),
    ] {
        let found = error_messages(&format!("[packages]\n{line}")).join("\n");
        let key = line.split(' ').next().unwrap();
        assert!(found.contains(&format!("packages.{key}: {expected}")), "{found}");
    }
}

#[test]
fn a_canary_needs_a_fleet_and_another_group_to_follow() {
    let joined_errors = |text: &str| error_messages(text).join("\n");
    for key in ["follow = \"canary\"", "publish = true"] {
        let found = joined_errors(&format!("[canary]\n{key}"));
        let name = key.split(' ').next().unwrap();
        assert!(found.starts_with("2:"), "{found}");
        assert!(found.contains(&format!("canary.{name}: needs another strategy")), "{found}");
    }
    let own = "strategy = \"etcd-lock\"\nlock.group = [\"a\", \"b\"]\ncanary.follow = \"b\"";
    assert!(
        joined_errors(own).contains("canary.follow: is a group this machine is in"),
        "{}",
        joined_errors(own)
    );
    let hub = own.replace("etcd-lock", "fleet-lock") + "\nfleet_lock.url = \"http://hub:3333\"";
    assert!(!joined_errors(&hub).contains("needs another strategy"));
    assert!(joined_errors("[canary]\npublish = 1").contains("true or false"));
}

#[test]
fn fleet_lock_requires_a_valid_url_and_a_single_group() {
    let joined_errors = |text: &str| error_messages(text).join("\n");
    let server = "[fleet_lock]\nurl = \"https://lock.example.com/fleet\"";
    assert_eq!(
        joined_errors("strategy = \"fleet-lock\""),
        "1:12: strategy: \"fleet-lock\" needs fleet_lock.url; add [fleet_lock] and url = \"https://lock.example.com\""
    );
    assert_eq!(
        joined_errors(&format!(
            "strategy = \"fleet-lock\"\n[lock]\ngroup = [\"a\", \"b\"]\n{server}"
        )),
        "3:9: lock.group: names several groups; FleetLock cannot take several slots at once: name one group"
    );
    assert_eq!(
        joined_errors(&format!("{server}\ncert_file = \"/c\"")),
        "3:13: fleet_lock.cert_file: also requires fleet_lock.key_file; set both or neither"
    );
    assert_eq!(
        joined_errors("[fleet_lock]\nurl = \"http://192.0.2.1\"\nca_file = \"/ca\""),
        "3:11: fleet_lock.ca_file: has no effect because fleet_lock.url is not https; use an https:// URL, or remove this key"
    );
    for (bad, problem) in [
        ("lock.example.com", "is not an HTTP or HTTPS URL"),
        ("https://", "is not an HTTP or HTTPS URL"),
        ("ftp://lock.example.com", "is not an HTTP or HTTPS URL"),
        (
            "https://a@lock.example.com",
            "must not contain credentials, a query, a fragment or whitespace",
        ),
        (
            "https://lock.example.com?a=b",
            "must not contain credentials, a query, a fragment or whitespace",
        ),
        ("https://lock.example.com/v1/pre-reboot", "is not the base URL"),
        ("https://lock.example.com/v1/", "is not the base URL"),
    ] {
        let found = joined_errors(&format!("[fleet_lock]\nurl = \"{bad}\""));
        let expected = format!("2:7: fleet_lock.url: \"{bad}\" {problem}; ");
        assert!(found.starts_with(&expected), "{found}");
    }
    let proxy = joined_errors("[notify]\nproxy = \"http://svc:hunter2@proxy:3128\"");
    assert!(proxy.contains("\"http://svc:***@proxy:3128\" must not"), "{proxy}");
    let token = joined_errors("[fleet_lock]\ntoken_file = \"token\"");
    assert!(token.contains("\"token\" is not an absolute path"), "{token}");
}

#[test]
fn invalid_probes_are_rejected() {
    let probe = |rest: &str| format!("[[probe]]\nname = \"a\"\n{rest}");
    let target_error = "1:1: probe[0]: needs exactly one target; set one of http, tcp and command";
    assert_errors(&[
        (&probe(""), target_error),
        (&probe("tcp = \"a:1\"\nhttp = \"http://a\""), target_error),
        ("[[probe]]\ntcp = \"a:1\"", "1:1: probe[0].name: is missing; add name = \"shop\""),
        (
            "[[probe]]\nname = \"a b\"\ntcp = \"a:1\"",
            "2:8: probe[0].name: \"a b\" is not a valid probe name; use at most 64 letters, digits, \
             \".\", \"_\" and \"-\"",
        ),
        (&probe("htp = \"http://a\""), "3:1: probe[0].htp: unknown key; did you mean \"http\"?"),
        (
            &probe("http = \"ftp://a/\""),
            "3:8: probe[0].http: \"ftp://a/\" is not an HTTP or HTTPS URL; write a URL such as \
             \"http://127.0.0.1:8080/healthz\"",
        ),
        (
            &probe("tcp = \"192.0.2.1\""),
            "3:7: probe[0].tcp: \"192.0.2.1\" is not an address; write HOST:PORT, such as \
             \"127.0.0.1:5432\" or \"[::1]:5432\"",
        ),
        (
            &probe("command = [\"check\"]"),
            "3:11: probe[0].command: must begin with the absolute path of a program; write a list such as \
                [\"/usr/local/bin/check-db\", \"--fast\"]",
        ),
        (
            &probe("http = \"http://a\"\nstatus = \"399-200\""),
            "4:10: probe[0].status: \"399-200\" is not an HTTP status or range; write a status such as 204, or \
             a range such as \"200-399\"",
        ),
        (
            &probe("http = \"http://a\"\nstatus = 99"),
            "4:10: probe[0].status: 99 is out of range; use a number from 100 to 599",
        ),
        (
            &probe("tcp = \"a:1\"\nstatus = 200"),
            "1:1: probe[0].status: has no effect without http; remove this key",
        ),
        (
            &probe("http = \"http://a\"\nca_file = \"/a\""),
            "1:1: probe[0].ca_file: has no effect without https; use an https:// URL, or remove this key",
        ),
        (
            &probe("tcp = \"a:1\"\ntimeout = \"3m\""),
            "4:11: probe[0].timeout: \"3m\" is too long; at most \"2m\"",
        ),
        (
            &format!("{}{}", probe("tcp = \"a:1\"\n"), probe("tcp = \"a:2\"\n")),
            "5:8: probe[1].name: duplicate probe name \"a\"; give each probe a unique name",
        ),
    ]);
}

#[test]
fn incomplete_or_invalid_channels_are_rejected() {
    let joined_errors = |text: &str| error_messages(&format!("[channel]\n{text}")).join("\n");
    let urls_only = "urls = [\"http://www.example.com/c\"]";
    for (text, expected) in [
        ("name = \"stable\"", "channel.name: needs channel.urls"),
        (urls_only, "channel.urls: needs channel.name"),
        ("name = \"a/b\"", "\"a/b\" is not a valid channel name"),
        ("urls = [\"ftp://www.example.com\"]", "is not an HTTP or HTTPS URL"),
        ("urls = [\"\"]", "contains an empty URL"),
        ("within = \"newest\"", "\"newest\" is not a valid version range"),
        ("root = \"\"\nname = \"stable\"", "channel.root: is required"),
        ("omaha_url = \"http://u.example.com/\"", "channel.omaha_url: needs channel.omaha_app"),
        ("omaha_app = \"{1}\"", "channel.omaha_app: needs channel.omaha_url"),
        ("omaha_app = \"a b\"", "\"a b\" is not a valid application id"),
        (
            "graph_url = \"http://u.example.com/g\"\nomaha_url = \"http://u.example.com/\"\nomaha_app = \"1\"",
            "channel.omaha_url: conflicts with channel.graph_url",
        ),
        (
            "ca_file = \"/etc/ca.pem\"",
            "channel.ca_file: has no effect because channel.urls are not https",
        ),
    ] {
        let found = joined_errors(text);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn mistakes_in_webhooks_and_reporting_are_named() {
    let pager = "[[notify.webhooks]]\nname = \"pager\"\nurl_file = \"/etc/url\"\n";
    for (text, expected) in [
        (format!("{pager}{pager}"), "two entries with the same name"),
        (format!("{pager}min_severity = \"urgent\""), "unknown severity \"urgent\""),
        (format!("{pager}url = \"https://example.com\""), "unknown key"),
        (pager.replace("/etc/url", ""), "is empty"),
        (pager.replace("pager", "a b"), "is not a valid name"),
        ("[[notify.webhooks]]\nname = \"pager\"".to_owned(), "url_file"),
        ("fleet.report_to = \"hub\"".to_owned(), "needs fleet_lock.url"),
        ("notify.proxy = \"proxy:3128\"".to_owned(), "http://proxy.example.com:3128"),
    ] {
        let errors = error_messages(&text);
        assert!(errors.len() == 1 && errors[0].contains(expected), "{text}: {errors:?}");
    }
}

#[test]
fn programs_and_firewalls_can_be_exempted() {
    let text = r#"verify.ignore = ["program anna *", "firewall ip filter"]"#;
    assert_eq!(super::load_text(text).unwrap().settings.verify.ignore.len(), 2);
}
