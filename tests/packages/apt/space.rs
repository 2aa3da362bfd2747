//! Tests that a shortage of disk space or inodes keeps back only the packages that do not fit, not
//! the whole update.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use lockkeeper_api::executor::{ApplyReport, CheckReport, UndoReport};
use lockkeeper_config::settings::{OnFailure, Packages, WithoutWayBack};
use lockkeeper_core::packages::plan::Plan;
use lockkeeper_executor::packages::stage::stage;
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{
    apt::{
        AptError,
        plans::{self, Outcome, Way},
        repository,
    },
    way_back::How,
};

use super::{
    apply,
    archive::{Archive, Package, open_dir, run},
    changes, check, check_by, files,
    system::System,
    undo,
};

/// A tmpfs, unmounted when dropped.
struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    fn new(options: &str) -> Self {
        let dir = open_dir();
        mount(dir.path(), options);
        Self(dir)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

fn mount(place: &Path, options: &str) {
    run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(place));
}

/// Returns a package with a data file of `bytes` bytes and a matching `Installed-Size`.
fn heavy(name: &str, version: &str, bytes: usize) -> Package {
    Package::new(name, version)
        .field("Installed-Size", &bytes.div_ceil(1024).to_string())
        .file(&format!("usr/share/{name}/data"), &vec![b'x'; bytes])
}

/// Formats each kept-back package as `name: reason-code`.
fn kept(report: &CheckReport) -> Vec<String> {
    report.kept_back.iter().map(|kept| format!("{}: {}", kept.name, kept.why.code)).collect()
}

fn why(report: &CheckReport, name: &str) -> String {
    let kept = report.kept_back.iter().find(|kept| kept.name == name);
    kept.unwrap_or_else(|| panic!("{report:?}")).why.text.clone()
}

fn planned(report: &CheckReport) -> Vec<String> {
    report.plan.iter().flat_map(changes).collect()
}

const KERNEL: &str = "linux-image-6.8.0-";

/// Returns the meta, image and modules packages of a kernel, with Ubuntu's names and dependencies.
fn kernel(abi: u32) -> [Package; 3] {
    let release = format!("6.8.0-{abi}-generic");
    let (image, modules) = (format!("linux-image-{release}"), format!("linux-modules-{release}"));
    let version = format!("6.8.0-{abi}.{abi}");
    [
        Package::new("linux-image-generic", &version).field("Depends", &image),
        Package::new(&image, &version).field("Depends", &modules),
        Package::new(&modules, &version),
    ]
}

#[tokio::test]
async fn a_full_boot_keeps_a_kernel_back_and_nothing_else() {
    let old = [kernel(1), kernel(2)].concat();
    let others = |version| ["alpha", "udev"].map(|name| Package::new(name, version));
    let archive = Archive::with(&old);
    let system = System::with(&archive, &["linux-image-generic"]);
    archive.publish(&others("1.0"));
    system.apt(&["update"]);
    system.apt(&["install", &format!("{KERNEL}1-generic"), "alpha", "udev"]);
    system.mark(&["auto", &format!("{KERNEL}1-generic")]);
    let boot = Part::of(&system, "boot", "size=3m,mode=755");
    boot.put("vmlinuz-6.8.0-2-generic", 1 << 20);
    boot.put("initrd.img-6.8.0-2-generic", 800 << 10);
    archive.publish(&[kernel(3).to_vec(), others("1.1").to_vec()].concat());

    let report = check(&system.layout).await.unwrap();
    assert_eq!(planned(&report), ["alpha 1.0 1.1", "udev 1.0 1.1"], "{:?}", report.kept_back);
    let text = why(&report, &format!("{KERNEL}3-generic"));
    let expected = format!(
        "{} has no room for it: it takes 3 MB; `apt-get autoremove` would remove {KERNEL}1-generic",
        boot.0.display()
    );
    assert_eq!(text, expected);
    let meta = why(&report, "linux-image-generic");
    assert!(meta.contains("has no room for it"), "{meta}");
    // A check gives the same result once the plan is staged, and the plan installs.
    let plan = report.plan.clone().unwrap();
    stage(&system.layout, &plan.id, WithoutWayBack::Allow).await.unwrap();
    let again = check(&system.layout).await.unwrap();
    assert_eq!((again.plan, again.kept_back), (report.plan, report.kept_back));
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);

    // A package that regenerates the initramfs needs space for a second copy in `/boot`.
    let ramdisk = Package::new("udev", "1.2").script("postinst", "# update-initramfs -u");
    archive.publish(&[ramdisk]);
    system.apt(&["update"]);
    system.apt(&["install", "udev"]);
    boot.put("other", 512 << 10);
    archive.publish(&[Package::new("udev", "1.3"), Package::new("alpha", "1.2")]);
    let report = check(&system.layout).await.unwrap();
    assert_eq!(planned(&report), ["alpha 1.1 1.2"]);
    assert!(why(&report, "udev").contains("has no room for it"), "{report:?}");
    boot.remove("other");
    let report = check(&system.layout).await.unwrap();
    assert_eq!(planned(&report), ["alpha 1.1 1.2", "udev 1.2 1.3"]);

    // Free enough space for one more kernel.
    boot.remove("vmlinuz-6.8.0-2-generic");
    boot.put("vmlinuz-6.8.0-2-generic", 64 << 10);
    let report = check(&system.layout).await.unwrap();
    assert!(planned(&report).contains(&format!("{KERNEL}3-generic  6.8.0-3.3")), "{report:?}");
}

