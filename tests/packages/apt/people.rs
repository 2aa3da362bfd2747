//! Tests update checks with apt setups that are common on real machines: hooks, dead sources,
//! mirrors, keys and options. Like `apt-get upgrade`, the check must either succeed or say why it
//! cannot.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use lockkeeper_api::executor::CheckReport;
use lockkeeper_config::settings::Packages;
use lockkeeper_core::packages::choice::Origins;
use lockkeeper_packages::{
    apt::simulation::{self, Simulation},
    package_manager,
};
use support::server::Server;

use super::{
    archive::{Archive, Package, run},
    changes, check, check_by,
    system::System,
};

const BOOKWORM: &str = "ID=debian\nVERSION_ID=12\nVERSION_CODENAME=bookworm\n";

fn says<'a>(origin: &'a str, codename: &'a str) -> [(&'a str, &'a str); 4] {
    [("Origin", origin), ("Label", origin), ("Suite", codename), ("Codename", codename)]
}

/// A Debian system with an additional vendor archive. `base` is installed at 1.0, and Debian's
/// archive offers 1.1.
struct Usual {
    system: System,
    debian: Archive,
    vendor: Archive,
}

impl Usual {
    fn new() -> Self {
        let debian =
            Archive::that_says(&says("Debian", "bookworm"), &[Package::new("base", "1.0")]);
        let vendor = Archive::that_says(&says("Vendor", "bookworm"), &[Package::new("own", "1.0")]);
        let system = System::new(&debian);
        system.write("etc/os-release", BOOKWORM);
        let usual = Self { system, debian, vendor };
        usual.configure("APT::Default-Release", "");
        usual.system.add("vendor", &usual.vendor);
        usual.system.apt(&["update"]);
        usual.system.apt(&["install", "base", "own"]);
        usual.debian.publish(&[Package::new("base", "1.1")]);
        usual
    }

    /// Removes the lines of `apt.conf` that start with `old` (none if it is empty), and appends
    /// `new`.
    fn configure(&self, old: &str, new: &str) {
        let text = self.system.read("etc/apt.conf");
        let lines = text.lines().filter(|line| old.is_empty() || !line.starts_with(old));
        let text: Vec<&str> = lines.chain([new]).collect();
        self.system.write("etc/apt.conf", &(text.join("\n") + "\n"));
    }

    async fn check(&self) -> Result<CheckReport, String> {
        let own = |packages: &mut Packages| packages.origins = Origins::Distribution;
        check_by(&self.system.layout, own).await.map_err(|error| error.to_string())
    }

    /// Runs a check, and returns the planned changes and the texts of its warnings.
    async fn planned(&self) -> (Vec<String>, Vec<String>) {
        let report = self.check().await.unwrap();
        let notes = report.notes.iter().map(|note| note.text.clone()).collect();
        (report.plan.as_ref().map(changes).unwrap_or_default(), notes)
    }

    async fn finds_the_update(&self) {
        assert_eq!(self.planned().await, (vec!["base 1.0 1.1".to_owned()], Vec::new()));
    }

    /// Asserts that a check plans nothing and has one warning, about Debian's source. Returns that
    /// warning.
    async fn broken_source(&self) -> String {
        let (found, notes) = self.planned().await;
        assert_eq!((found.len(), notes.len()), (0, 1), "{found:?} {notes:?}");
        notes.concat()
    }

    /// Runs `apt-get update` asynchronously, so that the test's HTTP server can respond meanwhile.
    async fn update(&self, options: &[&str]) {
        let mut apt_get = tokio::process::Command::from(self.system.program("apt-get"));
        let done = apt_get.args(["-q", "update"]).args(options).output().await.unwrap();
        assert!(done.status.success(), "{done:?}");
    }
}

#[tokio::test]
async fn hooks_of_a_refresh_that_write_elsewhere_are_nothing_to_a_check() {
    let usual = Usual::new();
    for hook in ["Post-Invoke", "Post-Invoke-Success", "Pre-Invoke"] {
        let hook = format!("APT::Update::{hook} {{ \"date > /nowhere/apt-stamp\"; }};");
        usual.configure("APT::Update", &hook);
        usual.finds_the_update().await;
        // Staging must work too, because apt reads the staged packages as an archive.
        super::staged(&usual.system).await;
    }
}

