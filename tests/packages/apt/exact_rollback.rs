//! Tests that a rollback restores the whole system, except for changes made by others after the
//! update.
//!
//! The scenarios in `tests/cluster` cover exact rollbacks with real packages. This module covers
//! the rare cases.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink},
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_apt::{exact::preview_etc_changes, repository};
use lockkeeper_core::packages::plan::Plan;
use lockkeeper_packages::{
    durable,
    plans::{self, TransactionDirection},
    rollback_plan::RestoreMethod,
};
use rustix::fs::XattrFlags;

use super::{
    apply,
    archive::{Archive, Package, run},
    check_and_stage, failure_reason, roll_back,
    system::System,
};

const PASSWD: &str = "root:x:0:0::/root:/bin/sh\n";
/// The `security.capability` attribute value for `cap_net_raw=ep`.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Maps each path to a description of its type, owner, mode, extended attributes and content.
type FileTree = BTreeMap<String, String>;

fn read_file_tree(system: &System) -> FileTree {
    fn walk(root: &Path, path: &Path, tree: &mut FileTree) {
        let name = path.strip_prefix(root).unwrap().to_string_lossy().into_owned();
        let is_ignored = ["var/log", "var/cache/apt", "var/lib/apt/lists"].contains(&name.as_str())
            || name.starts_with("var/lib/")
                && ["-old", "lock", "Lock", "Unincorp"].iter().any(|end| name.ends_with(end));
        if is_ignored {
            return;
        }
        let metadata = path.symlink_metadata().unwrap();
        let mut names = [0; 1024];
        let length = rustix::fs::llistxattr(path, &mut names).unwrap();
        let content = if metadata.is_dir() {
            for entry in fs::read_dir(path).unwrap() {
                walk(root, &entry.unwrap().path(), tree);
            }
            String::new()
        } else if metadata.is_symlink() {
            path.read_link().unwrap().display().to_string()
        } else if metadata.len() > 10_000 {
            durable::file_sha256_and_size(path).unwrap().0
        } else {
            format!("{} links, {}", metadata.nlink(), fs::read(path).unwrap().escape_ascii())
        };
        let (mode, uid, gid, xattrs) =
            (metadata.mode(), metadata.uid(), metadata.gid(), names[..length].escape_ascii());
        tree.insert(name, format!("{mode:o} {uid}:{gid} {xattrs} {content}"));
    }
    let mut tree = FileTree::new();
    walk(&system.root(), &system.root(), &mut tree);
    tree
}

/// Asserts that exactly the `expected` paths differ from `before`.
#[track_caller]
fn assert_differences(system: &System, before: &FileTree, expected: &[&str]) {
    let now = read_file_tree(system);
    let paths = before.keys().chain(now.keys().filter(|path| !before.contains_key(*path)));
    let found: BTreeMap<&str, _> = paths
        .map(|path| (path.as_str(), (before.get(path), now.get(path))))
        .filter(|(_, (before, now))| before != now)
        .collect();
    assert_eq!(found.keys().copied().collect::<Vec<_>>(), expected, "{found:#?}");
}

/// Returns a system with `packages` installed, and with common tools available to maintainer
/// scripts.
pub fn system_with(packages: &[Package]) -> (Archive, System) {
    let archive = Archive::with(packages);
    let system = System::new(&archive);
    system.add_programs(&[
        "chmod",
        "chown",
        "dpkg-divert",
        "dpkg-statoverride",
        "ln",
        "mkdir",
        "mv",
        "rm",
        "update-alternatives",
    ]);
    system.write("etc/passwd", PASSWD);
    system.write("etc/group", "root:x:0:\n");
    system.write("var/lib/apt/extended_states", "");
    for directory in ["etc/alternatives", "var/lib/dpkg/alternatives", "usr/bin"] {
        fs::create_dir_all(system.root().join(directory)).unwrap();
    }
    system.apt(&["update"]);
    system.apt(&[vec!["install"], packages.iter().map(Package::name).collect()].concat());
    (archive, system)
}

