//! Tests update checks with apt setups that are common on real machines: hooks, dead sources,
//! mirrors, keys and options. Like `apt-get upgrade`, the check must either succeed or say why it
//! cannot.

use std::{fs, future::poll_fn, os::unix::fs::PermissionsExt, path::Path};

use lockkeeper_api::executor::UpdateCheckReport;
use lockkeeper_apt::simulation::{self, Simulation};
use lockkeeper_config::settings::PackageSettings;
use lockkeeper_core::packages::{origin::AllowedOrigins, plan::Plan};
use lockkeeper_executor::package_manager;
use support::server::FileServer;

use super::{
    archive::{Archive, Package, run},
    check, check_with,
    system::System,
    version_changes,
};

const BOOKWORM: &str = "ID=debian\nVERSION_ID=12\nVERSION_CODENAME=bookworm\n";

fn release_fields<'a>(origin: &'a str, codename: &'a str) -> [(&'a str, &'a str); 4] {
    [("Origin", origin), ("Label", origin), ("Suite", codename), ("Codename", codename)]
}

/// A Debian system with an additional vendor archive. `base` is installed at 1.0, and Debian's
/// archive offers 1.1.
struct DebianHost {
    system: System,
    debian: Archive,
    vendor: Archive,
}

impl DebianHost {
    fn new() -> Self {
        let debian = Archive::with_release_fields(
            &release_fields("Debian", "bookworm"),
            &[Package::new("base", "1.0")],
        );
        let vendor = Archive::with_release_fields(
            &release_fields("Vendor", "bookworm"),
            &[Package::new("own", "1.0")],
        );
        let system = System::new(&debian);
        system.write("etc/os-release", BOOKWORM);
        let host = Self { system, debian, vendor };
        host.replace_apt_option("APT::Default-Release", "");
        host.system.add_source("vendor", &host.vendor);
        host.system.apt(&["update"]);
        host.system.apt(&["install", "base", "own"]);
        host.debian.publish(&[Package::new("base", "1.1")]);
        host
    }

    /// Removes the lines of `apt.conf` that start with `old` (none if it is empty), and appends
    /// `new`.
    fn replace_apt_option(&self, old: &str, new: &str) {
        let text = self.system.read("etc/apt.conf");
        let lines = text.lines().filter(|line| old.is_empty() || !line.starts_with(old));
        let text: Vec<&str> = lines.chain([new]).collect();
        self.system.write("etc/apt.conf", &(text.join("\n") + "\n"));
    }

    async fn check(&self) -> Result<UpdateCheckReport, String> {
        let set_origins =
            |packages: &mut PackageSettings| packages.origins = AllowedOrigins::Distribution;
        check_with(&self.system.layout, set_origins).await.map_err(|error| error.to_string())
    }

    /// Runs a check, and returns the planned changes and the texts of its warnings.
    async fn changes_and_warnings(&self) -> (Vec<String>, Vec<String>) {
        let report = self.check().await.unwrap();
        // This machine has no security archive.
        let notes = report.notes.iter().filter(|note| note.code != "no-security-source");
        let notes = notes.map(|note| note.text.to_string()).collect();
        (report.plan.as_ref().map_or_default(version_changes), notes)
    }

    async fn refusal_before_drain(&self, plan: &Plan) -> Option<String> {
        let manager = package_manager::detect_package_manager(&self.system.layout).unwrap();
        manager.foreseeable_install_refusal(&plan.id).await.map(|why| why.to_string())
    }

    async fn assert_finds_update(&self) {
        assert_eq!(
            self.changes_and_warnings().await,
            (vec!["base 1.0 1.1".to_owned()], Vec::new())
        );
    }

    /// Asserts that a check plans nothing and has one warning, about Debian's source. Returns that
    /// warning.
    async fn expect_source_warning(&self) -> String {
        let (found, notes) = self.changes_and_warnings().await;
        assert_eq!((found.len(), notes.len()), (0, 1), "{found:?} {notes:?}");
        notes.concat()
    }

