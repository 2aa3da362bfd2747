//! Tests how much of a small disk lockkeeper takes: the reserve, batches, and the size of a rollback.

use std::{fs, io::Read as _, path::PathBuf, time::Duration};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_config::settings::{NoRollbackPolicy, OnFailure, PackageSettings};
use lockkeeper_core::packages::plan::Plan;
use lockkeeper_executor::{
    cycle::confirm::confirm_plan_and_keep_rollback,
    packages::{
        space::{free_all_space, restore_reserve},
        stage::stage_plan_packages,
    },
};
use lockkeeper_host::{clock, room::Room};
use lockkeeper_packages::{
    file_system::UsedSpace,
    plans,
    unbooted::{self, UnbootedMarker},
};

use super::{
    apply,
    archive::{Archive, Package},
    check, check_and_stage, check_with,
    requested_rollback::{ROLLBACK_RETENTION, install_and_confirm},
    roll_back,
    space::{Tmpfs, kept_back_lines, kept_back_reason, planned_changes, sized_package},
    system::System,
    version_changes,
};

const MB: u64 = 1_000_000;

/// A system whose state directory is a file system of its own.
struct SmallServer {
    system: System,
    disk: Tmpfs,
}

impl SmallServer {
    fn with(archive: &Archive, packages: &[&str]) -> Self {
        let disk = Tmpfs::new("size=64m,nr_inodes=4000,mode=755");
        let mut system = System::with(archive, packages);
        system.layout = system.layout_with_state_dir(disk.0.path());
        Self { system, disk }
    }

    fn room(&self) -> Room {
        Room::measure(self.disk.0.path()).unwrap()
    }

    fn ballast(&self) -> PathBuf {
        self.disk.0.path().join("ballast")
    }

    /// Truncates the ballast. A deleted file would keep its space while a child of another test's thread has it open.
    fn free_all(&self) {
        fs::write(self.ballast(), "").unwrap();
    }

    /// Fills the disk until this much is free beyond the reserve.
    fn leave_spare(&self, bytes: i64) {
        self.free_all();
        let room = self.room();
        let size = (room.bytes - room.reserve_bytes).checked_add_signed(-bytes).unwrap();
        fs::write(self.ballast(), vec![1; size.try_into().unwrap()]).unwrap();
    }

    /// Installs the next batch, and lets the pause after it pass.
    async fn install_batch(&self) -> Plan {
        let (plan, layout) = (install_and_confirm(&self.system).await, &self.system.layout);
        let report = check(layout).await.unwrap();
        assert!(
            report.plan.is_none()
                && kept_back_lines(&report).iter().all(|line| line.ends_with(": age"))
        );
        assert_eq!(report.check_again_at.is_some(), !report.kept_back.is_empty());
        let earlier = clock::wall_clock_now() - Duration::from_secs(3600);
        plans::confirm_plan_keeping_rollback(layout, &plan.id, earlier).unwrap();
        plan
    }

    fn unsaved(&self, plan: &Plan) -> Vec<String> {
        plans::load_rollback_plan(&self.system.layout, &plan.id)
            .unwrap()
            .unwrap()
            .unsaved_packages()
    }
}

/// Returns content that cannot be compressed.
fn noise(bytes: u64) -> Vec<u8> {
    let mut noise = Vec::new();
    fs::File::open("/dev/urandom").unwrap().take(bytes).read_to_end(&mut noise).unwrap();
    noise
}

fn noisy_package(name: &str, version: &str, bytes: u64) -> Package {
    Package::new(name, version)
        .field("Installed-Size", &bytes.div_ceil(1024).to_string())
        .file(&format!("usr/share/{name}/data"), &noise(bytes))
}

