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
use lockkeeper_api::{AGENT_BUS_NAME, EXECUTOR_BUS_NAME};
use lockkeeper_config::hub;
use lockkeeper_rebootctl::config::{self as config_command, ConfigArgs};

const LIBEXEC: &str = "/usr/libexec/lockkeeper";
const AGENT_UNIT: &str = "usr/lib/systemd/system/lockkeeperd.service";
const EXECUTOR_UNIT: &str = "usr/lib/systemd/system/lockkeeper-executor.service";
const SYSTEM_UPDATE_UNIT: &str = "usr/lib/systemd/system/lockkeeper-system-update.service";
const HUB_UNIT: &str = "hub/usr/lib/systemd/system/lockkeeper-hub.service";
const BOOT_COMPLETE_UNIT: &str = "usr/lib/systemd/system/lockkeeper-boot-complete.service";
const BALANCER_UNIT: &str = "usr/lib/systemd/system/lockkeeper-balancer.service";
const CHANNEL_UNIT: &str = "usr/lib/systemd/system/lockkeeper-channel@.service";
const CHANNEL_REFRESH_UNIT: &str = "usr/lib/systemd/system/lockkeeper-channel-refresh@.service";
const APPARMOR_PROFILE: &str = "etc/apparmor.d/usr.libexec.lockkeeper.lockkeeperd";
const DBUS_POLICY: &str = "usr/share/dbus-1/system.d/org.lockkeeper1.conf";
const DBUS_ACTIVATION_FILE: &str =
    "usr/share/dbus-1/system-services/org.lockkeeper1.Executor.service";

fn shipped_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("units").join(path)
}

fn read_shipped(path: &str) -> String {
    let path = shipped_path(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns all values of `key` in a unit file, in order.
fn unit_values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    unit.lines()
        .filter_map(|line| line.split_once('='))
        .filter(|(name, _)| *name == key)
        .map(|(_, value)| value)
        .collect()
}

fn run(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?} (see `make deps`): {error}"))
}

fn combined_output(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}

#[test]
fn units_pass_systemd_analyze_verify() {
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
    for (unit, program) in [AGENT_UNIT, EXECUTOR_UNIT, SYSTEM_UPDATE_UNIT, HUB_UNIT, BALANCER_UNIT]
        .into_iter()
        .zip(programs)
    {
        let name = Path::new(program).file_name().unwrap().to_str().unwrap();
        let (bin_dir, argument) = match unit {
            SYSTEM_UPDATE_UNIT => (LIBEXEC, " system-update"),
            BALANCER_UNIT => ("/usr/bin", " balancer"),
            _ => (LIBEXEC, ""),
        };
        let exec_start = format!("ExecStart={bin_dir}/{name}{argument}\n");
        assert!(read_shipped(unit).contains(&exec_start), "{unit} does not start {name}");
        let copy = directory.path().join(shipped_path(unit).file_name().unwrap());
        let patched =
            read_shipped(unit).replace(&format!("={bin_dir}/{name}"), &format!("={program}"));
        fs::write(&copy, patched).unwrap();
        verify.arg(copy);
    }
    let output = run(&mut verify);
    assert!(output.status.success(), "{}", combined_output(&output));
    assert_eq!(combined_output(&output), "");
}