    /// Runs `apt-get update` asynchronously, so that the test's HTTP server can respond meanwhile.
    async fn apt_get_update(&self, options: &[&str]) {
        let mut apt_get = tokio::process::Command::from(self.system.command("apt-get"));
        let output = apt_get.args(["-q", "update"]).args(options).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[tokio::test]
async fn a_proxy_that_only_logins_have_is_named_when_a_source_fails() {
    let host = DebianHost::new();
    host.system.write("etc/apt/sources.list.d/debian.list", "deb http://127.0.0.1:9 ./\n");
    host.system.write("etc/environment", "http_proxy=http://127.0.0.1:3128\n");
    let error = host.changes_and_warnings().await.1.concat();
    assert!(error.contains("the proxy in /etc/environment is not used"), "{error}");
}

#[tokio::test]
async fn apt_update_hooks_that_write_elsewhere_do_not_affect_a_check() {
    let host = DebianHost::new();
    for hook in ["Post-Invoke", "Post-Invoke-Success", "Pre-Invoke"] {
        let hook = format!("APT::Update::{hook} {{ \"date > /nowhere/apt-stamp\"; }};");
        host.replace_apt_option("APT::Update", &hook);
        host.assert_finds_update().await;
        // Staging must work too, because apt reads the staged packages as an archive.
        super::check_and_stage(&host.system).await;
    }
}

#[tokio::test]
async fn a_cdrom_source_is_skipped() {
    let host = DebianHost::new();
    let disc = "deb cdrom:[Debian GNU/Linux 12.0.0 _Bookworm_ - Official amd64]/ bookworm main\n";
    host.system.write("etc/apt/sources.list", &(disc.to_owned() + &host.debian.source_line()));
    host.assert_finds_update().await;
    host.assert_finds_update().await;
}

#[tokio::test]
async fn the_second_mirror_is_used_when_the_first_is_down() {
    let host = DebianHost::new();
    let server = FileServer::serve(host.debian.path()).await;
    let list = host.system.root().join("etc/apt/mirrors/debian.list");
    let servers = format!("http://127.0.0.1:1/debian\tpriority:1\n{}\tpriority:2\n", server.url);
    host.system.write("etc/apt/mirrors/debian.list", &servers);
    let source = format!("deb mirror+file:{} ./\n", list.display());
    host.system.write("etc/apt/sources.list", &source);
    // Use apt's usual number of retries; the test system sets it to 0.
    host.replace_apt_option("Acquire::Retries", "Acquire::Retries \"3\";");
    host.assert_finds_update().await;
    let by_site = |packages: &mut PackageSettings| {
        packages.origins = AllowedOrigins::Patterns(vec!["site=localhost".to_owned()]);
    };
    let report = check_with(&host.system.layout, by_site).await.unwrap();
    let plan = report.plan.expect("a plan");
    let rollback_policy = lockkeeper_config::settings::NoRollbackPolicy::Allow;
    lockkeeper_executor::packages::stage::stage_plan_packages(
        &host.system.layout,
        &plan.id,
        rollback_policy,
    )
    .await
    .unwrap();
}

#[tokio::test]
async fn only_package_lists_are_downloaded() {
    let host = DebianHost::new();
    let contents = "Acquire::IndexTargets::deb::Contents-deb { MetaKey \"Contents\"; flatMetaKey \"Contents\"; \
                    ShortDescription \"Contents\"; Description \"Contents\"; };";
    host.replace_apt_option("", contents);
    let file = host.debian.path().join("Contents");
    fs::write(&file, "usr/bin/x  x\n").unwrap();
    host.debian.rebuild_index(&[]);
    fs::remove_file(file).unwrap();
    host.assert_finds_update().await;
}

#[tokio::test]
async fn a_changed_release_label_is_accepted_once_the_admin_has_accepted_it() {
    let mut host = DebianHost::new();
    let without_label = [("Origin", "Debian"), ("Suite", "bookworm"), ("Codename", "bookworm")];
    host.debian = Archive::with_release_fields(&without_label, &[Package::new("base", "1.1")]);
    host.system.add_source("debian", &host.debian);
    host.system.write("etc/apt/sources.list.d/debian.list", "");
    let server = FileServer::serve(host.debian.path()).await;
    host.system.write("etc/apt/sources.list", &format!("deb {} ./\n", server.url));
    host.apt_get_update(&[]).await;
    host.assert_finds_update().await;
    host.debian.rebuild_index(&[("Label", "Another")]);
    let error = host.expect_source_warning().await;
    assert!(error.contains("changed its 'Label' value"), "{error}");
    host.apt_get_update(&["--allow-releaseinfo-change"]).await;
    host.assert_finds_update().await;
}

#[tokio::test]
async fn an_unreadable_key_is_reported_with_the_command_that_fixes_it() {
    let host = DebianHost::new();
    let key = host.system.root().join("etc/apt/trusted.gpg.d/lab.gpg");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    let error = host.expect_source_warning().await;
    assert!(error.contains(&format!("chmod 644 {}", key.display())), "{error}");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    host.assert_finds_update().await;
}

#[tokio::test]
async fn a_signed_by_conflict_names_both_source_files() {
    let host = DebianHost::new();
    for (file, key) in [("sources.list", "lab"), ("sources.list.d/twice.list", "vendor")] {
        let key = host.system.root().join(format!("etc/apt/trusted.gpg.d/{key}.gpg"));
        let path = host.debian.path().display();
        let source = format!("deb [signed-by={}] file:{path} ./\n", key.display());
        host.system.write(&format!("etc/apt/{file}"), &source);
    }
    let error = host.check().await.unwrap_err();
    assert!(error.contains("etc/apt/sources.list and in "), "{error}");
    assert!(error.contains("etc/apt/sources.list.d/twice.list"), "{error}");
}

#[tokio::test]
async fn a_default_release_does_not_hide_its_security_updates() {
    let host = DebianHost::new();
    host.replace_apt_option("", "APT::Default-Release \"bookworm\";");
    let fixed = [Package::new("base", "1.2")];
    let fields = release_fields("Debian", "bookworm-security");
    let security = Archive::with_release_fields(&fields, &fixed);
    host.system.add_source("security", &security);
    assert_eq!(host.changes_and_warnings().await.0, ["base 1.0 1.2"]);
    // Other suites, such as backports, still rank below the default release.
    let next = Archive::with_release_fields(
        &self::release_fields("Debian", "bookworm-backports"),
        &[Package::new("base", "3")],
    );
    host.system.add_source("next", &next);
    let all = check(&host.system.layout).await.unwrap();
    assert_eq!(version_changes(&all.plan.unwrap()), ["base 1.0 1.2"]);
}

#[tokio::test]
async fn a_kept_back_security_update_is_flagged_as_a_security_update() {
    let host = DebianHost::new();
    let fixed = [Package::new("base", "1.2").field("Conflicts", "own")];
    let security =
        Archive::with_release_fields(&release_fields("Debian", "bookworm-security"), &fixed);
    host.system.add_source("security", &security);
    let report = host.check().await.unwrap();
    let kept = report.kept_back.iter();
    let kept: Vec<_> =
        kept.map(|k| (&*k.name, k.why.code.as_str(), k.is_blocked_security_update())).collect();
    assert_eq!(kept, [("base", "removes", true)], "{report:?}");
}

#[tokio::test]
async fn a_pin_that_is_newer_than_the_plan_refuses_it_until_the_next_check() {
    let host = DebianHost::new();
    let pin = |name: &str| format!("Package: {name}\nPin: version 1.0\nPin-Priority: 1001\n");
    let plan = host.check().await.unwrap().plan.unwrap();
    // A new file, an edit in place, and the main file.
    let part = "etc/apt/preferences.d/own";
    for (path, name) in [(part, "own"), (part, "other"), ("etc/apt/preferences", "own")] {
        assert_eq!(host.refusal_before_drain(&plan).await, None);
        host.system.write(path, &pin(name));
        let why = host.refusal_before_drain(&plan).await.unwrap();
        assert!(why.ends_with("apt's pins were edited"), "{why}");
        assert_eq!(host.check().await.unwrap().plan.as_ref(), Some(&plan));
    }
    assert_eq!(host.refusal_before_drain(&plan).await, None);
    host.system.write("etc/apt/preferences", &pin("base"));
    assert_eq!(host.check().await.unwrap().plan, None);
}

#[tokio::test]
async fn a_pin_that_is_written_during_a_check_is_not_overridden() {
    let host = DebianHost::new();
    // Write the pin later and later, until apt no longer sees it.
    for mut wake_ups_left in (1_i32..).step_by(3) {
        host.system.write("etc/apt/preferences", "");
        let mut check = Box::pin(host.check());
        let report = poll_fn(|context| {
            let result = check.as_mut().poll(context);
            wake_ups_left -= 1;
            if wake_ups_left == 0 || (wake_ups_left > 0 && result.is_ready()) {
                let pin = "Package: base\nPin: version 1.0\nPin-Priority: 1001\n";
                host.system.write("etc/apt/preferences", pin);
            }
            result
        })
        .await;
        if let Ok(UpdateCheckReport { plan: Some(plan), .. }) = report {
            let why = host.refusal_before_drain(&plan).await.unwrap();
            assert!(why.ends_with("apt's pins were edited"), "{why}");
            break;
        }
    }
}

#[tokio::test]
async fn pins_that_a_hook_or_a_tool_writes_again_do_not_block_updates() {
    let host = DebianHost::new();
    let path = "etc/apt/preferences.d/generated";
    host.system.write(path, "");
    let file = host.system.layout.root().join(path);
    host.write_apt_config(&format!(
        "APT::Update::Pre-Invoke {{ \"date +'# %N' > {}\"; }};",
        file.display()
    ));
    let plan = host.check().await.unwrap().plan.unwrap();
    let text = host.system.read(path);
    assert!(text.starts_with("# "), "the hook has run: {text}");
    host.system.write(path, &text);
    assert_eq!(host.refusal_before_drain(&plan).await, None);
}

#[tokio::test]
async fn a_broken_apt_configuration_is_not_reported_as_an_edit_of_the_pins() {
    let host = DebianHost::new();
    let plan = host.check().await.unwrap().plan.unwrap();
    host.replace_apt_option("", "not a valid option");
    let why = host.refusal_before_drain(&plan).await.unwrap();
    assert!(
        why.starts_with("apt's pins cannot be read: ") && why.contains("Syntax error"),
        "{why}"
    );
}

#[tokio::test]
async fn a_hold_on_a_package_of_the_plan_is_reported_before_the_drain() {
    let host = DebianHost::new();
    let plan = host.check().await.unwrap().plan.unwrap();
    host.system.apt_mark(&["hold", "own"]);
    assert_eq!(host.refusal_before_drain(&plan).await, None);
    host.system.apt_mark(&["hold", "base"]);
    let why = host.refusal_before_drain(&plan).await.unwrap();
    assert!(why.ends_with("base is on hold"), "{why}");
    assert_eq!(host.check().await.unwrap().plan, None);
}

#[tokio::test]
async fn a_statoverride_for_a_deleted_user_is_reported_before_the_drain() {
    let host = DebianHost::new();
    let plan = host.check().await.unwrap().plan.unwrap();
    let find_blocker = async || host.refusal_before_drain(&plan).await;
    host.system.write("etc/passwd", "root:x:0:0::/root:/bin/sh\n");
    host.system.write("etc/group", "root:x:0:\nadm:x:4:\n");
    host.system.write("var/lib/dpkg/statoverride", "root adm 750 /etc/a\n#12 root 750 /b\n");
    assert_eq!(find_blocker().await, None);
    host.system.write(
        "var/lib/dpkg/statoverride",
        "root adm 750 /etc/a\nnagios root 4750 /usr/lib/my file\n",
    );
    let why = find_blocker().await.unwrap();
    assert!(
        why.contains("nagios") && why.ends_with("dpkg-statoverride --remove /usr/lib/my file`"),
        "{why}"
    );
}

#[tokio::test]
async fn an_installed_package_with_unmet_dependencies_is_named_in_the_error() {
    let host = DebianHost::new();
    let dir = super::archive::readable_temp_dir();
    let old = Package::new("old-app", "1").field("Depends", "libssl1.0.0").build(dir.path());
    let install = |deb: &Path| {
        run(host.system.dpkg().args(["--force-depends", "-i"]).arg(deb));
    };
    install(&old);
    let error = host.check().await.unwrap_err();
    assert!(error.contains("old-app: Depends: libssl1.0.0 but it is not installable"), "{error}");
}

/// A change that an administrator has made to a machine's apt setup.
type Customization = fn(&DebianHost);

/// Named apt setups to test. Each is reverted before the next one is applied.
const APT_SETUPS: &[(&str, Customization)] = &[
    ("default setup", |_| {}),
    ("a hook writes elsewhere", |host| {
        host.write_apt_config("APT::Update::Post-Invoke { \"date > /nowhere/apt-stamp\"; };");
    }),
    ("a cdrom source", |host| {
        let disc = "deb cdrom:[Debian GNU/Linux 12.0.0 _Bookworm_]/ bookworm main\n";
        host.system.write("etc/apt/sources.list", &(disc.to_owned() + &host.debian.source_line()));
    }),
    ("a default release", |host| host.write_apt_config("APT::Default-Release \"bookworm\";")),
    ("no recommended packages", |host| host.write_apt_config("APT::Install-Recommends \"false\";")),
    ("upgrades may install new packages", |host| {
        host.write_apt_config("APT::Get::Upgrade-Allow-New \"true\";");
    }),
    ("always include phased updates", |host| {
        host.write_apt_config("APT::Get::Always-Include-Phased-Updates \"true\";");
    }),
    ("never include phased updates", |host| {
        host.write_apt_config("APT::Get::Never-Include-Phased-Updates \"true\";");
    }),
    ("holds", |host| drop(host.system.apt_mark(&["hold", "base", "own"]))),
    ("a pin to the installed version", |host| {
        let pin = "Package: base\nPin: version 1.0\nPin-Priority: 900\n";
        host.system.write("etc/apt/preferences.d/people", pin);
    }),
    ("a source with a negative pin", |host| {
        let pin = "Package: *\nPin: release o=Vendor\nPin-Priority: -1\n";
        host.system.write("etc/apt/preferences.d/people", pin);
    }),
    ("a third-party source without InRelease", |host| {
        fs::rename(host.vendor.path().join("InRelease"), host.vendor.path().join("gone")).unwrap();
    }),
    ("quiet, assume-no and ignore-hold", |host| {
        host.write_apt_config(
            "quiet \"2\";\nAPT::Get::Assume-No \"true\";\nAPT::Ignore-Hold \"true\";",
        );
    }),
];

impl DebianHost {
    fn write_apt_config(&self, text: &str) {
        self.system.write("etc/apt/apt.conf.d/people", &(text.to_owned() + "\n"));
    }

    /// Returns the packages that plain `apt-get upgrade` would install, and those it would keep
    /// back.
    fn simulate_apt_upgrade(&self) -> Simulation {
        // Ignore the exit status: some setups have a broken source.
        let _ = self.system.command("apt-get").args(["-q", "update"]).output().unwrap();
        let upgrade = ["-o", "quiet=1", "-o", "APT::Get::Assume-No=false", "-s", "upgrade"];
        simulation::parse_apt_simulation(&run(self.system.command("apt-get").args(upgrade)))
            .unwrap()
    }
}

#[tokio::test]
async fn every_update_of_apt_get_upgrade_is_planned_or_explained_in_each_setup() {
    let host = DebianHost::new();
    let first = |name: &str| Package::new(name, "1.0");
    let next = |name: &str| Package::new(name, "1.1");
    let names = ["grows", "halted", "pushes"];
    host.debian.publish(&names.map(first));
    host.system.apt(&["update"]);
    host.system.apt(&[&["install"][..], &names].concat());
    host.debian.publish(&[
        next("grows").field("Depends", "fresh"),
        first("fresh"),
        next("halted").field("Phased-Update-Percentage", "0"),
        next("pushes").field("Conflicts", "own"),
    ]);
    host.vendor.publish(&[next("own")]);
    let sources = host.system.read("etc/apt/sources.list");
    for (setup, customize) in APT_SETUPS {
        customize(&host);
        let simulated = host.simulate_apt_upgrade();
        let report = host.check().await.unwrap_or_else(|error| panic!("{setup}: {error}"));
        let planned = report.plan.iter().flat_map(|plan| &plan.packages);
        let planned: Vec<(&str, &str)> = planned.map(|p| (&*p.name, &*p.to)).collect();
        let kept = |name: &str| {
            report.kept_back.iter().any(|kept| kept.name == name && !kept.why.text.is_empty())
        };
        // Unlike the check, apt keeps using the old package list of a broken source.
        let vendor_is_named = report.notes.iter().any(|note| note.text.contains("vendor.list"));
        for wanted in simulated.installs.iter().filter(|p| !(vendor_is_named && p.name == "own")) {
            let found = planned.contains(&(&wanted.name, &wanted.to)) || kept(&wanted.name);
            assert!(found, "{setup}: {wanted:?} is neither in {planned:?} nor in {report:?}");
        }
        for name in simulated.kept.iter().chain(&simulated.deferred) {
            let found = planned.iter().any(|(planned, _)| planned == name) || kept(name);
            assert!(
                found,
                "{setup}: apt keeps {name} back, but the report gives no reason: {report:?}"
            );
        }
        // Keeping everything back would pass the assertions above, so `base` must be planned unless
        // it is held or pinned.
        let is_base_blocked = ["holds", "a pin to the installed version"].contains(setup);
        assert_eq!(planned.contains(&("base", "1.1")), !is_base_blocked, "{setup}: {report:?}");

        for file in ["etc/apt/apt.conf.d/people", "etc/apt/preferences.d/people"] {
            let _ = fs::remove_file(host.system.root().join(file));
        }
        host.system.write("etc/apt/sources.list", &sources);
        host.vendor.rebuild_index(&[]);
        host.system.apt_mark(&["unhold", "base", "own"]);
    }
}

#[tokio::test]
async fn a_machine_needs_the_security_archive_of_a_supported_release() {
    let host = DebianHost::new();
    let missing = async || {
        let notes = host.check().await.unwrap().notes;
        notes
            .iter()
            .filter(|note| note.code == "no-security-source")
            .map(|note| note.text.to_string())
            .collect::<String>()
    };
    assert!(missing().await.contains("bookworm-security: add it to apt's sources"));
    let archive = |codename| {
        Archive::with_release_fields(
            &release_fields("Debian", codename),
            &[Package::new("fix", "1.0")],
        )
    };
    let (of_other_release, own) = (archive("bullseye-security"), archive("bookworm-security"));
    host.system.add_source("old", &of_other_release);
    // A broken source is the one cause, if it is the security archive.
    for (suite, is_missing) in [("bookworm-security", false), ("vendor", true)] {
        let entry = format!("deb file:/nowhere/security-tools {suite} main\n");
        host.system.write("etc/apt/sources.list.d/broken.list", &entry);
        assert_eq!(missing().await.contains("bookworm-security"), is_missing, "{suite}");
        assert!(host.changes_and_warnings().await.1.concat().contains(suite));
    }
    host.system.add_source("security", &own);
    host.system
        .write("etc/apt/sources.list.d/broken.list", "deb file:/nowhere vendor-security main\n");
    assert_eq!(missing().await, "");
    for (priority, is_too_low) in [(-1, true), (50, true), (500, false)] {
        let pin =
            format!("Package: *\nPin: release n=bookworm-security\nPin-Priority: {priority}\n");
        host.system.write("etc/apt/preferences.d/security", &pin);
        assert_eq!(missing().await.contains("pinned too low"), is_too_low, "{priority}");
    }
    for (end, expected) in [
        ("2999-01-01", ""),
        (
            "2020-01-01",
            "bookworm has had no security fixes since 2020-01-01: upgrade to a newer release",
        ),
    ] {
        let table =
            format!("version,codename,series,eol,eol-lts\n12,Bookworm,bookworm,2019-01-01,{end}\n");
        host.system.write("usr/share/distro-info/debian.csv", &table);
        assert_eq!(missing().await, expected);
    }
}
