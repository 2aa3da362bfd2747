//! Tests which old kernels are removed after an update, and that an interrupted removal is resumed.

use std::{fs, path::PathBuf, time::Duration};

use lockkeeper_api::executor::ApplyReport;
use lockkeeper_core::packages::plan::Plan;
use lockkeeper_executor::{cycle::confirm::confirm, packages::old_kernels};
use lockkeeper_packages::{self as packages, kernels::Kernels, package_manager};

use super::{
    apply,
    archive::{Archive, Package},
    check, staged,
    system::System,
};

const LIMIT: Duration = Duration::from_secs(5);

fn name(part: &str, abi: u32) -> String {
    format!("linux-{part}-6.8.0-{abi}-generic")
}

/// Returns the meta, image and modules packages of a kernel, with Ubuntu's names and dependencies.
fn kernel(abi: u32) -> Vec<Package> {
    let version = format!("6.8.0-{abi}.{abi}");
    let new = |name: &str| Package::new(name, &version).arch("amd64");
    let [image, modules] = ["image", "modules"].map(|part| name(part, abi));
    vec![
        new("linux-image-generic").field("Depends", &image),
        new(&image).field("Depends", &modules).script("postrm", "[ ! -e /cut ] || kill -9 $PPID"),
        new(&modules).field("Depends", "linux-base"),
    ]
}

/// Returns a system with Ubuntu's autoremove configuration, on which kernel `6.8.0-1` and then the
/// kernels `abis` were installed.
fn machine(abis: &[u32]) -> (Archive, System) {
    let archive = Archive::with(&[kernel(1), vec![Package::new("linux-base", "1")]].concat());
    let system = System::with(&archive, &["linux-image-generic"]);
    system.write(
        "etc/apt/apt.conf.d/01autoremove",
        "APT::VersionedKernelPackages { \"linux-.*\"; \".*-modules\"; };\n",
    );
    for abi in abis {
        archive.publish(&kernel(*abi));
        system.apt(&["update"]);
        system.apt(&["install", "linux-image-generic"]);
    }
    (archive, system)
}

fn installed(system: &System) -> Vec<String> {
    let versions = system.versions().into_iter();
    let there = versions.filter(|(name, status)| name.contains("6.8") && status.starts_with("ii"));
    there.map(|(name, _)| name).collect()
}

fn of(abis: &[u32]) -> Vec<String> {
    let names = ["image", "modules"].map(|part| abis.iter().map(move |abi| name(part, *abi)));
    names.into_iter().flatten().collect()
}

async fn remove(system: &System) -> Result<(), packages::PackageError> {
    package_manager::of(&system.layout)?.remove_old_kernels(LIMIT).await
}

async fn goes(system: &System, plan: &Plan) -> Vec<String> {
    let mut names = old_kernels::listed(&system.layout, &plan.id).await.unwrap();
    names.sort();
    names
}

#[tokio::test]
async fn what_a_plan_says_will_go_goes_once_it_is_confirmed_and_nothing_else() {
    let (archive, system) = machine(&[2]);
    let layout = &system.layout;
    // An autoremovable package that is not a kernel must stay.
    archive.publish(&[Package::new("leftover", "1")]);
    system.apt(&["update"]);
    system.apt(&["install", "leftover"]);
    system.mark(&["auto", "leftover"]);
    archive.publish(&kernel(3));
    let plan = staged(&system).await;
    assert_eq!(goes(&system, &plan).await, of(&[1]));
    assert_eq!(apply(&system, &plan.id).await, ApplyReport::Applied);

    // All kernels stay as long as the update can be rolled back.
    assert!(!old_kernels::confirm(layout).unwrap(), "the previous kernel is not known yet");
    assert!(old_kernels::confirm(layout).unwrap());
    remove(&system).await.unwrap();
    assert_eq!(installed(&system), of(&[1, 2, 3]));
    confirm(layout, &plan.id).unwrap();
    remove(&system).await.unwrap();
    assert_eq!(installed(&system), of(&[2, 3]));
    assert_eq!(system.version("leftover"), "ii 1");
    assert_eq!(Kernels::load(layout).unwrap().unwrap().going, [""; 0]);
}

#[tokio::test]
async fn kernels_stay_that_worked_are_wanted_by_hand_or_are_needed() {
    let (archive, system) = machine(&[2, 3, 4, 5, 6]);
    system.mark(&["manual", &name("image", 2)]);
    let needs = Package::new("driver", "1").field("Depends", &name("image", 3));
    archive.publish(&[needs]);
    system.apt(&["update"]);
    system.apt(&["install", "driver"]);
    check(&system.layout).await.unwrap();
    // apt keeps the newest two kernels. 6.8.0-4 stays because it ran before they were installed.
    Kernels::first("6.8.0-4-generic").store(&system.layout).unwrap();
    assert!(old_kernels::confirm(&system.layout).unwrap());
    remove(&system).await.unwrap();
    assert_eq!(installed(&system), of(&[2, 3, 4, 5, 6]));
}

#[tokio::test]
async fn a_removal_that_was_cut_off_is_finished_before_anything_else() {
    let (_archive, system) = machine(&[2, 3, 4]);
    let layout = &system.layout;
    check(layout).await.unwrap();
    Kernels::first("6.8.0-4-generic").store(layout).unwrap();
    system.write("cut", "");
    let error = remove(&system).await.unwrap_err();
    assert!(error.to_string().contains("is still there"), "{error}");
    let noted = Kernels::load(layout).unwrap().unwrap().going;
    assert_eq!(noted.len(), 4, "{noted:?}");
    let broken = system.versions().into_values().any(|status| !status.starts_with("ii"));
    assert!(broken, "{:?}", system.versions());
    fs::remove_file::<PathBuf>(system.root().join("cut")).unwrap();
    old_kernels::go_on(layout, LIMIT).await.unwrap();
    assert_eq!(installed(&system), of(&[3, 4]));
    assert!(package_manager::condition(layout).await.unwrap().broken.is_empty());
    // Resuming a second time has nothing left to do.
    old_kernels::go_on(layout, LIMIT).await.unwrap();
}
