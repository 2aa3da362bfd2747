//! Tests `rebootctl migrate unattended-upgrades`, which reads the existing configuration through
//! apt's own parser.

use std::{fs, path::PathBuf, process::Output};

use lockkeeper_config::{
    reboot_times::RebootTimes,
    settings::{
        BatteryPolicy, LoggedInUsersPolicy, MeteredPolicy, OldKernelPolicy, Settings, Strategy,
        UnusedPolicy,
    },
};
use lockkeeper_core::packages::origin::{AptArchiveIdentity, LinuxDistribution};
use lockkeeper_selection::{CandidatePackage, PackageSelectionRules};
use serde_json::Value;
use tempfile::TempDir;

macro_rules! shipped {
    ($release:literal, $os:literal) => {
        (
            $release,
            [
                include_str!(concat!(
                    "../../fixtures/unattended-upgrades/",
                    $release,
                    "/50unattended-upgrades"
                )),
                include_str!(concat!(
                    "../../fixtures/unattended-upgrades/",
                    $release,
                    "/20auto-upgrades"
                )),
            ],
            $os,
        )
    };
}

/// For each distribution release: its name, the configuration files that unattended-upgrades ships,
/// and its os-release.
const SHIPPED: [(&str, [&str; 2], &str); 4] = [
    shipped!("debian-12", "ID=debian\nVERSION_CODENAME=bookworm\n"),
    shipped!("debian-13", "ID=debian\nVERSION_CODENAME=trixie\n"),
    shipped!("ubuntu-22.04", "ID=ubuntu\nVERSION_CODENAME=jammy\n"),
    shipped!("ubuntu-24.04", "ID=ubuntu\nVERSION_CODENAME=noble\n"),
];

const DROP_IN: &str = "etc/lockkeeper/conf.d/20-unattended-upgrades.toml";
const SWITCH_OVER_FILE: &str = "etc/apt/apt.conf.d/99lockkeeper";
const AUTOMATIC_REBOOT: &str = "Unattended-Upgrade::Automatic-Reboot \"true\";\n";

/// A temporary root directory with unattended-upgrades. apt is set up to read only files below that
/// root.
pub struct Machine(TempDir);

impl Machine {
    /// Creates a machine with Debian 12's defaults, and `extra_options` in a local apt
    /// configuration file.
    pub fn new(extra_options: &str) -> Self {
        Self::with_shipped_config(SHIPPED[0].1, extra_options)
    }

    fn with_shipped_config(shipped: [&str; 2], extra_options: &str) -> Self {
        let machine = Self::empty();
        machine.write("usr/bin/unattended-upgrade", "");
        machine.write("etc/apt/apt.conf.d/50unattended-upgrades", shipped[0]);
        machine.write("etc/apt/apt.conf.d/20auto-upgrades", shipped[1]);
        machine.write("etc/apt/apt.conf.d/52unattended-upgrades-local", extra_options);
        machine
    }

    pub fn empty() -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        machine.write("first.conf", &format!("Dir \"{}/\";\n", machine.path("").display()));
        fs::create_dir_all(machine.path("etc/apt/apt.conf.d")).unwrap();
        machine
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    pub fn apt_config(&self) -> PathBuf {
        self.path("first.conf")
    }

    pub fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Writes `lockkeeper.toml`, the administrator's own configuration file.
    fn configure(&self, text: &str) {
        self.write("etc/lockkeeper/lockkeeper.toml", text);
    }

    #[expect(clippy::disallowed_methods, reason = "runs the real binary")]
    pub fn migrate(&self, arguments: &[&str]) -> (i32, String) {
        let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_rebootctl"));
        program.args(["migrate", "unattended-upgrades", "--config-root"]).arg(self.0.path());
        program.arg("--apt-config").arg(self.apt_config()).args(arguments);
        let Output { status, stdout, stderr } = program.output().unwrap();
        let text = String::from_utf8(stdout).unwrap() + &String::from_utf8(stderr).unwrap();
        (status.code().unwrap(), text)
    }

