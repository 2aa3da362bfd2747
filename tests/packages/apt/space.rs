//! Tests that a shortage of disk space or inodes keeps back only the packages that do not fit, not
//! the whole update.

use std::{
    fs, panic,
    path::{Path, PathBuf},
    process::Command,
};

use lockkeeper_api::executor::{InstallReport, UpdateCheckReport};
use lockkeeper_apt::AptError;
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_executor::packages::stage::stage_plan_packages;
use lockkeeper_packages::plans::{self, TransactionDirection, TransactionOutcome};

use super::{
    apply,
    archive::{Archive, Package, readable_temp_dir, run},
    check, file_names,
    system::System,
    version_changes,
};

/// A tmpfs, unmounted when dropped.
pub struct Tmpfs(pub tempfile::TempDir);

impl Tmpfs {
    pub fn new(options: &str) -> Self {
        let dir = readable_temp_dir();
        mount_tmpfs(dir.path(), options);
        Self(dir)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

fn mount_tmpfs(mount_point: &Path, options: &str) {
    run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(mount_point));
}

/// Returns a package with a data file of `bytes` bytes and a matching `Installed-Size`.
pub fn sized_package(name: &str, version: &str, bytes: usize) -> Package {
    Package::new(name, version)
        .field("Installed-Size", &bytes.div_ceil(1024).to_string())
        .file(&format!("usr/share/{name}/data"), &vec![b'x'; bytes])
}

/// Formats each kept-back package as `name: reason-code`.
pub fn kept_back_lines(report: &UpdateCheckReport) -> Vec<String> {
    report.kept_back.iter().map(|kept| format!("{}: {}", kept.name, kept.why.code)).collect()
}

pub fn kept_back_reason(report: &UpdateCheckReport, name: &str) -> String {
    let kept = report.kept_back.iter().find(|kept| kept.name == name);
    kept.unwrap_or_else(|| panic!("{report:?}")).why.text.clone().into()
}

pub fn planned_changes(report: &UpdateCheckReport) -> Vec<String> {
    report.plan.iter().flat_map(version_changes).collect()
}

const KERNEL_PREFIX: &str = "linux-image-6.8.0-";

/// Returns the meta, image and modules packages of a kernel, with Ubuntu's names and dependencies.
fn kernel_packages(abi: u32) -> [Package; 3] {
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
async fn a_full_boot_partition_keeps_back_only_the_kernel() {
    let old = [kernel_packages(1), kernel_packages(2)].concat();
    let others = |version| ["alpha", "udev"].map(|name| Package::new(name, version));
    let archive = Archive::with(&old);
    let system = System::with(&archive, &["linux-image-generic"]);
    archive.publish(&others("1.0"));
    system.apt(&["update"]);
    system.apt(&["install", &format!("{KERNEL_PREFIX}1-generic"), "alpha", "udev"]);
    system.apt_mark(&["auto", &format!("{KERNEL_PREFIX}1-generic")]);
    let boot = Partition::mount(&system, "boot", "size=3m,mode=755");
    boot.write_file("vmlinuz-6.8.0-2-generic", 1 << 20);
    boot.write_file("initrd.img-6.8.0-2-generic", 800 << 10);
    archive.publish(&[kernel_packages(3).to_vec(), others("1.1").to_vec()].concat());

    let report = check(&system.layout).await.unwrap();
    assert_eq!(
        planned_changes(&report),
        ["alpha 1.0 1.1", "udev 1.0 1.1"],
        "{:?}",
        report.kept_back
    );
    let text = kept_back_reason(&report, &format!("{KERNEL_PREFIX}3-generic"));
    let expected = format!(
        "{} has no room for it: 3 MB must be free, with the services' reserve; `apt-get autoremove` would remove {KERNEL_PREFIX}1-generic",
        boot.0.display()
    );
    assert_eq!(text, expected);
    let meta = kept_back_reason(&report, "linux-image-generic");
    assert!(meta.contains("has no room for it"), "{meta}");
    // A check gives the same result once the plan is staged, and the plan installs.
    let plan = report.plan.clone().unwrap();
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    let again = check(&system.layout).await.unwrap();
    assert_eq!((again.plan, again.kept_back), (report.plan, report.kept_back));
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);

    // A package that regenerates the initramfs needs space for a second copy in `/boot`.
    let ramdisk = Package::new("udev", "1.2").script("postinst", "# update-initramfs -u");
    archive.publish(&[ramdisk]);
    system.apt(&["update"]);
    system.apt(&["install", "udev"]);
    boot.write_file("other", 512 << 10);
    archive.publish(&[Package::new("udev", "1.3"), Package::new("alpha", "1.2")]);
    let report = check(&system.layout).await.unwrap();
    assert_eq!(planned_changes(&report), ["alpha 1.1 1.2"]);
    assert!(kept_back_reason(&report, "udev").contains("has no room for it"), "{report:?}");
    boot.remove_file("other");
    let report = check(&system.layout).await.unwrap();
    assert_eq!(planned_changes(&report), ["alpha 1.1 1.2", "udev 1.2 1.3"]);

    // Free enough space for one more kernel.
    boot.remove_file("vmlinuz-6.8.0-2-generic");
    boot.write_file("vmlinuz-6.8.0-2-generic", 64 << 10);
    let report = check(&system.layout).await.unwrap();
    assert!(
        planned_changes(&report).contains(&format!("{KERNEL_PREFIX}3-generic  6.8.0-3.3")),
        "{report:?}"
    );
}

/// A tmpfs mounted on a directory of the test system, to act as a separate partition.
struct Partition(PathBuf);

impl Partition {
    fn mount(system: &System, path: &str, options: &str) -> Self {
        let mount_point = system.root().join(path);
        mount_tmpfs(&mount_point, options);
        Self(mount_point)
    }