/// A tmpfs mounted on a directory of the test system, to act as a separate partition.
struct Part(PathBuf);

impl Part {
    fn of(system: &System, path: &str, options: &str) -> Self {
        let place = system.root().join(path);
        mount(&place, options);
        Self(place)
    }

    fn put(&self, name: &str, bytes: usize) {
        fs::write(self.0.join(name), vec![b'x'; bytes]).unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.0.join(name)).unwrap();
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[tokio::test]
async fn where_not_all_fits_security_updates_come_first_and_small_ones_before_large_ones() {
    let names = ["large", "middle", "small", "urgent"];
    let archive = Archive::with(&names.map(|name| heavy(name, "1.0", 10)));
    let system = System::with(&archive, &names);
    let security = Archive::that_says(
        &[("Origin", "Lab"), ("Label", "Lab-Security"), ("Suite", "stable")],
        &[heavy("urgent", "1.1", 6 << 20)],
    );
    system.add("security", &security);
    archive.publish(&[
        heavy("large", "1.1", 20 << 20),
        heavy("middle", "1.1", 4 << 20),
        heavy("small", "1.1", 10),
    ]);
    let tmpfs = Tmpfs::new("size=16m,mode=755");
    let layout = system.state_at(tmpfs.0.path());
    let report = check(&layout).await.unwrap();
    assert_eq!(planned(&report), ["middle 1.0 1.1", "small 1.0 1.1", "urgent 1.0 1.1"]);
    assert_eq!(kept(&report), ["large: space"]);
    let expected = format!("{} has no room for it: it takes 24 MB", tmpfs.0.path().display());
    assert_eq!(why(&report, "large"), expected);

    // The file system fills up between the check and staging.
    fs::write(tmpfs.0.path().join("other"), vec![b'x'; 6 << 20]).unwrap();
    let plan = report.plan.unwrap();
    let error = stage(&layout, &plan.id, WithoutWayBack::Allow).await.unwrap_err();
    let AptError::Space { lack, remedies } = &error else { panic!("{error:?}") };
    let bytes = plan.download_bytes();
    assert_eq!((lack.mount.as_path(), lack.need), (tmpfs.0.path(), bytes + bytes / 10));
    assert!(remedies.is_empty() && error.to_string().contains(&lack.need.to_string()), "{error}");
    assert_eq!(files(&layout.plan(&plan.id)), ["chosen.json", "plan.json"]);
    let report = check(&layout).await.unwrap();
    assert_eq!(planned(&report), ["small 1.0 1.1", "urgent 1.0 1.1"]);
    assert_eq!(kept(&report), ["large: space", "middle: space"]);
}

/// Returns whether every package of a plan can be rolled back.
fn is_secured(layout: &Layout, plan: &Plan) -> bool {
    plans::way_back(layout, &plan.id).unwrap().unwrap().missing().is_empty()
}

#[tokio::test]
async fn packages_are_not_saved_where_there_is_no_room() {
    let archive = Archive::with(&[heavy("alpha", "1.0", 3 << 20)]);
    let tmpfs = Tmpfs::new("size=64m,mode=755");
    let system = System::at(tempfile::tempdir_in(tmpfs.0.path()).unwrap(), &archive);
    run(Command::new("chmod").arg("755").arg(system.root().parent().unwrap()));
    system.apt(&["update"]);
    system.apt(&["install", "alpha"]);
    archive.publish(&[heavy("alpha", "1.1", 10)]);
    let layout = &system.layout;
    let fill = tmpfs.0.path().join("fill");
    let leave = |bytes: usize| {
        let _ = fs::remove_file(&fill);
        let df = run(Command::new("df").args(["-B1", "--output=avail"]).arg(tmpfs.0.path()));
        let free: usize = df.lines().last().unwrap().trim().parse().unwrap();
        fs::write(&fill, vec![b'x'; free - bytes]).unwrap();
    };
    let plan = check(layout).await.unwrap().plan.unwrap();

    leave(2 << 20);
    stage(layout, &plan.id, WithoutWayBack::Allow).await.unwrap();
    let back = plans::way_back(layout, &plan.id).unwrap().unwrap();
    let How::Missing { why, .. } = &back.packages[0].how else { panic!("{back:?}") };
    assert_eq!(*why, format!("{} has no room for it", tmpfs.0.path().display()));
    // If the settings require a rollback, the package is kept back until there is space to save it.
    for (policy, on_failure, expected) in [
        (WithoutWayBack::Refuse, OnFailure::RollBack, None),
        (WithoutWayBack::Refuse, OnFailure::Stay, Some(plan.id.clone())),
        (WithoutWayBack::Allow, OnFailure::RollBack, Some(plan.id.clone())),
    ] {
        let rules = |packages: &mut Packages| {
            (packages.without_way_back, packages.on_failure) = (policy, on_failure);
        };
        let report = check_by(layout, rules).await.unwrap();
        assert_eq!(report.plan.as_ref().map(|plan| plan.id.clone()), expected, "{report:?}");
        assert_eq!(report.kept_back.len(), usize::from(expected.is_none()));
    }

    fs::remove_file(&fill).unwrap();
    repository::clear(layout, &plan.id).unwrap();
    stage(layout, &plan.id, WithoutWayBack::Refuse).await.unwrap();
    assert!(is_secured(layout, &plan));
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);
    assert_eq!(undo(&system, &plan.id).await, UndoReport::Undone);
    assert_eq!(system.version("alpha"), "ii 1.0");
}