    fn migrate_json(&self, arguments: &[&str]) -> (i32, Value) {
        let (code, text) = self.migrate(&[arguments, &["--json"]].concat());
        (code, serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")))
    }

    fn drop_in(&self) -> Option<String> {
        fs::read_to_string(self.path(DROP_IN)).ok()
    }

    fn settings(&self) -> Settings {
        lockkeeper_config::load_config(self.0.path()).unwrap().settings
    }

    /// Returns the value of an option as `apt-config shell` prints it.
    #[expect(clippy::disallowed_methods, reason = "runs the real apt-config")]
    fn apt_option(&self, option: &str) -> String {
        let mut command = std::process::Command::new("apt-config");
        command.args(["shell", "IT", option]).env("APT_CONFIG", self.apt_config());
        String::from_utf8(command.output().unwrap().stdout).unwrap().trim().to_owned()
    }
}

fn unmigrated_options(document: &Value) -> Vec<&str> {
    let left = document["left"].as_array().unwrap();
    left.iter().map(|left| left["option"].as_str().unwrap()).collect()
}

/// Returns the Release metadata of an apt archive.
fn archive(origin: &str, suite: &str, codename: &str, label: &str) -> AptArchiveIdentity {
    AptArchiveIdentity {
        origin: origin.into(),
        label: label.into(),
        suite: suite.into(),
        codename: codename.into(),
        component: "main".into(),
        site: "archive.example.com".into(),
        base: String::new(),
    }
}

/// Returns sample archives for `release`, each with whether unattended-upgrades installs from it by
/// default.
fn archives(release: &str) -> Vec<(AptArchiveIdentity, bool)> {
    let debian = |name: &str| {
        let official = |suffix: &str, label| {
            archive("Debian", &format!("stable{suffix}"), &format!("{name}{suffix}"), label)
        };
        vec![
            (official("", "Debian"), true),
            (official("-security", "Debian-Security"), true),
            (official("-updates", "Debian"), false),
            (official("-proposed-updates", "Debian"), false),
            (archive("Debian", "testing", "forky", "Debian"), false),
            (archive("Debian Backports", "x", &format!("{name}-backports"), "x"), false),
            (archive("Docker", name, "", "Docker CE"), false),
        ]
    };
    let ubuntu = |name: &str| {
        let official =
            |origin, suffix: &str| archive(origin, &format!("{name}{suffix}"), name, "Ubuntu");
        vec![
            (official("Ubuntu", ""), true),
            (official("Ubuntu", "-security"), true),
            (official("UbuntuESMApps", "-apps-security"), true),
            (official("UbuntuESM", "-infra-security"), true),
            (official("Ubuntu", "-updates"), false),
            (official("Ubuntu", "-proposed"), false),
            (official("Ubuntu", "-backports"), false),
            (archive("Docker", name, "", "Docker CE"), false),
        ]
    };
    match release {
        "debian-12" => debian("bookworm"),
        "debian-13" => debian("trixie"),
        "ubuntu-22.04" => ubuntu("jammy"),
        _ => ubuntu("noble"),
    }
}

#[test]
fn default_configurations_migrate_to_the_same_archives_on_every_release() {
    for (release, shipped, os) in SHIPPED {
        let machine = Machine::with_shipped_config(shipped, "");
        let (code, text) = machine.migrate(&[]);
        assert_eq!(code, 0, "{text}");
        let toml = machine.drop_in().unwrap();
        let settings = machine.settings();
        assert_eq!(
            (settings.strategy, &settings.reboot.when),
            (Strategy::Reboot, &RebootTimes::Manual)
        );
        assert_eq!(settings.packages.remove_unused, UnusedPolicy::New);
        let rules = PackageSelectionRules::new(
            &settings.packages.origins,
            LinuxDistribution::parse_os_release(os),
        )
        .unwrap();
        for (archive, taken) in archives(release) {
            let releases = std::slice::from_ref(&archive);
            let package =
                CandidatePackage { name: "a", arch: "all", version: "1", is_new: false, releases };
            assert_eq!(rules.keep_back_reason(package).is_none(), taken, "{release}: {archive:?}");
        }
        assert_eq!(machine.migrate(&[]).0, 0, "a rerun accepts the existing drop-in");
        assert_eq!(machine.drop_in().unwrap(), toml);
        let named = text.contains("DevRelease \"auto\"");
        assert_eq!(named, release.starts_with("ubuntu"), "{text}");
    }
}

#[test]
fn a_dry_run_shows_the_changes_and_writes_nothing() {
    let machine = Machine::new(AUTOMATIC_REBOOT);
    let (code, text) = machine.migrate(&["--dry-run", "--switch-over"]);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("toml would be written") && text.contains("o=Debian"), "{text}");
    assert!(text.contains("99lockkeeper would be written"), "{text}");
    assert!(!machine.path("etc/lockkeeper").exists());
    assert!(!machine.path(SWITCH_OVER_FILE).exists());
}

