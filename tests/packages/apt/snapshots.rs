//! Tests rollbacks that restore a snapshot of a real btrfs root. Needs btrfs-progs.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_config::settings::{NoRollbackPolicy, SnapshotBackend};
use lockkeeper_core::{
    health::Evidence,
    packages::plan::{Plan, PlanId},
};
use lockkeeper_executor::{
    cycle::confirm::{confirm_plan_and_keep_rollback, delete_confirmed_plan_files},
    packages::{
        apply::verify_plan_packages,
        stage::{prepare_snapshot, stage_plan_packages},
    },
    reboot::evidence::reboot_evidence,
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    ExpectedPlanState, PackageError, durable,
    plans::{self, TransactionDirection},
};

use super::{
    apply,
    archive::{Archive, Package, run},
    check_for_plan,
    disk::{Disk, is_mounted},
    failure_reason, file_names, refusal_reason,
    requested_rollback::ROLLBACK_RETENTION,
    roll_back,
    system::System,
};

/// A test system on btrfs. `disk` is declared first so that it is unmounted before the system's
/// directory is deleted.
struct BtrfsNode {
    disk: Disk,
    system: System,
    archive: Archive,
}

/// Returns a node with alpha and beta at 1.0 on a btrfs root, and newer versions in the archive.
fn btrfs_node() -> BtrfsNode {
    btrfs_node_with(256, &[Package::new("alpha", "1.0"), Package::new("beta", "1.0")])
}

fn btrfs_node_with(megabytes: u64, packages: &[Package]) -> BtrfsNode {
    let (dir, disk) = Disk::new(megabytes);
    let archive = Archive::with(packages);
    let system = System::new_in(dir, &archive);
    system.apt(&["update"]);
    let names: Vec<&str> = packages.iter().map(Package::name).collect();
    system.apt(&[&["install"], &names[..]].concat());
    archive.publish(&[
        Package::new("alpha", "1.1").file("usr/lib/alpha-new", b"new"),
        Package::new("beta", "1.1"),
        Package::new("delta", "0.1"),
    ]);
    BtrfsNode { disk, system, archive }
}

impl BtrfsNode {
    fn snapshot_path(&self, id: &PlanId) -> PathBuf {
        self.disk.top_level().join(".lockkeeper").join(id.as_str()).join("before")
    }

    async fn stage_with_snapshot(&self, plan: &Plan) -> Result<(), PackageError> {
        let layout = &self.system.layout;
        stage_plan_packages(layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
        prepare_snapshot(layout, &plan.id, SnapshotBackend::Btrfs).await
    }

    async fn check_and_stage(&self) -> Plan {
        let plan = check_for_plan(&self.system).await;
        self.stage_with_snapshot(&plan).await.unwrap();
        plan
    }

    /// Asserts that staging fails because the machine does not support a snapshot, and returns the
    /// reason.
    async fn snapshot_blocker(&self) -> String {
        let plan = check_for_plan(&self.system).await;
        let error = self.stage_with_snapshot(&plan).await.unwrap_err();
        assert_eq!(error.kind(), "snapshot");
        assert!(!plans::is_staged(&self.system.layout, &plan.id));
        assert!(
            lockkeeper_snapshots::arranged_snapshot(&self.system.layout, &plan.id)
                .unwrap()
                .is_none()
        );
        let text = error.to_string();
        let text = text.strip_prefix("packages.snapshot cannot be used on this machine: ");
        text.unwrap().to_owned()
    }
}

/// Maps every path in a subvolume to its mode, owner, modification time and content.
fn read_file_tree(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut tree, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let meta = fs::symlink_metadata(&path).unwrap();
        let content = if meta.is_symlink() {
            fs::read_link(&path).unwrap().display().to_string()
        } else if meta.is_file() {
            durable::file_sha256_and_size(&path).unwrap().0
        } else {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            String::new()
        };
        let (time, nanos) = (meta.mtime(), meta.mtime_nsec());
        let description =
            format!("{:o} {} {} {time}.{nanos} {content}", meta.mode(), meta.uid(), meta.gid());
        tree.insert(path.strip_prefix(root).unwrap().to_owned(), description);
    }
    tree
}

async fn is_rollback_reboot_pending(system: &System) -> bool {
    let evidence = reboot_evidence(&system.layout).await;
    matches!(&evidence, Evidence::Yes { reasons } if reasons.iter().any(|r| r.contains("the root")))
}

