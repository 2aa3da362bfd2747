//! Checks that the files in the package (systemd units, D-Bus policy, users, paths) are valid and
//! consistent with each other and with the programs.
#![expect(clippy::disallowed_methods, reason = "runs the tools that validate the shipped files")]
#![allow(clippy::unwrap_used)] // also outside of test functions

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

use clap::{Args, FromArgMatches};
use lockkeeper_api::{AGENT_NAME, EXECUTOR_NAME};
use lockkeeper_config::hub;
use lockkeeper_rebootctl::config::{self as config_command, ConfigArgs};

const LIBEXEC: &str = "/usr/libexec/lockkeeper";
const DAEMON: &str = "usr/lib/systemd/system/lockkeeperd.service";
const EXECUTOR: &str = "usr/lib/systemd/system/lockkeeper-executor.service";
const UPDATE: &str = "usr/lib/systemd/system/lockkeeper-system-update.service";
const HUB: &str = "hub/usr/lib/systemd/system/lockkeeper-hub.service";
const BOOT_COMPLETE: &str = "usr/lib/systemd/system/lockkeeper-boot-complete.service";
const BALANCER: &str = "usr/lib/systemd/system/lockkeeper-balancer.service";
const REFRESH: &str = "usr/lib/systemd/system/lockkeeper-channel-refresh@.service";
const PROFILE: &str = "etc/apparmor.d/usr.libexec.lockkeeper.lockkeeperd";
const POLICY: &str = "usr/share/dbus-1/system.d/org.lockkeeper1.conf";
const ACTIVATION: &str = "usr/share/dbus-1/system-services/org.lockkeeper1.Executor.service";

fn installed(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("units").join(path)
}

fn text(path: &str) -> String {
    let path = installed(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns all values of `key` in a unit file, in order.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    unit.lines()
        .filter_map(|line| line.split_once('='))
        .filter(|(name, _)| *name == key)
        .map(|(_, value)| value)
        .collect()
}

fn run(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?} (see `make deps`): {error}"))
}

fn said(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}

#[test]
fn systemd_finds_nothing_to_complain_about() {
    let directory = tempfile::tempdir().unwrap();
    let programs = [
        env!("CARGO_BIN_EXE_lockkeeperd"),
        env!("CARGO_BIN_EXE_lockkeeper-executor"),
        env!("CARGO_BIN_EXE_lockkeeper-executor"),
        env!("CARGO_BIN_EXE_lockkeeper-hub"),
        env!("CARGO_BIN_EXE_rebootctl"),
    ];
    let mut verify = Command::new("systemd-analyze");
    verify.args(["verify", "--recursive-errors=no"]);
    for (unit, program) in [DAEMON, EXECUTOR, UPDATE, HUB, BALANCER].into_iter().zip(programs) {
        let name = Path::new(program).file_name().unwrap().to_str().unwrap();
        let (folder, argument) = match unit {
            UPDATE => (LIBEXEC, " system-update"),
            BALANCER => ("/usr/bin", " balancer"),
            _ => (LIBEXEC, ""),
        };
        let from = format!("ExecStart={folder}/{name}{argument}\n");
        assert!(text(unit).contains(&from), "{unit} does not start {name}");
        let copy = directory.path().join(installed(unit).file_name().unwrap());
        let here = text(unit).replace(&format!("={folder}/{name}"), &format!("={program}"));
        fs::write(&copy, here).unwrap();
        verify.arg(copy);
    }
    let output = run(&mut verify);
    assert!(output.status.success(), "{}", said(&output));
    assert_eq!(said(&output), "");
}

/// The health check at boot must time out, and must delay only `boot-complete.target`, which no
/// other unit waits for.
#[test]
fn a_boot_is_not_held_up_by_our_verdict_on_it() {
    let unit = text(BOOT_COMPLETE);
    let directory = tempfile::tempdir().unwrap();
    let copy = directory.path().join(installed(BOOT_COMPLETE).file_name().unwrap());
    let program = env!("CARGO_BIN_EXE_rebootctl");
    let own = "ExecStart=/usr/bin/rebootctl ";
    assert!(unit.contains(own), "{unit}");
    fs::write(&copy, unit.replace(own, &format!("ExecStart={program} "))).unwrap();
    let output =
        run(Command::new("systemd-analyze").args(["verify", "--recursive-errors=no"]).arg(copy));
    assert!(output.status.success() && said(&output).is_empty(), "{}", said(&output));
    for (key, value) in [
        ("Before", "boot-complete.target"),
        ("RequiredBy", "boot-complete.target"),
        ("After", "lockkeeperd.service"),
        ("Type", "oneshot"),
    ] {
        assert_eq!(values(&unit, key), [value], "{key}");
    }
    let help = run(Command::new(program).args(["healthy", "--help"]));
    assert!(help.status.success() && said(&help).contains("--wait"), "{}", said(&help));
    let minutes = |text: &str| text.trim_end_matches(char::is_alphabetic).parse::<u32>().unwrap();
    let wait = values(&unit, "ExecStart")[0].rsplit(' ').next().unwrap();
    assert!(minutes(values(&unit, "TimeoutStartSec")[0]) > minutes(wait), "rebootctl must time out before systemd kills it");
}