#[test]
fn supported_options_are_migrated_and_the_rest_listed() {
    let extra_options = "Unattended-Upgrade::Package-Blacklist { \"linux-\"; \"(lib)?xen(store)?\"; };\n\
                Unattended-Upgrade::Package-Whitelist { \"libstdc\\+\\+6$\"; \"linux\"; \"xen\"; };\n\
                Unattended-Upgrade::Automatic-Reboot-Time \"03:30\";\n\
                Unattended-Upgrade::Update-Days { \"Mon\"; \"Fri\"; };\n\
                Unattended-Upgrade::Mail \"root\";\n\
                Unattended-Upgrade::Something-New \"7\";\n\
                Unattended-Upgrade::Remove-Unused-Kernel-Packages \"false\";\n";
    let machine = Machine::new(&format!("{AUTOMATIC_REBOOT}{extra_options}"));
    machine.write("lib/systemd/system/apt-daily-upgrade.timer", "[Timer]\nOnCalendar=*-*-* 6:00\n");
    machine.write(
        "etc/systemd/system/apt-daily-upgrade.timer.d/a.conf",
        "[Timer]\nOnCalendar=\nOnCalendar=1:30\n",
    );
    let (code, document) = machine.migrate_json(&[]);
    assert_eq!(code, 0, "{document}");
    let unmigrated = unmigrated_options(&document);
    assert_eq!(unmigrated[1..], ["Unattended-Upgrade::Something-New \"7\""]);
    assert_eq!(document["still_on"], true);
    let settings = machine.settings();
    assert_eq!(settings.strategy, Strategy::Reboot);
    assert_eq!(
        settings.blockers.battery,
        BatteryPolicy::Wait,
        "the default of unattended-upgrades"
    );
    assert_eq!(
        settings.download.on_metered,
        MeteredPolicy::Wait,
        "the default of unattended-upgrades"
    );
    assert_eq!(settings.notify.mail_to, ["root"]);
    assert_eq!(settings.packages.old_kernels, OldKernelPolicy::Keep);
    assert_eq!(settings.packages.deny, ["linux-*", "libxen*", "xen*"]);
    assert_eq!(settings.packages.allow, ["libstdc++6", "linux*", "xen*"]);
    let window = &settings.windows[0];
    assert_eq!(window.start, jiff::civil::time(1, 30, 0, 0));
    assert!(machine.drop_in().unwrap().contains("\"03:30-05:30\""));
    assert_eq!(settings.windows.len(), 1);
}

#[test]
fn an_untranslatable_restriction_blocks_the_migration_until_resolved() {
    let extra_options = "Unattended-Upgrade::Package-Blacklist { \"(?!linux)\"; };\n\
                Unattended-Upgrade::Automatic-Reboot-WithUsers \"false\";\n";
    let machine = Machine::new(&format!("{AUTOMATIC_REBOOT}{extra_options}"));
    let (code, text) = machine.migrate(&["--switch-over"]);
    assert_eq!(code, 1, "{text}");
    let nothing = "Nothing is written until you have configured these in /etc/lockkeeper:\n  \
                   Unattended-Upgrade::Package-Blacklist";
    assert!(text.starts_with(nothing), "{text}");
    assert!(text.contains("Not switched over: resolve the options above first."), "{text}");
    assert_eq!(machine.drop_in(), None);
    assert!(!machine.path(SWITCH_OVER_FILE).exists());

    machine.configure("[packages]\ndeny = [\"a*\"]\n");
    let (code, document) = machine.migrate_json(&["--switch-over"]);
    assert_eq!(code, 0, "{document}");
    assert_eq!(machine.settings().strategy, Strategy::Reboot);
    assert_eq!(machine.settings().blockers.users, LoggedInUsersPolicy::Wait);
    assert_eq!(machine.settings().packages.deny, ["a*"]);
    assert!(machine.path(SWITCH_OVER_FILE).exists());
}