#[tokio::test]
async fn a_snapshot_rollback_boots_the_exact_previous_root_and_keeps_lockkeeper_state() {
    let node = btrfs_node();
    let BtrfsNode { disk, system, .. } = &node;
    let versions = system.versions();
    let plan = node.check_and_stage().await;
    assert!(!is_rollback_reboot_pending(system).await);
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    let before = read_file_tree(&node.snapshot_path(&plan.id));
    system.write("etc/since", "written since");
    system.write("var/lib/lockkeeper/state.json", "the agent's");
    assert_ne!(read_file_tree(&disk.top_level().join("@")), before);
    assert!(!is_rollback_reboot_pending(system).await);

    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(read_file_tree(&disk.top_level().join("@")), before);
    // The running system is unchanged until the next boot, and both checks report that a reboot is
    // needed.
    assert_eq!(system.version("alpha"), "ii 1.1");
    assert!(is_rollback_reboot_pending(system).await);
    let problems =
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::InstalledOrRolledBack)
            .await
            .unwrap();
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].contains("must reboot"), "{problems:?}");

    disk.simulate_boot();
    assert_eq!(system.versions(), versions);
    assert_eq!(system.read("usr/share/beta/version"), "1.0");
    assert!(!system.root().join("usr/lib/alpha-new").exists());
    assert!(!system.root().join("etc/since").exists());
    assert_eq!(system.read("var/lib/lockkeeper/state.json"), "the agent's");
    assert!(!is_rollback_reboot_pending(system).await);
    let problems =
        verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::InstalledOrRolledBack)
            .await
            .unwrap();
    assert!(problems.is_empty(), "{problems:?}");
    // Files written after the update are still available in the replaced root.
    let aside = node.snapshot_path(&plan.id).with_file_name("aside");
    assert_eq!(fs::read_to_string(aside.join("etc/since")).unwrap(), "written since");
    assert!(!is_mounted(&system.root().join("run/lockkeeper-executor/top")));
}

#[tokio::test]
async fn a_snapshot_rollback_discards_the_leftovers_of_a_failed_update() {
    let node = btrfs_node();
    let BtrfsNode { disk, system, archive } = &node;
    archive.delete_package("beta");
    archive.publish(&[
        Package::new("beta", "1.0"),
        Package::new("beta", "1.2").script("postinst", "echo new > /etc/data; exit 1"),
    ]);
    let plan = node.check_and_stage().await;
    failure_reason(apply(system, &plan.id).await);
    assert_eq!(system.version("beta"), "iF 1.2");
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    disk.simulate_boot();
    assert_eq!(system.version("beta"), "ii 1.0");
    // Restoring the snapshot also discards the file that the postinst created.
    assert!(!system.root().join("etc/data").exists());
}

#[tokio::test]
async fn an_interrupted_snapshot_rollback_is_finished_and_never_reversed() {
    let node = btrfs_node();
    let BtrfsNode { disk, system, .. } = &node;
    let plan = node.check_and_stage().await;
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    // Simulate an interruption while the snapshot was being copied.
    let before = node.snapshot_path(&plan.id);
    let aside = before.with_file_name("aside");
    run(Command::new("btrfs").args(["subvolume", "snapshot"]).args([&before, &aside]));
    fs::write(aside.join("half"), "").unwrap();
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    let tree_before = read_file_tree(&before);
    assert_eq!(read_file_tree(&disk.top_level().join("@")), tree_before);
    // Simulate an interruption before the result was recorded, once before the reboot and once
    // after it.
    for _ in 0..2 {
        let result = system.layout.plan_dir(&plan.id).join("back-result.json");
        fs::remove_file(result).unwrap();
        plans::store_transaction_attempts(
            &system.layout,
            &plan.id,
            TransactionDirection::Rollback,
            1,
        )
        .unwrap();
        assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
        assert!(!disk.top_level().join("@/usr/lib/alpha-new").exists());
        disk.simulate_boot();
    }
    assert_eq!(system.version("alpha"), "ii 1.0");
}

#[tokio::test]
async fn a_retried_transaction_keeps_the_snapshot_of_its_first_attempt() {
    let node = btrfs_node();
    let plan = node.check_and_stage().await;
    let layout = &node.system.layout;
    assert_eq!(apply(&node.system, &plan.id).await, InstallReport::Applied);
    fs::remove_file(layout.plan_dir(&plan.id).join("result.json")).unwrap();
    let before = read_file_tree(&node.snapshot_path(&plan.id));
    assert_eq!(apply(&node.system, &plan.id).await, InstallReport::Applied);
    assert_eq!(read_file_tree(&node.snapshot_path(&plan.id)), before);
    assert!(!before.contains_key(Path::new("usr/lib/alpha-new")));
}