/// The instance name of the refresh units is the channel's directory.
#[test]
fn signatures_of_channels_are_renewed_by_a_timer() {
    let directory = tempfile::tempdir().unwrap();
    let mut verify = Command::new("systemd-analyze");
    verify.args(["verify", "--recursive-errors=no"]);
    let own = "ExecStart=/usr/bin/rebootctl channel -C %f refresh\n";
    let program = env!("CARGO_BIN_EXE_rebootctl");
    for kind in ["service", "timer"] {
        let unit = text(&format!("usr/lib/systemd/system/lockkeeper-channel-refresh@.{kind}"));
        assert_eq!(unit.contains(own), kind == "service", "{unit}");
        let copy = directory.path().join(format!("lockkeeper-channel-refresh@srv-fleet.{kind}"));
        fs::write(&copy, unit.replace("/usr/bin/rebootctl", program)).unwrap();
        verify.arg(copy);
    }
    let output = run(&mut verify);
    assert!(output.status.success() && said(&output).is_empty(), "{}", said(&output));
    let help = run(Command::new(program).args(["channel", "-C", "/", "refresh", "--help"]));
    assert!(help.status.success(), "{}", said(&help));
}

/// Each limit is an exposure score of `systemd-analyze security` in tenths, from 0 (best) to 100.
/// Limits may be lowered, but not raised. Each unit file explains the sandbox options that it
/// omits. The unit for updates at boot is excluded: it runs dpkg, which may do anything.
#[test]
fn the_services_stay_as_fenced_in_as_they_are() {
    for (unit, tenths) in
        [(DAEMON, 11), (EXECUTOR, 19), (HUB, 11), (BALANCER, 31), (BOOT_COMPLETE, 6), (REFRESH, 28)]
    {
        is_fenced_in(&installed(unit), tenths);
    }
    for unit in [DAEMON, HUB] {
        assert_eq!(values(&text(unit), "CapabilityBoundingSet"), [""]);
    }
}

fn is_fenced_in(unit: &Path, tenths: u32) {
    let output = run(Command::new("systemd-analyze")
        .args(["security", "--offline=yes", "--no-pager", &format!("--threshold={tenths}")])
        .arg(unit));
    assert!(output.status.success(), "{}", said(&output));
}

/// The transient units of the executor get their sandboxes from drop-ins, since they have no unit files.
#[test]
fn only_what_has_to_reaches_the_network_for_root() {
    assert_eq!(values(&text(EXECUTOR), "RestrictAddressFamilies"), ["AF_UNIX"]);
    let directory = tempfile::tempdir().unwrap();
    for (kind, tenths) in [("fetch", 25), ("ask", 12), ("save", 15)] {
        let fences =
            text(&format!("usr/lib/systemd/system/lockkeeper-{kind}-.service.d/fences.conf"));
        let unit = directory.path().join(format!("lockkeeper-{kind}-1.service"));
        fs::write(&unit, format!("{fences}ExecStart=/bin/true\n")).unwrap();
        let verify = ["verify", "--recursive-errors=no"];
        let output = run(Command::new("systemd-analyze").args(verify).arg(&unit));
        assert!(output.status.success() && said(&output).is_empty(), "{}", said(&output));
        is_fenced_in(&unit, tenths);
    }
}

/// In a system container, a freshly mounted `/proc` shows the host's boot id. These sandboxes
/// remount `/proc`, so they must bind-mount the original `/proc/sys`.
#[test]
fn only_a_boot_id_of_this_boot_is_seen() {
    for unit in [DAEMON, EXECUTOR].map(text) {
        assert_eq!(values(&unit, "BindReadOnlyPaths"), ["/proc/sys"]);
        assert_eq!(values(&unit, "ProcSubset"), [""; 0], "ProcSubset would hide the boot id");
    }
}