/// The health check at boot must time out, and must delay only `boot-complete.target`, which no
/// other unit waits for.
#[test]
fn boot_complete_unit_does_not_delay_the_boot() {
    let unit = read_shipped(BOOT_COMPLETE_UNIT);
    let directory = tempfile::tempdir().unwrap();
    let copy = directory.path().join(shipped_path(BOOT_COMPLETE_UNIT).file_name().unwrap());
    let program = env!("CARGO_BIN_EXE_rebootctl");
    let exec_start = "ExecStart=/usr/bin/rebootctl ";
    assert!(unit.contains(exec_start), "{unit}");
    fs::write(&copy, unit.replace(exec_start, &format!("ExecStart={program} "))).unwrap();
    let output =
        run(Command::new("systemd-analyze").args(["verify", "--recursive-errors=no"]).arg(copy));
    assert!(
        output.status.success() && combined_output(&output).is_empty(),
        "{}",
        combined_output(&output)
    );
    for (key, value) in [
        ("Before", "boot-complete.target"),
        ("RequiredBy", "boot-complete.target"),
        ("After", "lockkeeperd.service"),
        ("Type", "oneshot"),
    ] {
        assert_eq!(unit_values(&unit, key), [value], "{key}");
    }
    let help = run(Command::new(program).args(["healthy", "--help"]));
    assert!(
        help.status.success() && combined_output(&help).contains("--wait"),
        "{}",
        combined_output(&help)
    );
    let minutes = |text: &str| text.trim_end_matches(char::is_alphabetic).parse::<u32>().unwrap();
    let wait = unit_values(&unit, "ExecStart")[0].rsplit(' ').next().unwrap();
    assert!(
        minutes(unit_values(&unit, "TimeoutStartSec")[0]) > minutes(wait),
        "rebootctl must time out before systemd kills it"
    );
}

/// The instance name of these units is the channel's directory.
#[test]
fn channel_services_and_timers_are_valid() {
    let program = env!("CARGO_BIN_EXE_rebootctl");
    for (name, command) in
        [("lockkeeper-channel", "run"), ("lockkeeper-channel-refresh", "refresh")]
    {
        let directory = tempfile::tempdir().unwrap();
        let mut verify = Command::new("systemd-analyze");
        verify.args(["verify", "--recursive-errors=no"]);
        let exec_start = format!("ExecStart=/usr/bin/rebootctl channel -C %f {command}\n");
        for kind in ["service", "timer"] {
            let unit = read_shipped(&format!("usr/lib/systemd/system/{name}@.{kind}"));
            assert_eq!(unit.contains(&exec_start), kind == "service", "{unit}");
            let copy = directory.path().join(format!("{name}@srv-fleet.{kind}"));
            fs::write(&copy, unit.replace("/usr/bin/rebootctl", program)).unwrap();
            verify.arg(copy);
        }
        let output = run(&mut verify);
        assert!(
            output.status.success() && combined_output(&output).is_empty(),
            "{}",
            combined_output(&output)
        );
        let help = run(Command::new(program).args(["channel", "-C", "/", command, "--help"]));
        assert!(help.status.success(), "{}", combined_output(&help));
    }
}

#[test]
fn a_directorys_timer_has_the_name_that_systemd_gives_it() {
    for dir in ["/srv/fleet", "/.a/b-c.d/é f_g:h"] {
        let escape = ["--path", "--template=lockkeeper-channel@.timer", dir];
        let expected = combined_output(&run(Command::new("systemd-escape").args(escape)));
        assert_eq!(lockkeeper_releases::routine_report::timer_of_directory(dir), expected.trim());
    }
}

/// Each limit is an exposure score of `systemd-analyze security` in tenths, from 0 (best) to 100.
/// Limits may be lowered, but not raised. Each unit file explains the sandbox options that it
/// omits. The unit for updates at boot is excluded: it runs dpkg, which may do anything.
#[test]
fn service_sandboxes_do_not_get_weaker() {
    for (unit, tenths) in [
        (AGENT_UNIT, 11),
        (EXECUTOR_UNIT, 19),
        (HUB_UNIT, 11),
        (BALANCER_UNIT, 31),
        (BOOT_COMPLETE_UNIT, 6),
        (CHANNEL_REFRESH_UNIT, 28),
        (CHANNEL_UNIT, 31),
    ] {
        assert_exposure_at_most(&shipped_path(unit), tenths);
    }
    for unit in [AGENT_UNIT, HUB_UNIT] {
        assert_eq!(unit_values(&read_shipped(unit), "CapabilityBoundingSet"), [""]);
    }
}

