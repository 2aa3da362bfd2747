//! Tests the output and exit codes of `rebootctl config` and `rebootctl windows`.

use clap::Args;
use jiff::Timestamp;
use lockkeeper_rebootctl::{
    config::{self as config_command, ConfigArgs},
    windows::{self, MaintenanceWindowsArgs, MaintenanceWindowsContext},
};
use serde_json::{Value, json};

use super::{ETC_CONFIG, TestRoot};

const NIGHT_WINDOW_CONFIG: &str = "[schedule]\nmin_remaining = \"15m\"\n[[window]]\nstart = \"02:00\"\nlength = \"4h\"\ntime_zone = \"Europe/Berlin\"\n";

fn parse_args<T: Args>(line: &str) -> Result<T, clap::Error> {
    let command = T::augment_args(clap::Command::new("rebootctl").no_binary_name(true));
    T::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
}

struct CliOutput {
    code: u8,
    stdout: String,
    stderr: String,
}

impl CliOutput {
    fn json(&self) -> Value {
        assert_eq!((self.code, self.stderr.as_str()), (0, ""));
        serde_json::from_str(&self.stdout).unwrap()
    }
}

fn run_config(machine: &TestRoot, line: &str) -> CliOutput {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let args: ConfigArgs = parse_args(line).unwrap();
    let code =
        config_command::run_config_command(&args, machine.0.path(), &mut out, &mut err).unwrap();
    collect_output(machine, code, &out, &err)
}

fn run_windows(machine: &TestRoot, line: &str, spread_fraction: f64) -> CliOutput {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let args: MaintenanceWindowsArgs = parse_args(line).unwrap();
    let now: Timestamp = "2026-11-20T12:00:00Z".parse().unwrap();
    let here =
        MaintenanceWindowsContext { root: machine.0.path(), now, spread_position: spread_fraction };
    let code = windows::show_maintenance_windows(&args, here, &mut out, &mut err).unwrap();
    collect_output(machine, code, &out, &err)
}

fn collect_output(machine: &TestRoot, code: u8, out: &[u8], err: &[u8]) -> CliOutput {
    let text = |bytes: &[u8]| machine.strip_root(std::str::from_utf8(bytes).unwrap());
    CliOutput { code, stdout: text(out), stderr: text(err) }
}

#[test]
fn check_accepts_and_summarizes_a_valid_configuration() {
    let machine = TestRoot::new(&[(ETC_CONFIG, NIGHT_WINDOW_CONFIG)]);
    let output = run_config(&machine, "check");
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
    assert_eq!(
        output.stdout,
        "/etc/lockkeeper/lockkeeper.toml: read\ngood: strategy off, group default, 1 window, 0 freezes\n"
    );
    let bare = run_config(&TestRoot::new(&[]), "check");
    assert_eq!(
        bare.stdout,
        "no configuration file: using the built-in defaults\ngood: strategy off, group default, 0 windows, 0 freezes\n"
    );
}

#[test]
fn check_names_a_conf_file_that_is_not_read() {
    let machine = TestRoot::new(&[
        ("etc/lockkeeper/conf.d/50-own.conf", NIGHT_WINDOW_CONFIG),
        ("etc/lockkeeper/conf.d/50-own.toml.bak", NIGHT_WINDOW_CONFIG),
    ]);
    let output = run_config(&machine, "check");
    let ignored: Vec<_> = output.stdout.lines().filter(|line| line.contains("50-own")).collect();
    assert_eq!(ignored, ["/etc/lockkeeper/conf.d/50-own.conf: ignored; name it *.toml"]);
    assert_eq!(output.code, 0);
}