#[test]
fn apparmor_understands_the_profile_of_the_agent() {
    let profile = text(PROFILE);
    let attached = format!("profile lockkeeperd {LIBEXEC}/lockkeeperd ");
    assert!(profile.contains(&attached), "{profile}");
    let parser = ["--skip-kernel-load", "--skip-cache", "--names"];
    let output = run(Command::new("apparmor_parser").args(parser).arg(installed(PROFILE)));
    assert!(output.status.success(), "{}", said(&output));
}

#[test]
fn a_call_on_the_bus_starts_the_executor() {
    let (activation, unit) = (text(ACTIVATION), text(EXECUTOR));
    assert_eq!(values(&activation, "Name"), [EXECUTOR_NAME]);
    assert_eq!(values(&unit, "BusName"), [EXECUTOR_NAME]);
    let service = installed(EXECUTOR).file_name().unwrap().to_str().unwrap().to_owned();
    assert_eq!(values(&activation, "SystemdService"), [service]);
    assert!(!unit.lines().any(|line| line == "[Install]"), "the executor must be started only by D-Bus activation");
}

#[test]
fn the_bus_accepts_the_policy_and_it_names_only_us() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("bus.conf");
    let (listen, policy) = (directory.path().join("bus"), installed(POLICY));
    let bus = format!(
        "<busconfig><listen>unix:path={}</listen><policy context='default'><deny own='*'/></policy>\
         <include>{}</include></busconfig>",
        listen.display(),
        policy.display()
    );
    fs::write(&config, bus).unwrap();
    let mut daemon = Command::new("dbus-daemon")
        .args(["--nofork", "--nopidfile", "--print-address"])
        .arg(format!("--config-file={}", config.display()))
        .stdout(Stdio::piped())
        .spawn()
        .expect("dbus-daemon (see `make deps`)");
    let mut address = String::new();
    BufReader::new(daemon.stdout.take().unwrap()).read_line(&mut address).unwrap();
    daemon.kill().unwrap();
    daemon.wait().unwrap();
    assert!(address.starts_with("unix:path="), "dbus-daemon refuses the policy (see above)");

    let policy = text(POLICY);
    let names = |attribute: &str| -> Vec<String> {
        let start = format!("{attribute}=\"");
        policy
            .split(&start)
            .skip(1)
            .map(|rest| rest.split('"').next().unwrap().to_owned())
            .collect()
    };
    assert_eq!(names(" own"), [AGENT_NAME, EXECUTOR_NAME]);
    for destination in names("send_destination") {
        assert!([AGENT_NAME, EXECUTOR_NAME].contains(&destination.as_str()), "{destination}");
    }
}

#[test]
fn each_user_is_made_before_it_is_needed() {
    let user = |unit: &str, sysusers: &str| {
        let (user, sysusers) = (values(&text(unit), "User")[0].to_owned(), text(sysusers));
        assert!(sysusers.lines().any(|line| line.starts_with(&format!("u {user} "))), "{sysusers}");
        user
    };
    let hubs = user(HUB, "hub/usr/lib/sysusers.d/lockkeeper-hub.conf");
    let user = user(DAEMON, "usr/lib/sysusers.d/lockkeeper.conf");
    assert!(!text(POLICY).contains(&hubs), "the hub is exposed to the network, so it must have no D-Bus access");
    assert!(text(POLICY).contains(&format!("<policy user=\"{user}\">")));
    assert!(text(POLICY).contains(&format!("<policy group=\"{user}\">")));
}

/// Runs `systemctl preset-all`, as systemd does on the first boot of an image without a machine id.
#[test]
fn only_the_agent_is_enabled_where_everything_is() {
    let root = tempfile::tempdir().unwrap();
    for tree in ["usr", "hub/usr"] {
        let copied = run(Command::new("cp").arg("-r").arg(installed(tree)).arg(root.path()));
        assert!(copied.status.success(), "{}", said(&copied));
    }
    let output = run(Command::new("systemctl")
        .arg(format!("--root={}", root.path().display()))
        .args(["--preset-mode=enable-only", "preset-all"]));
    assert!(output.status.success(), "{}", said(&output));
    let wanted = root.path().join("etc/systemd/system");
    let links = fs::read_dir(&wanted).unwrap().flat_map(|folder| {
        fs::read_dir(folder.unwrap().path()).unwrap().map(|link| link.unwrap().file_name())
    });
    assert_eq!(links.collect::<Vec<_>>(), ["lockkeeperd.service"]);
}