#[tokio::test]
async fn a_snapshot_is_kept_until_its_plan_is_confirmed_and_a_newer_one_is_taken() {
    let node = btrfs_node();
    let BtrfsNode { system, archive, .. } = &node;
    let first = node.check_and_stage().await;
    assert_eq!(apply(system, &first.id).await, InstallReport::Applied);
    archive.publish(&[Package::new("alpha", "1.2")]);
    let second = node.check_and_stage().await;
    assert_eq!(apply(system, &second.id).await, InstallReport::Applied);
    assert!(node.snapshot_path(&first.id).exists(), "the first plan is not confirmed yet");
    delete_confirmed_plan_files(&system.layout, &first.id).unwrap();
    delete_confirmed_plan_files(&system.layout, &second.id).unwrap();
    assert!(node.snapshot_path(&second.id).exists());
    archive.publish(&[Package::new("alpha", "1.3")]);
    let third = node.check_and_stage().await;
    assert_eq!(apply(system, &third.id).await, InstallReport::Applied);
    assert_eq!(file_names(&node.disk.top_level().join(".lockkeeper")), [third.id.as_str()]);
}

#[tokio::test]
async fn a_confirmed_plan_is_rolled_back_by_its_packages_and_later_data_stays() {
    let node = btrfs_node();
    let system = &node.system;
    let plan = node.check_and_stage().await;
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    confirm_plan_and_keep_rollback(&system.layout, &plan.id, ROLLBACK_RETENTION).unwrap();
    system.write("var/lib/orders", "of the night");
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    assert!(!is_rollback_reboot_pending(system).await);
    assert_eq!(
        (&*system.version("alpha"), &*system.read("var/lib/orders")),
        ("ii 1.0", "of the night")
    );
}

#[tokio::test]
async fn a_rolled_back_plan_can_be_retried_with_a_fresh_snapshot() {
    let node = btrfs_node();
    let BtrfsNode { disk, system, .. } = &node;
    let plan = node.check_and_stage().await;
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    node.archive.publish(&[Package::new("alpha", "1.2")]);
    let early = node.snapshot_blocker().await;
    assert!(early.contains("the machine has to reboot first"), "{early}");
    disk.simulate_boot();
    delete_confirmed_plan_files(&system.layout, &plan.id).unwrap();
    system.write("etc/admin", "since");
    node.stage_with_snapshot(&plan).await.unwrap();
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    assert_eq!(
        fs::read_to_string(node.snapshot_path(&plan.id).join("etc/admin")).unwrap(),
        "since"
    );
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    disk.simulate_boot();
    assert_eq!(system.version("alpha"), "ii 1.0");
    assert_eq!(system.read("etc/admin"), "since");
}

#[tokio::test]
async fn a_rollback_uses_the_saved_packages_if_the_snapshot_is_missing() {
    let node = btrfs_node();
    let BtrfsNode { system, .. } = &node;
    let plan = node.check_and_stage().await;
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    run(Command::new("btrfs").args(["subvolume", "delete"]).arg(node.snapshot_path(&plan.id)));
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(system.version("alpha"), "ii 1.0");
    assert!(!is_rollback_reboot_pending(system).await);
}