/// Replaces all versions of `packages` in the archive, then checks and stages the update.
pub async fn stage_update(archive: &Archive, system: &System, packages: &[Package]) -> Plan {
    for package in packages {
        archive.delete_package(package.name());
    }
    archive.publish(packages);
    check_and_stage(system).await
}

fn chmod(system: &System, path: &str, mode: u32) {
    fs::set_permissions(system.root().join(path), fs::Permissions::from_mode(mode)).unwrap();
}

pub fn read_rollback_notes(system: &System, plan: &Plan) -> String {
    plans::rollback_notes(&system.layout, &plan.id).join("\n")
}

/// Returns the contents of all backup copies that the rollback kept of a file in `/etc`.
fn backup_copies(system: &System, plan: &Plan, path: &str) -> Vec<String> {
    let passes = fs::read_dir(system.layout.plan_dir(&plan.id).join("replaced")).unwrap();
    passes.filter_map(|pass| fs::read_to_string(pass.unwrap().path().join(path)).ok()).collect()
}

fn web_package(version: &str) -> Package {
    let conffiles = ["plain", "edited", "deleted", "linked", "private"];
    let files =
        ["setuid", "capable", "patched", "removed", "diverted", "overridden", "late", "a%b ü"];
    let package = conffiles.iter().fold(Package::new("web", version), |package, name| {
        package.conffile(&format!("etc/web/{name}"), version)
    });
    let package = files.iter().fold(package, |package, name| {
        package.file(&format!("usr/lib/web/{name}"), version.as_bytes())
    });
    package.file(&format!("usr/lib/web/{}", "long/".repeat(30) + "name"), version.as_bytes())
}

#[tokio::test]
async fn local_file_changes_survive_a_rollback_and_the_next_update() {
    let (archive, system) = system_with(&[web_package("1")]);
    let in_root = |path: &str| system.root().join(path);
    system.write("etc/web/edited", "mine");
    fs::remove_file(in_root("etc/web/deleted")).unwrap();
    fs::rename(in_root("etc/web/linked"), in_root("elsewhere")).unwrap();
    symlink("../../elsewhere", in_root("etc/web/linked")).unwrap();
    chmod(&system, "etc/web/private", 0o600);
    chown(in_root("usr/lib/web/setuid"), Some(7), Some(8)).unwrap();
    chmod(&system, "usr/lib/web/setuid", 0o6755);
    rustix::fs::setxattr(
        in_root("usr/lib/web/capable"),
        "security.capability",
        &CAPABILITY,
        XattrFlags::empty(),
    )
    .unwrap();
    system.write("usr/lib/web/patched", "mine");
    fs::remove_file(in_root("usr/lib/web/removed")).unwrap();
    let root = format!("--root={}", system.root().display());
    run(Command::new("dpkg-divert").args([&root, "--local", "--rename", "/usr/lib/web/diverted"]));
    system.write("usr/lib/web/diverted", "mine");
    run(Command::new("dpkg-statoverride").args([
        &root,
        "--update",
        "--add",
        "#7",
        "#8",
        "2750",
        "/usr/lib/web/overridden",
    ]));

    let plan =
        stage_update(&archive, &system, &[web_package("2").script("postinst", "exit 1")]).await;
    system.write("usr/lib/web/late", "changed after staging");
    let before = read_file_tree(&system);
    failure_reason(apply(&system, &plan.id).await);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_differences(&system, &before, &[]);
    assert!(
        !system.layout.rollback_dir(&plan.id).join("state").exists(),
        "saved copies, which may hold secrets, must be deleted"
    );

    let plan = stage_update(&archive, &system, &[web_package("3")]).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(["etc/web/edited", "etc/web/plain"].map(|path| system.read(path)), ["mine", "3"]);
    assert!(!in_root("etc/web/deleted").exists() && in_root("etc/web/linked").is_symlink());
}