    fn write_file(&self, name: &str, bytes: usize) {
        fs::write(self.0.join(name), vec![b'x'; bytes]).unwrap();
    }

    fn remove_file(&self, name: &str) {
        fs::remove_file(self.0.join(name)).unwrap();
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[tokio::test]
async fn when_space_is_short_security_updates_come_first_and_then_the_smallest() {
    let names = ["large", "middle", "small", "urgent"];
    let archive = Archive::with(&names.map(|name| sized_package(name, "1.0", 10)));
    let system = System::with(&archive, &names);
    let security = Archive::with_release_fields(
        &[("Origin", "Lab"), ("Label", "Lab-Security"), ("Suite", "stable")],
        &[sized_package("urgent", "1.1", 6 << 20)],
    );
    system.add_source("security", &security);
    archive.publish(&[
        sized_package("large", "1.1", 20 << 20),
        sized_package("middle", "1.1", 4 << 20),
        sized_package("small", "1.1", 10),
    ]);
    let tmpfs = Tmpfs::new("size=16m,mode=755");
    let layout = system.layout_with_state_dir(tmpfs.0.path());
    let report = check(&layout).await.unwrap();
    assert_eq!(planned_changes(&report), ["middle 1.0 1.1", "small 1.0 1.1", "urgent 1.0 1.1"]);
    assert_eq!(kept_back_lines(&report), ["large: space"]);
    let expected = format!(
        "{} has no room for it: 27 MB must be free, with the services' reserve",
        tmpfs.0.path().display()
    );
    assert_eq!(kept_back_reason(&report, "large"), expected);

    // The file system fills up between the check and staging.
    fs::write(tmpfs.0.path().join("other"), vec![b'x'; 6 << 20]).unwrap();
    let plan = report.plan.unwrap();
    let error = stage_plan_packages(&layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap_err();
    let AptError::Space { shortage, remedies } = &error else { panic!("{error:?}") };
    assert_eq!(shortage.mount, tmpfs.0.path());
    assert!(
        remedies.is_empty() && error.to_string().ends_with("need 15 MB (5 MB short)"),
        "{error}"
    );
    assert_eq!(file_names(&layout.plan_dir(&plan.id)), ["chosen.json", "plan.json"]);
    let report = check(&layout).await.unwrap();
    assert_eq!(planned_changes(&report), ["small 1.0 1.1", "urgent 1.0 1.1"]);
    assert_eq!(kept_back_lines(&report), ["large: space", "middle: not-requested"]);
}

#[tokio::test]
async fn apt_get_clean_is_suggested_if_it_would_free_enough_space() {
    let archive = Archive::with(&[sized_package("alpha", "1.0", 10)]);
    let tmpfs = Tmpfs::new("size=64m,mode=755");
    let system = System::new_in(tempfile::tempdir_in(tmpfs.0.path()).unwrap(), &archive);
    run(Command::new("chmod").arg("755").arg(system.root().parent().unwrap()));
    system.apt(&["update"]);
    system.apt(&["install", "alpha"]);
    archive.publish(&[sized_package("alpha", "1.1", 10 << 20)]);
    let cached = system.root().join("var/cache/apt/archives/other_1_all.deb");
    fs::write(cached, vec![b'x'; 40 << 20]).unwrap();
    let report = check(&system.layout).await.unwrap();
    assert_eq!(kept_back_lines(&report), ["alpha: space"]);
    let text = kept_back_reason(&report, "alpha");
    assert!(text.ends_with("; `apt-get clean` would make room"), "{text}");
    system.apt(&["clean"]);
    assert_eq!(planned_changes(&check(&system.layout).await.unwrap()), ["alpha 1.0 1.1"]);
}

#[tokio::test]
async fn the_result_is_recorded_even_if_the_installation_fills_the_disk() {
    let archive = Archive::with(&[Package::new("dump", "1.0")]);
    let system = System::with(&archive, &["dump"]);
    let fails = "echo 'dump: write error: No space left on device' >&2; exit 1";
    archive.publish(&[Package::new("dump", "1.1").script("postinst", fails)]);
    let state = system.layout.state_dir().to_owned();
    mount_tmpfs(&state, "size=64m");
    let disk = Partition(state);
    let fill = format!("cat /dev/zero > {}/ballast || true", disk.0.display());
    system.write("etc/apt/apt.conf.d/fill", &format!("DPkg::Post-Invoke {{ {fill:?}; }};\n"));
    let plan = super::check_and_stage(&system).await;
    let reason = super::failure_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("No space left on device"), "{reason}");
    let recorded =
        plans::load_transaction_outcome(&system.layout, &plan.id, TransactionDirection::Apply)
            .unwrap();
    assert_eq!(recorded, Some(TransactionOutcome::Failed { reason }));
}

#[tokio::test]
async fn an_inode_shortage_keeps_packages_back_like_a_space_shortage() {
    let archive =
        Archive::with(&[sized_package("alpha", "1.0", 10), sized_package("beta", "1.0", 10)]);
    let system = System::with(&archive, &["alpha", "beta"]);
    let headers = Package::new("linux-headers-2", "1").field("Installed-Size", "100000");
    archive.publish(&[
        sized_package("alpha", "1.1", 10),
        sized_package("beta", "1.1", 10).field("Depends", "linux-headers-2"),
        headers,
    ]);
    let _usr = Partition::mount(&system, "usr", "size=900m,nr_inodes=500,mode=755");
    let report = check(&system.layout).await.unwrap();
    assert_eq!(planned_changes(&report), ["alpha 1.0 1.1"], "{:?}", report.kept_back);
    assert!(
        kept_back_reason(&report, "linux-headers-2").contains(" inodes must be free"),
        "{:?}",
        report.kept_back
    );
}