#[tokio::test]
async fn a_disc_that_the_machine_was_installed_from_is_passed_over() {
    let usual = Usual::new();
    let disc = "deb cdrom:[Debian GNU/Linux 12.0.0 _Bookworm_ - Official amd64]/ bookworm main\n";
    usual.system.write("etc/apt/sources.list", &(disc.to_owned() + &usual.debian.source()));
    usual.finds_the_update().await;
    usual.finds_the_update().await;
}

#[tokio::test]
async fn the_second_of_two_mirrors_serves_when_the_first_is_dead() {
    let usual = Usual::new();
    let server = Server::of(usual.debian.path()).await;
    let list = usual.system.root().join("etc/apt/mirrors/debian.list");
    let servers = format!("http://127.0.0.1:1/debian\tpriority:1\n{}\tpriority:2\n", server.url);
    usual.system.write("etc/apt/mirrors/debian.list", &servers);
    let source = format!("deb mirror+file:{} ./\n", list.display());
    usual.system.write("etc/apt/sources.list", &source);
    // Use apt's usual number of retries; the test system sets it to 0.
    usual.configure("Acquire::Retries", "Acquire::Retries \"3\";");
    usual.finds_the_update().await;
    let by_site = |packages: &mut Packages| {
        packages.origins = Origins::Patterns(vec!["site=localhost".to_owned()]);
    };
    let report = check_by(&usual.system.layout, by_site).await.unwrap();
    let plan = report.plan.expect("a plan");
    let without = lockkeeper_config::settings::WithoutWayBack::Allow;
    lockkeeper_executor::packages::stage::stage(&usual.system.layout, &plan.id, without)
        .await
        .unwrap();
}

#[tokio::test]
async fn only_lists_of_packages_are_fetched() {
    let usual = Usual::new();
    let contents = "Acquire::IndexTargets::deb::Contents-deb { MetaKey \"Contents\"; flatMetaKey \"Contents\"; \
                    ShortDescription \"Contents\"; Description \"Contents\"; };";
    usual.configure("", contents);
    let file = usual.debian.path().join("Contents");
    fs::write(&file, "usr/bin/x  x\n").unwrap();
    usual.debian.index(&[]);
    fs::remove_file(file).unwrap();
    usual.finds_the_update().await;
}

#[tokio::test]
async fn a_changed_label_that_was_accepted_for_the_system_is_accepted() {
    let mut usual = Usual::new();
    let without_label = [("Origin", "Debian"), ("Suite", "bookworm"), ("Codename", "bookworm")];
    usual.debian = Archive::that_says(&without_label, &[Package::new("base", "1.1")]);
    usual.system.add("debian", &usual.debian);
    usual.system.write("etc/apt/sources.list.d/debian.list", "");
    let server = Server::of(usual.debian.path()).await;
    usual.system.write("etc/apt/sources.list", &format!("deb {} ./\n", server.url));
    usual.update(&[]).await;
    usual.finds_the_update().await;
    usual.debian.index(&[("Label", "Another")]);
    let error = usual.broken_source().await;
    assert!(error.contains("changed its 'Label' value"), "{error}");
    usual.update(&["--allow-releaseinfo-change"]).await;
    usual.finds_the_update().await;
}

#[tokio::test]
async fn a_key_that_apt_cannot_read_is_named_with_its_cure() {
    let usual = Usual::new();
    let key = usual.system.root().join("etc/apt/trusted.gpg.d/lab.gpg");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    let error = usual.broken_source().await;
    assert!(error.contains(&format!("chmod 644 {}", key.display())), "{error}");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    usual.finds_the_update().await;
}

#[tokio::test]
async fn an_archive_that_two_files_name_with_different_keys_is_told_with_both() {
    let usual = Usual::new();
    for (file, key) in [("sources.list", "lab"), ("sources.list.d/twice.list", "vendor")] {
        let key = usual.system.root().join(format!("etc/apt/trusted.gpg.d/{key}.gpg"));
        let path = usual.debian.path().display();
        let source = format!("deb [signed-by={}] file:{path} ./\n", key.display());
        usual.system.write(&format!("etc/apt/{file}"), &source);
    }
    let error = usual.check().await.unwrap_err();
    assert!(error.contains("etc/apt/sources.list and in "), "{error}");
    assert!(error.contains("etc/apt/sources.list.d/twice.list"), "{error}");
}