#[test]
fn overridden_keys_are_reported() {
    let drop_in = "etc/lockkeeper/conf.d/20-migrated.toml";
    let machine = TestRoot::new(&[
        ("usr/lib/lockkeeper/lockkeeper.toml", "[schedule]\nmin_remaining = \"30m\"\n"),
        (ETC_CONFIG, NIGHT_WINDOW_CONFIG),
        (drop_in, "[[window]]\nstart = \"04:00\"\nlength = \"1h\"\n"),
    ]);
    let warning = "/etc/lockkeeper/lockkeeper.toml:3: window is overridden by /etc/lockkeeper/conf.d/20-migrated.toml:1\n";
    let check = run_config(&machine, "check");
    assert!(check.stdout.contains(warning), "{}{}", check.stdout, check.stderr);
    let show = run_config(&machine, "show");
    assert_eq!((show.code, show.stderr.as_str()), (0, warning), "the warning goes to stderr");
}

#[test]
fn invalid_configuration_exits_with_3_and_prints_errors_to_stderr() {
    let machine = TestRoot::new(&[(ETC_CONFIG, "strateggy = \"off\"\n[lock]\ngroup = \"\"\n")]);
    for line in ["check", "show", "show --json"] {
        let output = run_config(&machine, line);
        assert_eq!((output.code, output.stdout.as_str()), (3, ""), "{line}");
        assert_eq!(output.stderr.lines().count(), 3, "{}", output.stderr);
        assert!(output.stderr.starts_with("/etc/lockkeeper/lockkeeper.toml:1:1: strateggy: unknown key; did you mean \"strategy\"?\n"));
        assert!(output.stderr.ends_with("\n2 errors in the configuration\n"));
    }
    let output = run_windows(&machine, "", 0.0);
    assert_eq!((output.code, output.stdout.as_str()), (3, ""));
    assert!(output.stderr.ends_with("\n2 errors in the configuration\n"));
}

#[test]
fn file_can_be_checked_without_installing_it() {
    let machine = TestRoot::new(&[
        ("new.toml", NIGHT_WINDOW_CONFIG),
        ("bad.toml", "x = 1"),
        (ETC_CONFIG, "broken"),
    ]);
    let file = |name: &str| machine.path(name).display().to_string();
    assert_eq!(run_config(&machine, &format!("check {}", file("new.toml"))).code, 0);
    assert_eq!(run_config(&machine, &format!("check {}", file("bad.toml"))).code, 3);
    assert_eq!(run_config(&machine, &format!("check {}", file("gone.toml"))).code, 3);
    let output = run_windows(&machine, &format!("--json --config {}", file("new.toml")), 0.0);
    assert_eq!(output.json()["next"], "2026-11-21T01:00:00Z");
}

#[test]
fn show_prints_every_key_on_a_line_with_its_origin() {
    let machine = TestRoot::new(&[(ETC_CONFIG, NIGHT_WINDOW_CONFIG)]);
    let output = run_config(&machine, "show --origin");
    let lines: Vec<(String, String)> = output
        .stdout
        .lines()
        .map(|line| {
            line.split_once(" # ")
                .map(|(line, origin)| (line.trim().to_owned(), origin.to_owned()))
                .unwrap()
        })
        .collect();
    let assert_line = |line: &str, origin: &str| {
        assert!(
            lines.contains(&(line.to_owned(), origin.to_owned())),
            "{line} in\n{}",
            output.stdout
        );
    };
    let etc = "/etc/lockkeeper/lockkeeper.toml";
    assert_line("strategy = \"off\"", "built-in");
    assert_line("etcd.endpoints = [\"http://127.0.0.1:2379\"]", "built-in");
    assert_line("schedule.min_remaining = \"15m\"", &format!("{etc}:2"));
    assert_line("window[0].days = [\"daily\"]", "built-in");
    assert_line("window[0].length = \"4h\"", &format!("{etc}:5"));
    assert_line("freeze = []", "built-in");
    let plain = run_config(&machine, "show");
    assert!(!plain.stdout.contains('#'));
    assert_eq!(plain.stdout.lines().count(), lines.len());
}