fn assert_exposure_at_most(unit: &Path, tenths: u32) {
    let output = run(Command::new("systemd-analyze")
        .args(["security", "--offline=yes", "--no-pager", &format!("--threshold={tenths}")])
        .arg(unit));
    assert!(output.status.success(), "{}", combined_output(&output));
}

fn drop_in(kind: &str, file: &str) -> String {
    read_shipped(&format!("usr/lib/systemd/system/lockkeeper-{kind}-.service.d/{file}.conf"))
}

#[test]
fn services_have_the_rights_that_the_security_policy_states() {
    let (save, ask) = (drop_in("save", "fences"), drop_in("ask", "fences"));
    let shipped =
        [EXECUTOR_UNIT, CHANNEL_REFRESH_UNIT, CHANNEL_UNIT, BALANCER_UNIT].map(read_shipped);
    let count = |unit: &String| {
        unit_values(unit, "CapabilityBoundingSet").join(" ").split_whitespace().count()
    };
    assert_eq!(shipped.each_ref().map(count), [4, 3, 5, 7]);
    assert_eq!([&drop_in("fetch", "fences"), &save].map(count), [5, 1]);
    let mail = read_shipped("usr/lib/systemd/system/lockkeeper-mail@.service");
    let hub_mail = read_shipped("hub/usr/lib/systemd/system/lockkeeper-hub-mail@.service");
    for (unit, key, value) in [
        (&save, "PrivateNetwork", "yes"),
        (&save, "ProtectSystem", "strict"),
        (&save, "ReadWritePaths", "/var/lib/lockkeeper-executor"),
        (&ask, "User", "lockkeeper"),
        (&drop_in("ask-registry", "user"), "User", "lockkeeper-registry"),
        (&mail, "User", "lockkeeper-mail"),
        (&hub_mail, "User", "lockkeeper-hub-mail"),
    ] {
        assert_eq!(unit_values(unit, key), [value], "{key}");
    }
}

/// The transient units of the executor get their sandboxes from drop-ins, since they have no unit files.
#[test]
fn executor_has_no_network_and_its_transient_units_are_sandboxed() {
    assert_eq!(unit_values(&read_shipped(EXECUTOR_UNIT), "RestrictAddressFamilies"), ["AF_UNIX"]);
    let directory = tempfile::tempdir().unwrap();
    for (kind, sandbox, tenths) in [
        ("fetch", drop_in("fetch", "fences"), 25),
        ("ask", drop_in("ask", "fences"), 12),
        ("inspect", drop_in("ask", "fences") + &drop_in("ask-inspect", "netlink"), 19),
        ("registry", drop_in("ask", "fences") + &drop_in("ask-registry", "user"), 12),
        ("save", drop_in("save", "fences"), 15),
        ("firewall", drop_in("firewall", "fences"), 27),
    ] {
        let unit = directory.path().join(format!("lockkeeper-{kind}-1.service"));
        fs::write(&unit, format!("{sandbox}ExecStart=/bin/true\n")).unwrap();
        let verify = ["verify", "--recursive-errors=no"];
        let output = run(Command::new("systemd-analyze").args(verify).arg(&unit));
        assert!(
            output.status.success() && combined_output(&output).is_empty(),
            "{}",
            combined_output(&output)
        );
        assert_exposure_at_most(&unit, tenths);
    }
}

/// In a system container, a freshly mounted `/proc` shows the host's boot id. These sandboxes
/// remount `/proc`, so they must bind-mount the original `/proc/sys`.
#[test]
fn sandboxes_expose_the_correct_boot_id() {
    for unit in [AGENT_UNIT, EXECUTOR_UNIT].map(read_shipped) {
        assert_eq!(unit_values(&unit, "BindReadOnlyPaths"), ["/proc/sys"]);
        assert_eq!(unit_values(&unit, "ProcSubset"), [""; 0], "ProcSubset would hide the boot id");
    }
}