#[tokio::test]
async fn changes_made_by_maintainer_scripts_are_rolled_back() {
    let old = Package::new("web", "1")
        .conffile("etc/web/moved", "1")
        .file("usr/share/web/docs/page", b"1")
        // The previous version's postinst must not see the new version's configuration.
        .script(
            "postinst",
            "for new in new generated/file conf.d/extra; do [ ! -e /etc/web/$new ] || : > /met; \
             done",
        );
    let other =
        Package::new("other", "1").file("usr/bin/taken", b"other").file("usr/bin/hidden", b"other");
    let (archive, system) = system_with(&[old, other]);
    system.write("etc/list", "a\nb\n");
    system.write("usr/bin/unowned", "mine");
    let new = Package::new("web", "2")
        .field("Depends", "extra")
        .field("Replaces", "other")
        .conffile("etc/web/new", "2")
        .file("usr/bin/taken", b"web")
        .file("usr/bin/unowned", b"web")
        .script(
            "postinst",
            "mv /etc/web/moved /etc/web/moved.dpkg-bak; echo a > /etc/list; chmod 700 /etc/web
             mkdir /etc/web/generated; echo x > /etc/web/generated/file; ln -s list /etc/link
             ln -s /usr/bin /usr/share/web/docs
             update-alternatives --install /usr/bin/server server /usr/bin/taken 10
             dpkg-divert --package web --rename /usr/bin/hidden
             dpkg-statoverride --add '#1' '#1' 750 /usr/bin/taken",
        );
    let extra = Package::new("extra", "2")
        .conffile("etc/extra", "2")
        .conffile("etc/web/conf.d/extra", "2")
        .script("postrm", "[ $1 != purge ] || : > /purged");
    let plan = stage_update(&archive, &system, &[new, extra]).await;
    // dpkg creates the diversions file on first use. Create it now, so that it is not a difference
    // later.
    system.write("var/lib/dpkg/diversions", "");
    let before = read_file_tree(&system);
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_differences(&system, &before, &[]);
    for (path, content) in [
        ("etc/list", "a\n"),
        ("etc/web/new", "2"),
        ("etc/extra", "2"),
        ("etc/link.symlink", "list"),
    ] {
        assert_eq!(backup_copies(&system, &plan, path), [content]);
    }
    let replaced = system.layout.plan_dir(&plan.id).join("replaced");
    assert_eq!(replaced.metadata().unwrap().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn changes_made_after_the_update_survive_the_rollback_and_are_reported() {
    let (archive, system) = system_with(&[web_package("1")]);
    let plan =
        stage_update(&archive, &system, &[web_package("2").conffile("etc/web/new", "2")]).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    for path in ["etc/web/edited", "etc/web/new", "etc/created", "usr/lib/web/patched"] {
        system.write(path, "mine");
    }
    fs::remove_file(system.root().join("etc/web/deleted")).unwrap();
    chmod(&system, "usr/lib/web/overridden", 0o700);
    archive.publish(&[
        Package::new("later", "1").field("Depends", "needed"),
        Package::new("needed", "1"),
    ]);
    system.apt(&["update"]);
    system.apt(&["install", "later"]);
    let in_etc = ["/etc/created", "/etc/web/deleted", "/etc/web/edited", "/etc/web/new"];
    let (restored, left) = preview_etc_changes(&system.layout, &plan.id).unwrap();
    assert_eq!(left, in_etc);
    assert_eq!(restored, ["/etc/web/linked", "/etc/web/plain", "/etc/web/private"]);

    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    for path in ["etc/web/edited", "etc/web/new", "etc/created", "usr/lib/web/patched"] {
        assert_eq!(system.read(path), "mine");
        assert!(
            read_rollback_notes(&system, &plan)
                .contains(&format!("/{path} was changed after the update"))
        );
    }
    assert!(!system.root().join("etc/web/deleted").exists());
    assert_eq!([system.read("etc/web/plain"), system.read("usr/lib/web/overridden")], ["1", "1"]);
    assert!(read_file_tree(&system)["usr/lib/web/overridden"].starts_with("100700"));
    assert_eq!(["web", "later", "needed"].map(|name| system.version(name)), ["ii 1"; 3]);
    assert_eq!(system.apt_mark(&["showauto"]), ["needed"]);
}

#[tokio::test]
async fn a_rollback_keeps_later_edits_in_new_directories_and_files_taken_over_since() {
    let app = |version: &str| Package::new("app", version).file("usr/bin/tool", version.as_bytes());
    let regenerate = |line: &str| format!("echo {line} > /etc/pam.d/common-auth");
    let (archive, system) = system_with(&[
        app("1").script("postinst", &format!("mkdir -p /etc/pam.d; {}", regenerate("old")))
    ]);
    let new = app("2").file("opt/app/conf/site", b"2").script("postinst", &regenerate("new"));
    let plan = stage_update(&archive, &system, &[new]).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    system.write("opt/app/conf/site", "mine");
    let later = Package::new("later", "1").field("Replaces", "app").file("usr/bin/tool", b"later");
    archive.publish(&[later.script("postinst", &regenerate("new later"))]);
    system.apt(&["update"]);
    system.apt(&["install", "later"]);

    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(
        ["opt/app/conf/site", "usr/bin/tool"].map(|path| system.read(path)),
        ["mine", "later"]
    );
    assert_eq!(run(system.dpkg().args(["-S", "/usr/bin/tool"])), "later: /usr/bin/tool\n");
    assert_eq!(
        system.read("etc/pam.d/common-auth"),
        "old\n",
        "the file must be restored, because it names the new version's module"
    );
}

#[tokio::test]
async fn a_directory_replaced_by_a_symlink_is_restored_unless_its_data_has_moved() {
    let old = Package::new("app", "1")
        .file("usr/share/app/js/lib", b"bundled")
        .file("var/lib/app/shipped", b"1");
    let (archive, system) =
        system_with(&[old, Package::new("js", "1").file("usr/share/js/lib", b"shared")]);
    system.write("var/lib/app/data", "rows");
    let postinst = "rm -rf /usr/share/app/js; ln -s ../js /usr/share/app/js
                    mv /var/lib/app /var/lib/app2; ln -s app2 /var/lib/app";
    let plan =
        stage_update(&archive, &system, &[Package::new("app", "2").script("postinst", postinst)])
            .await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    let paths =
        ["usr/share/app/js/lib", "usr/share/js/lib", "var/lib/app/data", "var/lib/app/shipped"];
    assert_eq!(paths.map(|path| system.read(path)), ["bundled", "shared", "rows", "1"]);
    assert!(
        read_rollback_notes(&system, &plan)
            .contains("the update has moved /var/lib/app to /var/lib/app2")
    );
}

#[tokio::test]
async fn new_accounts_stay_only_if_they_own_files_and_data_is_not_touched() {
    let (archive, system) = system_with(&[Package::new("db", "1")]);
    system.write("etc/shadow", "root:old\n");
    let postinst = "echo 'owner:x:901:901::/:' >> /etc/passwd; echo 'idle:x:902:902::/:' >> /etc/passwd
                    echo owner:x:901: >> /etc/group; echo idle:x:902: >> /etc/group
                    echo root:new > /etc/shadow; echo 'owner:!' >> /etc/shadow; echo 'idle:!' >> /etc/shadow
                    echo secret > /etc/db.key; chown 902:902 /etc/db.key
                    echo rows > /var/lib/db/data; chown 901 /var/lib/db/data";
    let new = Package::new("db", "2").file("var/lib/db/shipped", b"2").script("postinst", postinst);
    let plan = stage_update(&archive, &system, &[new]).await;
    let before = read_file_tree(&system);
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    system.write("etc/passwd", &(system.read("etc/passwd") + "later:x:903:0::/:\n"));
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_differences(
        &system,
        &before,
        &["etc/group", "etc/passwd", "etc/shadow", "var/lib/db", "var/lib/db/data"],
    );
    assert_eq!(
        system.read("etc/passwd"),
        format!("{PASSWD}owner:x:901:901::/:\nlater:x:903:0::/:\n")
    );
    assert_eq!(system.read("etc/group"), "root:x:0:\nowner:x:901:\n");
    assert_eq!(system.read("etc/shadow"), "root:new\nowner:!\n");
    assert!(
        read_rollback_notes(&system, &plan).contains("the new user owner may own files, and stays")
    );
}

#[tokio::test]
async fn a_rollback_does_not_write_through_a_symlink_that_replaced_a_directory() {
    let (archive, system) = system_with(&[Package::new("db", "1")]);
    system.write("etc/db/main/settings", "old");
    system.write("victim/settings", "untouched");
    let new = Package::new("db", "2").script("postinst", "echo new > /etc/db/main/settings");
    let plan = stage_update(&archive, &system, &[new]).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    fs::remove_dir_all(system.root().join("etc/db/main")).unwrap();
    symlink("../../victim", system.root().join("etc/db/main")).unwrap();
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(system.read("victim/settings"), "untouched");
    assert!(system.root().join("etc/db/main").is_symlink());
}

#[tokio::test]
async fn after_a_power_cut_later_changes_are_distinguished_from_the_updates_own() {
    let (archive, system) = system_with(&[web_package("1")]);
    let new =
        web_package("2").script("postinst", "echo 2 > /etc/created; rm -f /etc/sudoers.d/own");
    let plan = stage_update(&archive, &system, &[new]).await;
    system.write("etc/sudoers.d/guest", "");
    system.write("etc/sudoers.d/own", "");
    let before = read_file_tree(&system);
    let directory = system.layout.plan_dir(&plan.id);
    for (is_later, differences) in
        [(false, &[][..]), (true, &["etc/created", "etc/sudoers.d/guest", "etc/sudoers.d/own"][..])]
    {
        assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
        // The power failed before the result was recorded.
        fs::remove_file(directory.join("back/state/after.json")).unwrap();
        let journal = directory.join("back/state/apply.writes");
        fs::write(&journal, fs::read_to_string(&journal).unwrap().strip_suffix("end\n").unwrap())
            .unwrap();
        if is_later {
            let created = system.root().join("etc/created");
            backdate_transaction(&system, &directory.join("apply.log"), &created).await;
            fs::remove_file(system.root().join("etc/sudoers.d/guest")).unwrap();
        }
        assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
        assert_differences(&system, &before, differences);
        for direction in [TransactionDirection::Apply, TransactionDirection::Rollback] {
            plans::clear_transaction_outcome(&system.layout, &plan.id, direction).unwrap();
        }
    }
}

/// Rewrites `file` and backdates `log`, so that only `file` appears to have changed more than a
/// minute after the transaction's last log line.
async fn backdate_transaction(system: &System, log: &Path, file: &Path) {
    let ended = system.root().join("var/lib/dpkg/status").metadata().unwrap().ctime() + 1;
    super::wait_until("the clock advances", || {
        fs::write(file, "by a person").unwrap();
        file.metadata().unwrap().ctime() > ended
    })
    .await;
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(ended.unsigned_abs() - 60);
    File::open(log).unwrap().set_modified(time).unwrap();
}

#[tokio::test]
async fn a_damaged_copy_is_never_restored_and_fails_the_rollback() {
    let (archive, system) = system_with(&[Package::new("db", "1")]);
    system.write("etc/settings", "the old settings");
    let new = Package::new("db", "2").script("postinst", "echo new > /etc/settings");
    let plan = stage_update(&archive, &system, &[new]).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let data = system.layout.rollback_dir(&plan.id).join("state/before.data");
    let mut bytes = fs::read(&data).unwrap();
    let offset = bytes.windows(16).position(|window| window == b"the old settings").unwrap();
    bytes[offset] = b'T';
    fs::write(data, bytes).unwrap();
    let report = roll_back(&system, &plan.id).await;
    let RollbackReport::Failed { reason } = report else { panic!("{report:?}") };
    assert!(
        reason.contains("/etc/settings cannot be restored: its saved copy is damaged"),
        "{reason}"
    );
    assert_eq!([system.read("etc/settings"), system.version("db")], ["new\n", "ii 1"]);
}

#[tokio::test]
async fn a_rollback_skips_only_an_unsaved_package_and_its_dependencies() {
    let package = |name: &str, version: &str| {
        Package::new(name, version).conffile(&format!("etc/{name}"), version)
    };
    let names = ["lost", "library", "unrelated"];
    let (archive, system) = system_with(&names.map(|name| package(name, "1")));
    fs::remove_file(system.root().join("var/lib/dpkg/info/lost.list")).unwrap();
    let lost = package("lost", "2")
        .field("Depends", "library (>= 2)")
        .script("postinst", ": > /etc/generated");
    let plan = stage_update(
        &archive,
        &system,
        &[lost, package("library", "2"), package("unrelated", "2")],
    )
    .await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let report = roll_back(&system, &plan.id).await;
    let RollbackReport::Failed { reason } = report else { panic!("{report:?}") };
    assert!(
        reason.starts_with("not rolled back: library, lost (cannot roll back to lost 1: "),
        "{reason}"
    );
    assert_eq!(names.map(|name| system.version(name)), ["ii 2", "ii 2", "ii 1"]);
    assert_eq!(["etc/library", "etc/unrelated"].map(|path| system.read(path)), ["2", "1"]);
    assert!(system.root().join("etc/generated").exists());
}

#[tokio::test]
async fn a_version_that_refuses_the_rollback_keeps_its_configuration() {
    let db = |version: &str| Package::new("db", version).conffile("etc/db", version);
    let (archive, system) = system_with(&[db("1").script("preinst", "[ $1 != upgrade ]")]);
    let plan = stage_update(&archive, &system, &[db("2")]).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let before = read_file_tree(&system);
    assert!(matches!(roll_back(&system, &plan.id).await, RollbackReport::Failed { .. }));
    assert_differences(&system, &before, &[]);
}

#[tokio::test]
async fn a_plan_that_version_0_1_has_staged_is_installed_and_rolled_back() {
    let (archive, system) = system_with(&[web_package("1")]);
    system.write("etc/web/edited", "mine");
    // Mimic dpkg-repack, which version 0.1 used: the package contains the edited conffile.
    let repacked = Package::new("web", "1")
        .conffile("etc/web/edited", "mine")
        .build(system.layout.state_dir());
    let plan = stage_update(&archive, &system, &[web_package("2")]).await;
    let back = system.layout.rollback_dir(&plan.id);
    fs::remove_file(back.join("staged.json")).unwrap();
    let mut saved = plans::load_rollback_plan(&system.layout, &plan.id).unwrap().unwrap();
    let RestoreMethod::Repacked { package } = &mut saved.packages[0].method else {
        panic!("{saved:?}")
    };
    (package.sha256, package.size) = durable::file_sha256_and_size(&repacked).unwrap();
    fs::rename(repacked, repository::deb_path(&back, package)).unwrap();
    plans::set_rollback_plan(&system.layout, &plan.id, &saved).unwrap();

    let status = system.read("var/lib/dpkg/status");
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(
        system.read("var/lib/dpkg/status"),
        status,
        "dpkg must record the conffile's original digest, not that of the edited file"
    );
    assert_eq!(
        ["etc/web/edited", "usr/share/web/version"].map(|path| system.read(path)),
        ["mine", "1"]
    );
}