/// Returns those of `units` that needrestart would restart in automatic mode, given a fake
/// `rebootctl` that prints `config_json` and exits with `code`.
fn needrestart_restarts(shown: &[u8], code: u8, units: &[&str]) -> Vec<String> {
    const PROGRAM: &str = "/usr/bin/rebootctl";
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    fs::write(at("shown"), shown).unwrap();
    fs::write(at("rebootctl"), format!("#!/bin/sh\ncat {}\nexit {code}\n", at("shown"))).unwrap();
    fs::set_permissions(at("rebootctl"), fs::Permissions::from_mode(0o755)).unwrap();
    let snippet = text("etc/needrestart/conf.d/lockkeeper.conf");
    assert_eq!(snippet.matches(PROGRAM).count(), 2);
    fs::write(at("snippet"), snippet.replace(PROGRAM, &at("rebootctl"))).unwrap();
    // Load the snippet the way needrestart does, then look up each service in `override_rc`.
    let script = "our %nrconf = (override_rc => { qr(^dbus) => 0 }); \
        eval do { local(@ARGV, $/) = shift; <> }; die $@ if $@; \
        for my $unit (@ARGV) { \
            my ($key) = grep { $unit =~ /$_/ } keys %{$nrconf{override_rc}}; \
            print qq($unit\n) unless defined $key && !$nrconf{override_rc}{$key}; }";
    let output = run(Command::new("perl").args(["-e", script, &at("snippet")]).args(units));
    assert!(output.status.success(), "{}", said(&output));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn needrestart_restarts_neither_our_services_nor_what_lockkeeper_is_told_not_to() {
    let root = tempfile::tempdir().unwrap();
    let etc = root.path().join("etc/lockkeeper");
    fs::create_dir_all(&etc).unwrap();
    let config = "[services]\nnever = [\"postgresql*\"]\nby_reboot = [\"haproxy.service\"]\n\
                  [workloads]\nignore = [\"scratch-*\"]\n";
    fs::write(etc.join("lockkeeper.toml"), config).unwrap();
    let command = ConfigArgs::augment_args(clap::Command::new("config").no_binary_name(true));
    let args = command.get_matches_from(["show", "--json"]);
    let args = ConfigArgs::from_arg_matches(&args).unwrap();
    let mut shown = Vec::new();
    config_command::run(&args, root.path(), &mut shown, &mut Vec::new()).unwrap();
    let units = [
        "lockkeeperd.service",
        "lockkeeper-executor.service",
        "lockkeeper-hub.service",
        "lockkeeper-balancer.service",
        "lockkeeper-apply-0123.service",
        "postgresql@15-main.service",
        "haproxy.service",
        "scratch-1.service",
        "web.service",
        "haproxy-service",
        "my-postgresql.service",
    ];
    assert_eq!(needrestart_restarts(&shown, 0, &units), units[8..]);
    for (shown, code) in [(&b""[..], 0), (b"{}", 0), (b"[", 0), (&shown, 3)] {
        assert_eq!(needrestart_restarts(shown, code, &units), [""; 0], "{code}");
    }
}

#[test]
fn the_hub_writes_where_its_configuration_says() {
    let unit = text(HUB);
    let state = values(&unit, "StateDirectory")[0];
    let built_in = hub::Hub::default().embedded_path;
    assert_eq!(built_in.parent(), Some(Path::new("/var/lib").join(state).as_path()));
    assert!(hub::FILE.ends_with("/lockkeeper-hub/hub.toml"));
    let postinst = include_str!("../../debian/lockkeeper-hub.postinst");
    assert!(postinst.contains(&format!("config={}\n", hub::FILE)));
    assert!(installed("hub/usr/share/lockkeeper-hub/hub.toml").exists());
}

#[test]
fn the_package_has_the_version_of_the_programs() {
    let changelog = Path::new(env!("CARGO_MANIFEST_DIR")).join("debian/changelog");
    let changelog = fs::read_to_string(changelog).unwrap();
    let first = changelog.lines().next().unwrap();
    let version = env!("CARGO_PKG_VERSION");
    assert!(first.starts_with(&format!("lockkeeper ({version})")), "{first}");
}