#[tokio::test]
async fn a_plan_that_updates_the_boot_loader_takes_no_snapshot() {
    let node =
        btrfs_node_with(256, &[Package::new("grub-pc", "1.0"), Package::new("alpha", "1.0")]);
    node.archive.publish(&[Package::new("grub-pc", "1.1")]);
    let plan = node.check_and_stage().await;
    assert_eq!(apply(&node.system, &plan.id).await, InstallReport::Applied);
    assert!(!node.snapshot_path(&plan.id).exists());
    assert_eq!(roll_back(&node.system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(node.system.version("grub-pc"), "ii 1.0");
    assert!(!is_rollback_reboot_pending(&node.system).await);
}

#[tokio::test]
async fn a_nested_subvolume_blocks_a_snapshot_unless_empty_and_is_restored_as_a_directory() {
    let node = btrfs_node();
    let BtrfsNode { disk, system, .. } = &node;
    let machines = system.root().join("var/lib/machines");
    run(Command::new("btrfs").args(["subvolume", "create"]).arg(&machines));
    fs::set_permissions(&machines, fs::Permissions::from_mode(0o700)).unwrap();
    fs::write(machines.join("one"), "").unwrap();
    let why = node.snapshot_blocker().await;
    assert!(
        why.contains("are not empty, and a snapshot leaves them out: /var/lib/machines;"),
        "{why}"
    );

    fs::remove_file(machines.join("one")).unwrap();
    let plan = node.check_and_stage().await;
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
    disk.simulate_boot();
    let mode = fs::metadata(&machines).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o700);
    fs::write(machines.join("two"), "").unwrap();

    // Taking the next snapshot deletes the replaced root, including its nested subvolumes.
    delete_confirmed_plan_files(&system.layout, &plan.id).unwrap();
    node.archive.publish(&[Package::new("alpha", "1.2")]);
    let next = node.check_and_stage().await;
    assert_eq!(apply(system, &next.id).await, InstallReport::Applied);
    assert_eq!(file_names(&disk.top_level().join(".lockkeeper")), [next.id.as_str()]);
}

#[tokio::test]
async fn a_layout_that_would_roll_back_too_much_or_too_little_blocks_a_snapshot() {
    let node = btrfs_node();
    let BtrfsNode { disk, system, .. } = &node;
    let root = system.root();
    let mount_new_subvolume = |name: &str, mount_point: &str| {
        run(Command::new("btrfs").args(["subvolume", "create"]).arg(disk.top_level().join(name)));
        disk.mount_subvolume(name, &root.join(mount_point));
    };
    let unmount = |mount_point: &str| run(Command::new("umount").arg(root.join(mount_point)));

    unmount("var/lib/lockkeeper");
    let why = node.snapshot_blocker().await;
    assert!(why.contains("var/lib/lockkeeper is on the root file system"), "{why}");
    disk.mount_subvolume("@agent", &root.join("var/lib/lockkeeper"));

    fs::create_dir(root.join("var/lib/lockkeeper-hub")).unwrap();
    let why = node.snapshot_blocker().await;
    assert!(why.contains("var/lib/lockkeeper-hub is on the root file system"), "{why}");
    fs::remove_dir(root.join("var/lib/lockkeeper-hub")).unwrap();

    fs::create_dir(root.join("var/lib/etcd")).unwrap();
    let why = node.snapshot_blocker().await;
    assert!(why.contains("this etcd member"), "{why}");
    mount_new_subvolume("@etcd", "var/lib/etcd");
    fs::write(disk.top_level().join("@etcd/db"), "").unwrap();

    mount_new_subvolume("@boot", "boot");
    let why = node.snapshot_blocker().await;
    assert!(why.starts_with("/boot is not on the root file system"), "{why}");
    unmount("boot");

    system.write("proc/swaps", &format!("Filename\n{} file 1 0 -2\n", root.join("swap").display()));
    system.write("swap", "");
    let why = node.snapshot_blocker().await;
    assert!(why.starts_with("the swap file "), "{why}");
    system.write("proc/swaps", "Filename\n/dev/none partition 1 0 -2\n");

    system.write("proc/cmdline", "BOOT_IMAGE=/vmlinuz root=UUID=1 rootflags=subvol=@\n");
    let why = node.snapshot_blocker().await;
    assert!(why.starts_with("the kernel was not loaded by GRUB from /boot"), "{why}");
    system.write("proc/cmdline", "BOOT_IMAGE=/@/boot/vmlinuz root=UUID=1\n");
    let why = node.snapshot_blocker().await;
    assert!(why.contains("rootflags=subvol=@"), "{why}");
    disk.simulate_boot();
    disk.mount_subvolume("@etcd", &root.join("var/lib/etcd"));
    node.check_and_stage().await;
}

#[tokio::test]
async fn a_plan_is_refused_on_a_root_other_than_the_one_it_was_staged_on() {
    let node = btrfs_node();
    let BtrfsNode { disk, system, .. } = &node;
    let plan = node.check_and_stage().await;
    // Simulate an admin who switches the root to another snapshot after staging.
    let top = disk.top_level();
    run(Command::new("btrfs").args(["subvolume", "snapshot"]).args([top.join("@"), top.join("b")]));
    fs::rename(top.join("@"), top.join("a")).unwrap();
    fs::rename(top.join("b"), top.join("@")).unwrap();
    disk.simulate_boot();
    let why = refusal_reason(apply(system, &plan.id).await);
    assert!(why.contains("the root is not the one that the plan was staged on"), "{why}");
    assert_eq!(system.version("alpha"), "ii 1.0");
}

#[tokio::test]
async fn a_btrfs_snapshot_is_rejected_on_another_file_system() {
    let archive = Archive::with(&[Package::new("alpha", "1.0")]);
    let system = System::with(&archive, &["alpha"]);
    run(Command::new("mount").args(["-t", "tmpfs", "none"]).arg(system.root().join("run")));
    let error =
        lockkeeper_snapshots::require_snapshottable_root(&system.layout, SnapshotBackend::Btrfs)
            .await
            .unwrap_err();
    run(Command::new("umount").arg(system.root().join("run")));
    let text = error.to_string();
    assert!(text.contains("does not say where the root file system comes from"), "{text}");
}

#[tokio::test]
async fn a_kernel_update_takes_no_lvm_snapshot_because_it_would_not_restore_the_kernel() {
    let kernel = "linux-image-6.1.0-9-amd64";
    let node = btrfs_node_with(256, &[Package::new(kernel, "1.0"), Package::new("alpha", "1.0")]);
    node.archive.publish(&[Package::new(kernel, "1.1")]);
    let plan = check_for_plan(&node.system).await;
    let layout = &node.system.layout;
    stage_plan_packages(layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    prepare_snapshot(layout, &plan.id, SnapshotBackend::LvmThin).await.unwrap();
    assert!(plans::is_staged(layout, &plan.id));
    assert!(lockkeeper_snapshots::arranged_snapshot(layout, &plan.id).unwrap().is_none());
}

#[tokio::test]
async fn an_lvm_snapshot_is_rejected_for_an_unsupported_file_system_or_mount_layout() {
    let (dir, _disk) = Disk::new(128);
    let layout = SystemPathLayout::for_root_dir(
        &dir.path().join("state"),
        &dir.path().join("root"),
        Path::new(""),
    );
    let check = async |layout: &SystemPathLayout| {
        lockkeeper_snapshots::require_snapshottable_root(layout, SnapshotBackend::LvmThin)
            .await
            .unwrap_err()
            .to_string()
    };
    let why = check(&layout).await;
    assert!(why.ends_with("the root file system is btrfs; it has to be ext4 or xfs"), "{why}");

    let (dir, _disk) = Disk::new_ext4(32);
    let root = dir.path().join("root");
    let layout = SystemPathLayout::for_root_dir(&dir.path().join("state"), &root, Path::new(""));
    let tmpfs = |mount_point: &str| {
        run(Command::new("mount").args(["-t", "tmpfs", "none"]).arg(root.join(mount_point)));
    };
    for name in ["boot", "etc", "usr", "var/lib/dpkg"] {
        fs::create_dir_all(root.join(name)).unwrap();
    }
    let why = check(&layout).await;
    assert!(
        why.ends_with("/boot is on the root file system; it has to be a separate file system"),
        "{why}"
    );
    tmpfs("boot");
    let why = check(&layout).await;
    assert!(
        why.contains("var/lib/lockkeeper is on the root file system and would be rolled back"),
        "{why}"
    );
    tmpfs("usr");
    let why = check(&layout).await;
    assert!(why.contains("/usr is not on the root file system"), "{why}");
}

#[tokio::test]
async fn a_plan_is_not_staged_without_space_for_both_old_and_new_files() {
    let sized =
        |name: &str, version: &str| Package::new(name, version).field("Installed-Size", "20480");
    let node = btrfs_node_with(256, &[sized("alpha", "1.0"), sized("beta", "1.0")]);
    let BtrfsNode { disk, system, archive } = &node;
    archive.publish(&[sized("alpha", "1.2"), sized("beta", "1.2")]);
    let plan = check_for_plan(system).await;
    let free = || {
        run(Command::new("sync").arg("-f").arg(disk.top_level()));
        let stat = rustix::fs::statvfs(disk.top_level()).unwrap();
        stat.f_bavail * stat.f_frsize
    };
    for number in 0.. {
        // The remaining space would be enough without a snapshot, which keeps replaced files
        // allocated.
        if free() < 90 << 20 {
            break;
        }
        fs::write(disk.top_level().join(format!("filler-{number}")), incompressible_bytes(4 << 20))
            .unwrap();
    }
    let error = node.stage_with_snapshot(&plan).await.unwrap_err();
    assert_eq!(error.kind(), "space", "{error}");
    assert!(!plans::is_staged(&system.layout, &plan.id));
}

/// Returns `count` pseudo-random bytes, which do not compress.
fn incompressible_bytes(count: usize) -> Vec<u8> {
    let mut seed = 1_u32;
    let next = || {
        seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        seed.to_be_bytes()[0]
    };
    std::iter::repeat_with(next).take(count).collect()
}