#[test]
fn agent_apparmor_profile_parses() {
    let profile = read_shipped(APPARMOR_PROFILE);
    let attached = format!("profile lockkeeperd {LIBEXEC}/lockkeeperd ");
    assert!(profile.contains(&attached), "{profile}");
    let parser = ["--skip-kernel-load", "--skip-cache", "--names"];
    let output =
        run(Command::new("apparmor_parser").args(parser).arg(shipped_path(APPARMOR_PROFILE)));
    assert!(output.status.success(), "{}", combined_output(&output));
}

#[test]
fn executor_is_started_by_dbus_activation() {
    let (activation, unit) = (read_shipped(DBUS_ACTIVATION_FILE), read_shipped(EXECUTOR_UNIT));
    assert_eq!(unit_values(&activation, "Name"), [EXECUTOR_BUS_NAME]);
    assert_eq!(unit_values(&unit, "BusName"), [EXECUTOR_BUS_NAME]);
    let service = shipped_path(EXECUTOR_UNIT).file_name().unwrap().to_str().unwrap().to_owned();
    assert_eq!(unit_values(&activation, "SystemdService"), [service]);
    assert!(
        !unit.lines().any(|line| line == "[Install]"),
        "the executor must be started only by D-Bus activation"
    );
}

#[test]
fn dbus_policy_is_valid_and_covers_only_lockkeeper_names() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("bus.conf");
    let (listen, policy) = (directory.path().join("bus"), shipped_path(DBUS_POLICY));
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

    let policy = read_shipped(DBUS_POLICY);
    let names = |attribute: &str| -> Vec<String> {
        let start = format!("{attribute}=\"");
        policy
            .split(&start)
            .skip(1)
            .map(|rest| rest.split('"').next().unwrap().to_owned())
            .collect()
    };
    assert_eq!(names(" own"), [AGENT_BUS_NAME, EXECUTOR_BUS_NAME]);
    for destination in names("send_destination") {
        assert!(
            [AGENT_BUS_NAME, EXECUTOR_BUS_NAME].contains(&destination.as_str()),
            "{destination}"
        );
    }
}

#[test]
fn service_users_are_declared_in_sysusers_and_the_dbus_policy() {
    let user = |unit: &str, sysusers: &str| {
        let (user, sysusers) =
            (unit_values(&read_shipped(unit), "User")[0].to_owned(), read_shipped(sysusers));
        assert!(sysusers.lines().any(|line| line.starts_with(&format!("u {user} "))), "{sysusers}");
        user
    };
    let hub_user = user(HUB_UNIT, "hub/usr/lib/sysusers.d/lockkeeper-hub.conf");
    let user = user(AGENT_UNIT, "usr/lib/sysusers.d/lockkeeper.conf");
    assert!(
        !read_shipped(DBUS_POLICY).contains(&hub_user),
        "the hub is exposed to the network, so it must have no D-Bus access"
    );
    assert!(read_shipped(DBUS_POLICY).contains(&format!("<policy user=\"{user}\">")));
    assert!(read_shipped(DBUS_POLICY).contains(&format!("<policy group=\"{user}\">")));
}

/// Runs `systemctl preset-all`, as systemd does on the first boot of an image without a machine id.
#[test]
fn preset_all_enables_only_the_agent() {
    let root = tempfile::tempdir().unwrap();
    for tree in ["usr", "hub/usr"] {
        let copied = run(Command::new("cp").arg("-r").arg(shipped_path(tree)).arg(root.path()));
        assert!(copied.status.success(), "{}", combined_output(&copied));
    }
    let output = run(Command::new("systemctl")
        .arg(format!("--root={}", root.path().display()))
        .args(["--preset-mode=enable-only", "preset-all"]));
    assert!(output.status.success(), "{}", combined_output(&output));
    let units_dir = root.path().join("etc/systemd/system");
    let links = fs::read_dir(&units_dir).unwrap().flat_map(|dir| {
        fs::read_dir(dir.unwrap().path()).unwrap().map(|link| link.unwrap().file_name())
    });
    assert_eq!(links.collect::<Vec<_>>(), ["lockkeeperd.service"]);
}