#[test]
fn the_administrators_settings_are_not_overridden() {
    let machine = Machine::new(AUTOMATIC_REBOOT);
    machine.configure("strategy = \"off\"\npackages.origins = \"security\"\n");
    let (code, text) = machine.migrate(&[]);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("packages.origins is already set in "), "{text}");
    assert!(text.contains("lockkeeper.toml:2:"), "{text}");
    assert_eq!(machine.settings().strategy, Strategy::Off);

    machine.write(DROP_IN, "# mine\n");
    for arguments in [&[][..], &["--dry-run"], &["--switch-over"]] {
        let (code, text) = machine.migrate(arguments);
        assert_eq!(code, 1, "{text}");
        assert!(text.contains("already exists with different content"), "{text}");
        assert!(text.contains("move any edits of yours into"), "{text}");
    }
    assert_eq!(machine.drop_in().unwrap(), "# mine\n");
}

#[test]
fn a_drop_in_that_would_not_load_is_not_written() {
    let machine = Machine::new("");
    machine.write("lib/systemd/system/apt-daily-upgrade.timer", "[Timer]\nOnCalendar=*-*-* 6:00\n");
    machine.configure("schedule.min_remaining = \"5h\"\n");
    let (code, text) = machine.migrate(&[]);
    assert_eq!(code, 3, "{text}");
    assert!(text.contains("window[0].length"), "{text}");
    assert_eq!(machine.drop_in(), None);
}

#[test]
fn the_switch_over_disables_unattended_upgrades_and_is_reversible() {
    let machine = Machine::new(&format!(
        "{AUTOMATIC_REBOOT}Unattended-Upgrade::InstallOnShutdown \"true\";\n"
    ));
    let (code, text) = machine.migrate(&["--switch-over"]);
    assert_eq!(code, 0, "{text}");
    let file = machine.path(SWITCH_OVER_FILE);
    let advice = format!("remove {}, set strategy = \"off\"", file.display());
    assert!(text.contains(&advice), "{text}");
    let apt_values = || {
        let options =
            ["APT::Periodic::Unattended-Upgrade", "Unattended-Upgrade::InstallOnShutdown"];
        options.map(|option| machine.apt_option(option))
    };
    assert_eq!(apt_values(), ["IT='0'", "IT='false'"]);
    let (_, text) = machine.migrate(&["--dry-run"]);
    assert!(text.contains("does not run here"), "{text}");
    fs::remove_file(file).unwrap();
    assert_eq!(apt_values(), ["IT='1'", "IT='true'"]);
}

#[test]
fn a_switch_over_that_another_apt_file_overrides_fails() {
    let on = "APT::Periodic::Unattended-Upgrade \"1\";\n";
    for path in ["etc/apt/apt.conf.d/99zz-local", "etc/apt/apt.conf"] {
        let machine = Machine::new(AUTOMATIC_REBOOT);
        machine.write(path, on);
        machine.write("etc/apt/apt.conf.d/99zz-other", "APT::Get::Assume-Yes \"true\";\n");
        let (code, text) = machine.migrate(&["--switch-over"]);
        assert_eq!(code, 1, "{text}");
        let by = format!("({}): remove that setting", machine.path(path).display());
        assert!(text.contains(&by), "{text}");
        assert!(text.contains("continues to run alongside lockkeeper"), "{text}");
        assert!(!machine.path(SWITCH_OVER_FILE).exists());
        assert!(machine.drop_in().is_some());
    }
}