#[tokio::test]
async fn an_update_that_does_not_fit_comes_in_batches_with_whole_rollbacks_and_fixes_first() {
    let packages = |version: &str| {
        let needs_library = format!("library (= {version})");
        [
            noisy_package("app", version, MB).field("Depends", &needs_library),
            noisy_package("library", version, 2 * MB),
            noisy_package("tool", version, MB / 2),
            noisy_package("fix-1", version, 2 * MB),
            noisy_package("fix-2", version, 3 * MB),
        ]
    };
    let archive = Archive::with(&packages("1"));
    let server = SmallServer::with(&archive, &["app", "tool", "fix-1", "fix-2"]);
    let (system, new) = (&server.system, packages("2"));
    let label = [("Origin", "Lab"), ("Label", "Lab-Security"), ("Suite", "stable")];
    let security = Archive::with_release_fields(&label, &new[3..]);
    system.add_source("security", &security);
    archive.publish(&new[..3]);
    server.leave_spare(8_200_000);

    let report = check(&system.layout).await.unwrap();
    let later = ["app", "fix-2", "library", "tool"].map(|name| format!("{name}: not-requested"));
    assert_eq!(kept_back_lines(&report), later);
    assert!(kept_back_reason(&report, "tool").starts_with("it follows in a later batch"));
    let batches: [&[&str]; 3] =
        [&["fix-1 1 2"], &["fix-2 1 2", "tool 1 2"], &["app 1 2", "library 1 2"]];
    for expected in batches {
        let plan = check_and_stage(system).await;
        assert_eq!(version_changes(&plan), expected);
        assert_eq!(server.unsaved(&plan), [""; 0]);
        assert_eq!(server.install_batch().await.id, plan.id);
        assert!(!server.room().is_below_reserve());
    }
    let last = plans::plan_with_kept_rollback(&system.layout).unwrap().unwrap();
    assert_eq!(roll_back(system, &last).await, RollbackReport::Undone);
    assert_eq!([system.version("app"), system.version("tool")], ["ii 1", "ii 2"]);
}