/// Returns those of `units` that needrestart would restart in automatic mode, given a fake
/// `rebootctl` that prints `config_json` and exits with `code`.
fn needrestart_restarts(config_json: &[u8], code: u8, units: &[&str]) -> Vec<String> {
    const PROGRAM: &str = "/usr/bin/rebootctl";
    let dir = tempfile::tempdir().unwrap();
    let temp_path = |name: &str| dir.path().join(name).display().to_string();
    fs::write(temp_path("shown"), config_json).unwrap();
    fs::write(
        temp_path("rebootctl"),
        format!("#!/bin/sh\ncat {}\nexit {code}\n", temp_path("shown")),
    )
    .unwrap();
    fs::set_permissions(temp_path("rebootctl"), fs::Permissions::from_mode(0o755)).unwrap();
    let snippet = read_shipped("etc/needrestart/conf.d/lockkeeper.conf");
    assert_eq!(snippet.matches(PROGRAM).count(), 2);
    fs::write(temp_path("snippet"), snippet.replace(PROGRAM, &temp_path("rebootctl"))).unwrap();
    // Load the snippet the way needrestart does, then look up each service in `override_rc`.
    let script = "our %nrconf = (override_rc => { qr(^dbus) => 0 }); \
        eval do { local(@ARGV, $/) = shift; <> }; die $@ if $@; \
        for my $unit (@ARGV) { \
            my ($key) = grep { $unit =~ /$_/ } keys %{$nrconf{override_rc}}; \
            print qq($unit\n) unless defined $key && !$nrconf{override_rc}{$key}; }";
    let output = run(Command::new("perl").args(["-e", script, &temp_path("snippet")]).args(units));
    assert!(output.status.success(), "{}", combined_output(&output));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn needrestart_skips_lockkeeper_units_and_excluded_services() {
    let root = tempfile::tempdir().unwrap();
    let etc = root.path().join("etc/lockkeeper");
    fs::create_dir_all(&etc).unwrap();
    let config = "[services]\nnever = [\"postgresql*\"]\nby_reboot = [\"haproxy.service\"]\n\
                  [workloads]\nignore = [\"scratch-*\"]\n";
    fs::write(etc.join("lockkeeper.toml"), config).unwrap();
    let command = ConfigArgs::augment_args(clap::Command::new("config").no_binary_name(true));
    let args = command.get_matches_from(["show", "--json"]);
    let args = ConfigArgs::from_arg_matches(&args).unwrap();
    let mut config_json = Vec::new();
    config_command::run_config_command(&args, root.path(), &mut config_json, &mut Vec::new())
        .unwrap();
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
    assert_eq!(needrestart_restarts(&config_json, 0, &units), units[8..]);
    for (config_json, code) in [(&b""[..], 0), (b"{}", 0), (b"[", 0), (&config_json, 3)] {
        assert_eq!(needrestart_restarts(config_json, code, &units), [""; 0], "{code}");
    }
}

#[test]
fn hub_default_paths_match_its_unit_and_package() {
    let unit = read_shipped(HUB_UNIT);
    let state = unit_values(&unit, "StateDirectory")[0];
    let built_in = hub::HubSettings::default().embedded_path;
    assert_eq!(built_in.parent(), Some(Path::new("/var/lib").join(state).as_path()));
    assert!(hub::HUB_CONFIG_PATH.ends_with("/lockkeeper-hub/hub.toml"));
    let postinst = include_str!("../../debian/lockkeeper-hub.postinst");
    assert!(postinst.contains(&format!("config={}\n", hub::HUB_CONFIG_PATH)));
    assert!(shipped_path("hub/usr/share/lockkeeper-hub/hub.toml").exists());
}

#[test]
fn the_package_has_the_version_of_the_programs() {
    let changelog = Path::new(env!("CARGO_MANIFEST_DIR")).join("debian/changelog");
    let changelog = fs::read_to_string(changelog).unwrap();
    let first = changelog.lines().next().unwrap();
    let version = env!("CARGO_PKG_VERSION");
    assert!(first.starts_with(&format!("lockkeeper ({version})")), "{first}");
}