#[test]
fn show_output_loads_as_the_same_configuration() {
    let machine = TestRoot::new(&[(ETC_CONFIG, "[workloads]\nignore = [\"\\\"q\\\\\", \"ü\"]\n")]);
    let shown = run_config(&machine, "show")
        .stdout
        .replace("window = []\n", "")
        .replace("freeze = []\n", "");
    let again = TestRoot::new(&[(ETC_CONFIG, &shown)]);
    assert_eq!(again.load().unwrap().settings, machine.load().unwrap().settings);
}

#[test]
fn show_json_lists_files_values_and_origins() {
    let machine = TestRoot::new(&[(ETC_CONFIG, NIGHT_WINDOW_CONFIG)]);
    let shown = run_config(&machine, "show --json").json();
    assert_eq!(shown["files"], json!(["/etc/lockkeeper/lockkeeper.toml"]));
    let keys = shown["keys"].as_array().unwrap();
    assert_eq!(keys[0], json!({ "key": "strategy", "value": "off", "origin": "built-in" }));
    let length = keys.iter().find(|key| key["key"] == "window[0].length").unwrap();
    let file = "/etc/lockkeeper/lockkeeper.toml";
    let expected = json!({ "key": "window[0].length", "value": "4h", "origin": format!("{file}:5"), "file": file, "line": 5 });
    assert_eq!(*length, expected);
}

#[test]
fn windows_prints_state_and_next_openings_in_local_time_and_utc() {
    let machine = TestRoot::new(&[(ETC_CONFIG, NIGHT_WINDOW_CONFIG)]);
    let output = run_windows(&machine, "--at 2027-03-27T12:00:00+01:00", 0.0);
    assert_eq!(output.code, 0);
    let expected = "\
at      Sat 2027-03-27 12:00 CET  (2027-03-27T11:00:00Z)
state   closed: outside every window
next    Sun 2027-03-28 03:00 CEST  (2027-03-28T01:00:00Z), in 14h

next openings
  opens   Sun 2027-03-28 03:00 CEST  (2027-03-28T01:00:00Z), in 14h
  closes  Sun 2027-03-28 07:00 CEST  (2027-03-28T05:00:00Z), open for 4h
";
    assert!(output.stdout.starts_with(expected), "{}", output.stdout);
    assert_eq!(output.stdout.matches("  opens ").count(), 5);
}

#[test]
fn windows_as_json_has_the_documented_keys() {
    let machine = TestRoot::new(&[(ETC_CONFIG, NIGHT_WINDOW_CONFIG)]);
    let closed = run_windows(&machine, "--json", 0.0).json();
    let mut keys: Vec<&String> = closed.as_object().unwrap().keys().collect();
    keys.sort();
    assert_eq!(
        keys,
        ["at", "closes", "may_begin", "next", "open", "openings", "reason", "schema", "text"]
    );
    assert_eq!(closed["at"], "2026-11-20T12:00:00Z");
    assert_eq!((&closed["open"], &closed["may_begin"]), (&json!(false), &json!(false)));
    assert_eq!((&closed["closes"], &closed["reason"]), (&Value::Null, &json!("window-closed")));
    assert_eq!(closed["next"], "2026-11-21T01:00:00Z");
    let openings = closed["openings"].as_array().unwrap();
    assert_eq!(openings.len(), 5);
    assert_eq!(
        openings[0],
        json!({ "opens": "2026-11-21T01:00:00Z", "closes": "2026-11-21T05:00:00Z" })
    );

    let open = run_windows(&machine, "--json --at 2026-11-21T01:00:00Z", 0.0).json();
    assert_eq!((&open["open"], &open["may_begin"]), (&json!(true), &json!(true)));
    assert_eq!((&open["reason"], &open["next"]), (&Value::Null, &Value::Null));
    assert_eq!(open["closes"], "2026-11-21T05:00:00Z");
    assert_eq!(
        open["openings"][0]["opens"], "2026-11-22T01:00:00Z",
        "the current opening must not be listed as upcoming"
    );

    let late = run_windows(&machine, "--json --at 2026-11-21T04:50:00Z", 0.0).json();
    assert_eq!((&late["open"], &late["may_begin"]), (&json!(true), &json!(false)));
    assert_eq!(
        (&late["reason"], &late["next"]),
        (&json!("too-short"), &json!("2026-11-22T01:00:00Z"))
    );
}