#[tokio::test]
async fn a_preferred_release_does_not_hide_its_security_updates() {
    let usual = Usual::new();
    usual.configure("", "APT::Default-Release \"bookworm\";");
    let fixed = [Package::new("base", "1.2")];
    let says = says("Debian", "bookworm-security");
    let security = Archive::that_says(&says, &fixed);
    usual.system.add("security", &security);
    assert_eq!(usual.planned().await.0, ["base 1.0 1.2"]);
    // Other suites, such as backports, still rank below the default release.
    let next = Archive::that_says(
        &self::says("Debian", "bookworm-backports"),
        &[Package::new("base", "3")],
    );
    usual.system.add("next", &next);
    let all = check(&usual.system.layout).await.unwrap();
    assert_eq!(changes(&all.plan.unwrap()), ["base 1.0 1.2"]);
}

#[tokio::test]
async fn a_security_update_that_does_not_come_by_itself_is_known_as_one() {
    let usual = Usual::new();
    let fixed = [Package::new("base", "1.2").field("Conflicts", "own")];
    let security = Archive::that_says(&says("Debian", "bookworm-security"), &fixed);
    usual.system.add("security", &security);
    let report = usual.check().await.unwrap();
    let kept = report.kept_back.iter();
    let kept: Vec<_> = kept.map(|k| (&*k.name, k.why.code.as_str(), k.leaves_a_hole())).collect();
    assert_eq!(kept, [("base", "removes", true)], "{report:?}");
}

#[tokio::test]
async fn an_override_for_a_user_that_is_gone_is_told_before_the_machine_is_drained() {
    let usual = Usual::new();
    let against = async || {
        package_manager::of(&usual.system.layout)
            .unwrap()
            .against()
            .await
            .map(|why| why.to_string())
    };
    usual.system.write("etc/passwd", "root:x:0:0::/root:/bin/sh\n");
    usual.system.write("etc/group", "root:x:0:\nadm:x:4:\n");
    usual.system.write("var/lib/dpkg/statoverride", "root adm 750 /etc/a\n#12 root 750 /b\n");
    assert_eq!(against().await, None);
    usual.system.write(
        "var/lib/dpkg/statoverride",
        "root adm 750 /etc/a\nnagios root 4750 /usr/lib/my file\n",
    );
    let why = against().await.unwrap();
    assert!(
        why.contains("nagios") && why.ends_with("dpkg-statoverride --remove /usr/lib/my file"),
        "{why}"
    );
}

#[tokio::test]
async fn a_package_that_is_in_apts_way_is_named() {
    let usual = Usual::new();
    let folder = super::archive::open_dir();
    let old = Package::new("old-app", "1").field("Depends", "libssl1.0.0").build(folder.path());
    let install = |deb: &Path| {
        run(usual.system.dpkg().args(["--force-depends", "-i"]).arg(deb));
    };
    install(&old);
    let error = usual.check().await.unwrap_err();
    assert!(error.contains("old-app: Depends: libssl1.0.0 but it is not installable"), "{error}");
}

/// A change that an administrator has made to a machine's apt setup.
type Done = fn(&Usual);

/// Named apt setups to test. Each is reverted before the next one is applied.
const MACHINES: &[(&str, Done)] = &[
    ("default setup", |_| {}),
    ("a hook writes elsewhere", |usual| {
        usual.configured("APT::Update::Post-Invoke { \"date > /nowhere/apt-stamp\"; };");
    }),
    ("a cdrom source", |usual| {
        let disc = "deb cdrom:[Debian GNU/Linux 12.0.0 _Bookworm_]/ bookworm main\n";
        usual.system.write("etc/apt/sources.list", &(disc.to_owned() + &usual.debian.source()));
    }),
    ("a default release", |usual| usual.configured("APT::Default-Release \"bookworm\";")),
    ("no recommended packages", |usual| usual.configured("APT::Install-Recommends \"false\";")),
    ("upgrades may install new packages", |usual| {
        usual.configured("APT::Get::Upgrade-Allow-New \"true\";");
    }),
    ("always include phased updates", |usual| {
        usual.configured("APT::Get::Always-Include-Phased-Updates \"true\";");
    }),
    ("never include phased updates", |usual| {
        usual.configured("APT::Get::Never-Include-Phased-Updates \"true\";");
    }),
    ("holds", |usual| drop(usual.system.mark(&["hold", "base", "own"]))),
    ("a pin to the installed version", |usual| {
        let pin = "Package: base\nPin: version 1.0\nPin-Priority: 900\n";
        usual.system.write("etc/apt/preferences.d/people", pin);
    }),
    ("a source with a negative pin", |usual| {
        let pin = "Package: *\nPin: release o=Vendor\nPin-Priority: -1\n";
        usual.system.write("etc/apt/preferences.d/people", pin);
    }),
    ("a third-party source without InRelease", |usual| {
        fs::rename(usual.vendor.path().join("InRelease"), usual.vendor.path().join("gone"))
            .unwrap();
    }),
    ("quiet, assume-no and ignore-hold", |usual| {
        usual.configured("quiet \"2\";\nAPT::Get::Assume-No \"true\";\nAPT::Ignore-Hold \"true\";");
    }),
];