#[tokio::test]
async fn a_wrong_or_missing_size_makes_the_batch_smaller_and_costs_no_rollback() {
    let unsized_package = |version| {
        Package::new("unsized", version)
            .field("Installed-Size", "0")
            .file("opt/unsized", &noise(2 * MB))
    };
    let archive = Archive::with(&[noisy_package("tricky", "1", 5 * MB), unsized_package("1")]);
    let server = SmallServer::with(&archive, &["tricky", "unsized"]);
    let layout = &server.system.layout;
    archive.publish(&[
        sized_package("tricky", "2", 5_000_000).compressed_with_xz(),
        unsized_package("2"),
    ]);
    server.leave_spare(7_000_000);

    let plan = check(layout).await.unwrap().plan.unwrap();
    let error = stage_plan_packages(layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap_err();
    assert!(error.to_string().contains("tricky took more space than expected"), "{error}");
    for expected in ["tricky 1 2", "unsized 1 2"] {
        let plan = server.install_batch().await;
        assert_eq!(version_changes(&plan), [expected]);
        assert_eq!(server.unsaved(&plan), [""; 0]);
    }
}

#[tokio::test]
async fn going_without_a_rollback_is_the_last_resort_and_only_for_what_does_not_fit() {
    let packages = |version: &str| {
        [
            noisy_package("data", version, 4 * MB).field("Source", "suite"),
            noisy_package("program", version, 1000).field("Source", "suite"),
            noisy_package("other", version, 1000),
        ]
    };
    let archive = Archive::with(&packages("1"));
    let server = SmallServer::with(&archive, &["data", "program", "other"]);
    let (system, layout) = (&server.system, &server.system.layout);
    archive.publish(&packages("2"));
    server.leave_spare(6_000_000);
    assert_eq!(version_changes(&server.install_batch().await), ["other 1 2"]);

    for (policy, on_failure, planned) in [
        (NoRollbackPolicy::Refuse, OnFailure::RollBack, 0),
        (NoRollbackPolicy::Refuse, OnFailure::Stay, 2),
        (NoRollbackPolicy::Allow, OnFailure::RollBack, 2),
    ] {
        let rules = |packages: &mut PackageSettings| {
            (packages.without_way_back, packages.on_failure) = (policy, on_failure);
        };
        let report = check_with(layout, rules).await.unwrap();
        assert_eq!(planned_changes(&report).len(), planned, "{report:?}");
        assert_eq!(kept_back_lines(&report), ["data: space", "program: space"][planned..]);
    }
    let plan = check_and_stage(system).await;
    let expected = format!("data 1: {} has no room for it", server.disk.0.path().display());
    assert_eq!(server.unsaved(&plan), [expected]);
    assert!(!server.room().is_below_reserve());
    check(layout).await.unwrap();
    assert!(plans::is_staged(layout, &plan.id), "nothing has changed");

    server.free_all();
    assert_eq!(server.unsaved(&check_and_stage(system).await), [""; 0]);
    assert_eq!(apply(system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(system, &plan.id).await, RollbackReport::Undone);
}

#[tokio::test]
async fn nothing_is_staged_into_the_reserve_of_bytes_or_inodes() {
    let archive = Archive::with(&[noisy_package("app", "1", MB)]);
    let server = SmallServer::with(&archive, &["app"]);
    let layout = &server.system.layout;
    archive.publish(&[noisy_package("app", "2", MB)]);
    server.leave_spare(900_000);
    assert_eq!(kept_back_lines(&check(layout).await.unwrap()), ["app: space"]);

    server.leave_spare(-12_000_000);
    let error = check(layout).await.unwrap_err().to_string();
    assert!(error.ends_with("is full"), "{error}");

    server.free_all();
    for number in server.room().reserve_inodes..server.room().inodes {
        fs::write(server.ballast().with_extension(number.to_string()), "").unwrap();
    }
    let reason = kept_back_reason(&check(layout).await.unwrap(), "app");
    assert!(reason.contains(" inodes must be free"), "{reason}");
}

#[tokio::test]
async fn saved_packages_are_compressed_and_single_files_are_restored_from_them() {
    let package = |version: &str| {
        sized_package("app", version, 8 << 20).file("usr/share/doc/app/news", version.as_bytes())
    };
    let archive = Archive::with(&[package("1")]);
    let system = System::with(&archive, &["app"]);
    archive.publish(&[package("2")]);
    let plan = install_and_confirm(&system).await;
    let kept = UsedSpace::of(&system.layout.plan_dir(&plan.id)).bytes;
    assert!(kept < MB, "{kept} bytes");

    // Now dpkg does not restore this file.
    let exclude = "DPkg::Options:: \"--path-exclude=/usr/share/doc/app/news\";\n";
    system.write("etc/apt/apt.conf.d/exclude", exclude);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(system.read("usr/share/doc/app/news"), "1");
}

#[tokio::test]
async fn the_oldest_rollbacks_go_when_all_together_pass_their_cap() {
    let archive = Archive::with(&[Package::new("app", "1")]);
    let system = System::with(&archive, &["app"]);
    let (layout, mut ids) = (&system.layout, Vec::new());
    for (version, megabytes, kept) in [("2", 100, 1), ("3", 100, 2), ("4", 100, 2), ("5", 300, 1)] {
        archive.publish(&[Package::new("app", version)]);
        let id = check_and_stage(&system).await.id;
        assert_eq!(apply(&system, &id).await, InstallReport::Applied);
        let ballast = fs::File::create(layout.rollback_dir(&id).join("ballast")).unwrap();
        rustix::fs::fallocate(ballast, rustix::fs::FallocateFlags::empty(), 0, megabytes * MB)
            .unwrap();
        let marker = UnbootedMarker { boot: "the same".to_owned(), waiting: Vec::new() };
        unbooted::set_marker(layout, &id, Some(marker)).unwrap();
        confirm_plan_and_keep_rollback(layout, &id, ROLLBACK_RETENTION).unwrap();
        ids.insert(0, id);
        assert_eq!(plans::plans_with_kept_rollback(layout).unwrap(), ids[..kept], "{version}");
    }
}

#[tokio::test]
async fn the_stage_and_then_the_kept_rollback_are_given_back_but_never_an_update_on_trial() {
    let archive = Archive::with(&[noisy_package("app", "1", 2 * MB)]);
    let server = SmallServer::with(&archive, &["app"]);
    let (system, layout) = (&server.system, &server.system.layout);
    archive.publish(&[noisy_package("app", "2", 2 * MB)]);
    let kept = install_and_confirm(system).await.id;
    archive.publish(&[noisy_package("app", "3", 2 * MB)]);
    let staged = check_and_stage(system).await.id;
    for (spare, is_deleted, is_staged, kept) in [
        (100_000, false, true, Some(&kept)),
        (-100_000, true, false, Some(&kept)),
        (-100_000, false, false, None),
    ] {
        server.leave_spare(spare);
        assert_eq!(restore_reserve(layout).unwrap(), is_deleted);
        assert_eq!(plans::is_staged(layout, &staged), is_staged);
        assert_eq!(plans::plan_with_kept_rollback(layout).unwrap().as_ref(), kept);
        assert!(!server.room().is_below_reserve());
    }

    server.free_all();
    assert!(check(layout).await.unwrap().needs_staging);
    check_and_stage(system).await;
    assert_eq!(apply(system, &staged).await, InstallReport::Applied);
    free_all_space(layout).unwrap();
    assert_eq!(roll_back(system, &staged).await, RollbackReport::Undone);
}