#[tokio::test]
async fn apt_get_clean_is_named_where_it_would_make_room() {
    let archive = Archive::with(&[heavy("alpha", "1.0", 10)]);
    let tmpfs = Tmpfs::new("size=64m,mode=755");
    let system = System::at(tempfile::tempdir_in(tmpfs.0.path()).unwrap(), &archive);
    run(Command::new("chmod").arg("755").arg(system.root().parent().unwrap()));
    system.apt(&["update"]);
    system.apt(&["install", "alpha"]);
    archive.publish(&[heavy("alpha", "1.1", 10 << 20)]);
    let cached = system.root().join("var/cache/apt/archives/other_1_all.deb");
    fs::write(cached, vec![b'x'; 40 << 20]).unwrap();
    let report = check(&system.layout).await.unwrap();
    assert_eq!(kept(&report), ["alpha: space"]);
    let text = why(&report, "alpha");
    assert!(text.ends_with("; `apt-get clean` would make room"), "{text}");
    system.apt(&["clean"]);
    assert_eq!(planned(&check(&system.layout).await.unwrap()), ["alpha 1.0 1.1"]);
}

#[tokio::test]
async fn how_an_installation_that_fills_the_disk_has_ended_is_written_down_at_once() {
    let archive = Archive::with(&[Package::new("dump", "1.0")]);
    let system = System::with(&archive, &["dump"]);
    let fails = "echo 'dump: write error: No space left on device' >&2; exit 1";
    archive.publish(&[Package::new("dump", "1.1").script("postinst", fails)]);
    let state = system.layout.state().to_owned();
    mount(&state, "size=64m");
    let disk = Part(state);
    let fill = format!("cat /dev/zero > {}/ballast || true", disk.0.display());
    system.write("etc/apt/apt.conf.d/fill", &format!("DPkg::Post-Invoke {{ {fill:?}; }};\n"));
    let plan = super::staged(&system).await;
    let reason = super::failed(apply(&system, &plan.id).await);
    assert!(reason.contains("No space left on device"), "{reason}");
    let kept = plans::result(&system.layout, &plan.id, Way::There).unwrap();
    assert_eq!(kept, Some(Outcome::Failed { reason }));
}

#[tokio::test]
async fn inodes_run_out_as_bytes_do() {
    let archive = Archive::with(&[heavy("alpha", "1.0", 10), heavy("beta", "1.0", 10)]);
    let system = System::with(&archive, &["alpha", "beta"]);
    let headers = Package::new("linux-headers-2", "1").field("Installed-Size", "100000");
    archive.publish(&[
        heavy("alpha", "1.1", 10),
        heavy("beta", "1.1", 10).field("Depends", "linux-headers-2"),
        headers,
    ]);
    let _usr = Part::of(&system, "usr", "size=900m,nr_inodes=500,mode=755");
    let report = check(&system.layout).await.unwrap();
    assert_eq!(planned(&report), ["alpha 1.0 1.1"], "{:?}", report.kept_back);
    assert!(why(&report, "linux-headers-2").ends_with(" inodes"), "{:?}", report.kept_back);
}