#[test]
fn windows_accounts_for_spread_and_freezes() {
    let text = format!(
        "{NIGHT_WINDOW_CONFIG}[[freeze]]\nfrom = \"2026-12-20\"\nto = \"2026-12-31\"\ntime_zone \
         = \"Europe/Berlin\"\nreason = \"year end\"\n"
    )
    .replace("[schedule]", "[schedule]\nspread = \"2h\"");
    let machine = TestRoot::new(&[(ETC_CONFIG, &text)]);
    let spread = run_windows(&machine, "--json --at 2026-11-21T01:00:00Z", 0.5).json();
    assert_eq!(
        (&spread["reason"], &spread["next"]),
        (&json!("spread"), &json!("2026-11-21T02:00:00Z"))
    );
    let frozen = run_windows(&machine, "--json --at 2026-12-24T02:00:00Z", 0.5).json();
    assert_eq!((&frozen["open"], &frozen["reason"]), (&json!(false), &json!("frozen")));
    assert_eq!(frozen["text"], "frozen: year end");
    assert_eq!(frozen["next"], "2027-01-01T02:00:00Z");
}

#[test]
fn schedule_without_windows_is_always_open() {
    let machine = TestRoot::new(&[]);
    machine.symlink("etc/localtime", "/usr/share/zoneinfo/Asia/Tokyo");
    let output = run_windows(&machine, "", 0.0);
    let expected = "\
at      Fri 2026-11-20 21:00 JST  (2026-11-20T12:00:00Z)
state   open: a cycle may begin now
closes  not in the next 400 days

no other opening in the next 400 days
";
    assert_eq!(output.stdout, expected);
    let shown = run_windows(&machine, "--json", 0.0).json();
    assert_eq!(
        (&shown["open"], &shown["closes"], &shown["openings"]),
        (&json!(true), &Value::Null, &json!([]))
    );
}

#[test]
fn timestamp_without_utc_offset_is_rejected() {
    for bad in ["2026-11-20T12:00:00", "tomorrow", "2026-11-20"] {
        let error = parse_args::<MaintenanceWindowsArgs>(&format!("--at {bad}")).unwrap_err();
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains("with its UTC offset"), "{error}");
    }
}

#[test]
fn check_warns_about_keys_that_the_strategy_ignores() {
    let rest = "lock.settle = \"10m\"\nlock.expected = \"2h\"\nfleet_lock.url = \"http://localhost:3333\"\n";
    for (strategy, expected) in
        [("fleet-lock", &["lock.settle"][..]), ("reboot", &["fleet_lock.url"]), ("off", &[])]
    {
        let machine = TestRoot::new(&[
            ("usr/lib/lockkeeper/lockkeeper.toml", include_str!("../../../units/lockkeeper.toml")),
            (ETC_CONFIG, &format!("strategy = {strategy:?}\n{rest}")),
        ]);
        let output = run_config(&machine, "check");
        let found = output
            .stdout
            .lines()
            .filter_map(|line| line.split_once(" has no effect")?.0.rsplit(' ').next());
        assert_eq!(
            (output.code, found.collect::<Vec<_>>().as_slice()),
            (0, expected),
            "{}",
            output.stdout
        );
    }
}

#[test]
fn windows_warns_that_no_cycle_begins_while_the_fleets_settings_cannot_be_read() {
    let machine = TestRoot::new(&[
        (ETC_CONFIG, "strategy = \"etcd-lock\"\netcd.endpoints = [\"http://127.0.0.1:2379\"]"),
        ("var/lib/lockkeeper-executor/shared-settings.json", "damaged"),
    ]);
    let output = run_windows(&machine, "", 0.0);
    assert!(output.stderr.contains("no cycle begins"), "{}", output.stderr);
}
