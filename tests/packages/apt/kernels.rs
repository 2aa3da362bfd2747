//! Tests which old kernels are removed after an update, and that an interrupted removal is resumed.

use std::{fs, path::PathBuf, time::Duration};

use lockkeeper_api::executor::InstallReport;
use lockkeeper_apt::kernel_history::KernelHistory;
use lockkeeper_core::packages::plan::Plan;
use lockkeeper_executor::{
    cycle::confirm::delete_confirmed_plan_files, package_manager, packages::old_kernels,
};
use lockkeeper_packages as packages;

use super::{
    apply,
    archive::{Archive, Package},
    check, check_and_stage,
    system::System,
};

const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

fn kernel_package_name(part: &str, abi: u32) -> String {
    format!("linux-{part}-6.8.0-{abi}-generic")
}

/// Returns the meta, image and modules packages of a kernel, with Ubuntu's names and dependencies.
fn kernel_packages(abi: u32) -> Vec<Package> {
    let version = format!("6.8.0-{abi}.{abi}");
    let new = |name: &str| Package::new(name, &version).arch("amd64");
    let [image, modules] = ["image", "modules"].map(|part| kernel_package_name(part, abi));
    vec![
        new("linux-image-generic").field("Depends", &image),
        new(&image).field("Depends", &modules).script("postrm", "[ ! -e /cut ] || kill -9 $PPID"),
        new(&modules).field("Depends", "linux-base"),
    ]
}

/// Returns a system with Ubuntu's autoremove configuration, on which kernel `6.8.0-1` and then the
/// kernels `abis` were installed.
fn system_with_kernels(abis: &[u32]) -> (Archive, System) {
    let archive =
        Archive::with(&[kernel_packages(1), vec![Package::new("linux-base", "1")]].concat());
    let system = System::with(&archive, &["linux-image-generic"]);
    system.write(
        "etc/apt/apt.conf.d/01autoremove",
        "APT::VersionedKernelPackages { \"linux-.*\"; \".*-modules\"; };\n",
    );
    for abi in abis {
        archive.publish(&kernel_packages(*abi));
        system.apt(&["update"]);
        system.apt(&["install", "linux-image-generic"]);
    }
    (archive, system)
}

fn installed_kernel_packages(system: &System) -> Vec<String> {
    let versions = system.versions().into_iter();
    let kernels =
        versions.filter(|(name, status)| name.contains("6.8") && status.starts_with("ii"));
    kernels.map(|(name, _)| name).collect()
}

fn package_names_for(abis: &[u32]) -> Vec<String> {
    let names = ["image", "modules"]
        .map(|part| abis.iter().map(move |abi| kernel_package_name(part, *abi)));
    names.into_iter().flatten().collect()
}

async fn remove_old_kernels(system: &System) -> Result<(), packages::PackageError> {
    package_manager::detect_package_manager(&system.layout)?.remove_old_kernels(LOCK_TIMEOUT).await
}

async fn planned_removals(system: &System, plan: &Plan) -> Vec<String> {
    let mut names = old_kernels::list_obsolete_kernels(&system.layout, &plan.id).await.unwrap();
    names.sort();
    names
}

#[tokio::test]
async fn exactly_the_kernels_listed_for_a_plan_are_removed_once_it_is_confirmed() {
    let (archive, system) = system_with_kernels(&[2]);
    let layout = &system.layout;
    // An autoremovable package that is not a kernel must stay.
    archive.publish(&[Package::new("leftover", "1")]);
    system.apt(&["update"]);
    system.apt(&["install", "leftover"]);
    system.apt_mark(&["auto", "leftover"]);
    archive.publish(&kernel_packages(3));
    let plan = check_and_stage(&system).await;
    assert_eq!(planned_removals(&system, &plan).await, package_names_for(&[1]));
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);

    // All kernels stay as long as the update can be rolled back.
    assert!(
        !old_kernels::record_running_kernel_as_known_good(layout).unwrap(),
        "the previous kernel is not known yet"
    );
    assert!(old_kernels::record_running_kernel_as_known_good(layout).unwrap());
    remove_old_kernels(&system).await.unwrap();
    assert_eq!(installed_kernel_packages(&system), package_names_for(&[1, 2, 3]));
    delete_confirmed_plan_files(layout, &plan.id).unwrap();
    remove_old_kernels(&system).await.unwrap();
    assert_eq!(installed_kernel_packages(&system), package_names_for(&[2, 3]));
    assert_eq!(system.version("leftover"), "ii 1");
    assert_eq!(KernelHistory::load(layout).unwrap().unwrap().being_removed, [""; 0]);
}

#[tokio::test]
async fn known_good_manually_installed_and_required_kernels_are_kept() {
    let (archive, system) = system_with_kernels(&[2, 3, 4, 5, 6]);
    system.apt_mark(&["manual", &kernel_package_name("image", 2)]);
    let driver = Package::new("driver", "1").field("Depends", &kernel_package_name("image", 3));
    archive.publish(&[driver]);
    system.apt(&["update"]);
    system.apt(&["install", "driver"]);
    check(&system.layout).await.unwrap();
    // apt keeps the newest two kernels. 6.8.0-4 stays because it ran before they were installed.
    KernelHistory::new("6.8.0-4-generic").store(&system.layout).unwrap();
    assert!(old_kernels::record_running_kernel_as_known_good(&system.layout).unwrap());
    remove_old_kernels(&system).await.unwrap();
    assert_eq!(installed_kernel_packages(&system), package_names_for(&[2, 3, 4, 5, 6]));
}

#[tokio::test]
async fn an_interrupted_kernel_removal_is_resumed() {
    let (_archive, system) = system_with_kernels(&[2, 3, 4]);
    let layout = &system.layout;
    check(layout).await.unwrap();
    KernelHistory::new("6.8.0-4-generic").store(layout).unwrap();
    system.write("cut", "");
    let error = remove_old_kernels(&system).await.unwrap_err();
    assert!(error.to_string().contains("is still installed"), "{error}");
    let pending = KernelHistory::load(layout).unwrap().unwrap().being_removed;
    assert_eq!(pending.len(), 4, "{pending:?}");
    let broken = system.versions().into_values().any(|status| !status.starts_with("ii"));
    assert!(broken, "{:?}", system.versions());
    fs::remove_file::<PathBuf>(system.root().join("cut")).unwrap();
    old_kernels::resume_kernel_removal(layout, LOCK_TIMEOUT).await.unwrap();
    assert_eq!(installed_kernel_packages(&system), package_names_for(&[3, 4]));
    assert!(package_manager::package_db_status(layout).await.unwrap().broken.is_empty());
    // Resuming a second time has nothing left to do.
    old_kernels::resume_kernel_removal(layout, LOCK_TIMEOUT).await.unwrap();
}