#[test]
fn the_switch_over_is_refused_if_the_machine_would_get_no_updates() {
    let machine = Machine::new("");
    machine.configure("strategy = \"off\"\n");
    for arguments in [&["--switch-over", "--dry-run"][..], &["--switch-over"]] {
        let (code, text) = machine.migrate(arguments);
        assert_eq!(code, 1, "{text}");
        assert!(text.contains("Not switched over: strategy is \"off\""), "{text}");
        assert!(!machine.path(SWITCH_OVER_FILE).exists());
    }
    assert!(machine.drop_in().is_some());
    machine.configure("strategy = \"reboot\"\n");
    let (code, text) = machine.migrate(&["--switch-over"]);
    assert_eq!(code, 0, "{text}");
    assert!(machine.path(SWITCH_OVER_FILE).exists());
}

#[test]
fn written_files_are_world_readable_regardless_of_umask() {
    use std::os::unix::fs::PermissionsExt as _;
    let machine = Machine::new(AUTOMATIC_REBOOT);
    #[expect(clippy::disallowed_methods, reason = "runs the real binary with a strict umask")]
    let status = std::process::Command::new("sh")
        .args(["-c", "umask 077; exec \"$@\"", "sh", env!("CARGO_BIN_EXE_rebootctl")])
        .args(["migrate", "unattended-upgrades", "--switch-over", "--config-root"])
        .arg(machine.path(""))
        .arg("--apt-config")
        .arg(machine.apt_config())
        .output()
        .unwrap()
        .status;
    assert!(status.success());
    for path in [DROP_IN, SWITCH_OVER_FILE] {
        let mode = fs::metadata(machine.path(path)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o644, "{path}");
    }
}

#[test]
fn without_unattended_upgrades_there_is_nothing_to_migrate() {
    let machine = Machine::empty();
    let (code, text) = machine.migrate(&[]);
    assert_eq!(code, 0);
    assert!(text.starts_with("nothing to migrate"), "{text}");
    let (code, document) = machine.migrate_json(&["--switch-over"]);
    assert_eq!((code, &document["drop_in"]), (0, &Value::Null));
    assert!(!machine.path(SWITCH_OVER_FILE).exists());
}

#[test]
fn configured_but_uninstalled_unattended_upgrades_counts_as_off() {
    let machine = Machine::new("");
    fs::remove_file(machine.path("usr/bin/unattended-upgrade")).unwrap();
    let (code, document) = machine.migrate_json(&[]);
    assert_eq!((code, &document["still_on"]), (0, &Value::Bool(false)));
    assert!(machine.drop_in().is_some());
}

#[test]
fn the_drop_in_of_an_earlier_version_is_kept() {
    let machine = Machine::new("");
    let earlier = "# Written by `rebootctl migrate unattended-upgrades`. What is here counts before lockkeeper.toml.\n\
                   strategy = \"reboot\"\n";
    machine.write(DROP_IN, earlier);
    let (code, text) = machine.migrate(&["--switch-over"]);
    assert!(code == 0 && text.contains("an earlier version has written"), "{text}");
    assert_eq!(machine.drop_in().unwrap(), earlier);

    let machine = Machine::new("Unattended-Upgrade::Package-Blacklist { \"^(?!lib)\"; };\n");
    machine.write(DROP_IN, earlier);
    let (code, text) = machine.migrate(&["--switch-over"]);
    assert!(code != 0 && !machine.path(SWITCH_OVER_FILE).exists(), "{text}");
}

#[test]
fn an_escaped_comma_in_an_origin_is_kept() {
    let machine =
        Machine::new("Unattended-Upgrade::Allowed-Origins { \"Acme\\, Inc.:stable\"; };\n");
    assert_eq!(machine.migrate(&[]).0, 0);
    let os = LinuxDistribution::parse_os_release(SHIPPED[0].2);
    let rules = PackageSelectionRules::new(&machine.settings().packages.origins, os).unwrap();
    assert!(rules.allows_archive(&archive("Acme, Inc.", "stable", "", "")));
}