impl Usual {
    fn configured(&self, text: &str) {
        self.system.write("etc/apt/apt.conf.d/people", &(text.to_owned() + "\n"));
    }

    /// Returns the packages that plain `apt-get upgrade` would install, and those it would keep
    /// back.
    fn by_hand(&self) -> Simulation {
        // Ignore the exit status: some setups have a broken source.
        let _ = self.system.program("apt-get").args(["-q", "update"]).output().unwrap();
        let upgrade = ["-o", "quiet=1", "-o", "APT::Get::Assume-No=false", "-s", "upgrade"];
        simulation::parse(&run(self.system.program("apt-get").args(upgrade))).unwrap()
    }
}

#[tokio::test]
async fn whatever_apt_get_upgrade_would_install_is_planned_or_named_on_every_such_machine() {
    let usual = Usual::new();
    let first = |name: &str| Package::new(name, "1.0");
    let next = |name: &str| Package::new(name, "1.1");
    let names = ["grows", "halted", "pushes"];
    usual.debian.publish(&names.map(first));
    usual.system.apt(&["update"]);
    usual.system.apt(&[&["install"][..], &names].concat());
    usual.debian.publish(&[
        next("grows").field("Depends", "fresh"),
        first("fresh"),
        next("halted").field("Phased-Update-Percentage", "0"),
        next("pushes").field("Conflicts", "own"),
    ]);
    usual.vendor.publish(&[next("own")]);
    let sources = usual.system.read("etc/apt/sources.list");
    for (machine, done) in MACHINES {
        done(&usual);
        let by_hand = usual.by_hand();
        let report = usual.check().await.unwrap_or_else(|error| panic!("{machine}: {error}"));
        let planned = report.plan.iter().flat_map(|plan| &plan.packages);
        let planned: Vec<(&str, &str)> = planned.map(|p| (&*p.name, &*p.to)).collect();
        let kept = |name: &str| {
            report.kept_back.iter().any(|kept| kept.name == name && !kept.why.text.is_empty())
        };
        // Unlike the check, apt keeps using the old package list of a broken source.
        let vendor_is_named = report.notes.iter().any(|note| note.text.contains("vendor.list"));
        for wanted in by_hand.installs.iter().filter(|p| !(vendor_is_named && p.name == "own")) {
            let found = planned.contains(&(&wanted.name, &wanted.to)) || kept(&wanted.name);
            assert!(found, "{machine}: {wanted:?} is neither in {planned:?} nor in {report:?}");
        }
        for name in by_hand.kept.iter().chain(&by_hand.deferred) {
            let found = planned.iter().any(|(planned, _)| planned == name) || kept(name);
            assert!(found, "{machine}: apt keeps {name} back, but the report gives no reason: {report:?}");
        }
        // Keeping everything back would pass the assertions above, so `base` must be planned unless
        // it is held or pinned.
        let waits = ["holds", "a pin to the installed version"].contains(machine);
        assert_eq!(planned.contains(&("base", "1.1")), !waits, "{machine}: {report:?}");

        for file in ["etc/apt/apt.conf.d/people", "etc/apt/preferences.d/people"] {
            let _ = fs::remove_file(usual.system.root().join(file));
        }
        usual.system.write("etc/apt/sources.list", &sources);
        usual.vendor.index(&[]);
        usual.system.mark(&["unhold", "base", "own"]);
    }
}
