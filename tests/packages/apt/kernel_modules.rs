//! Tests that a kernel is planned together with its optional modules. The packages have the names and
//! dependencies of Ubuntu's, and the old kernel has the release of the one that runs the test.

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_core::packages::{kernel_name::kernel_flavour, plan::Plan};
use lockkeeper_host::boot::running_kernel_release;

use super::{
    apply,
    archive::{Archive, Package},
    check, check_and_stage, roll_back,
    system::System,
};
use crate::checking::check_with_reboots;

const METAS: [&str; 2] = ["linux-image-generic", "linux-modules-nvidia-550-generic"];

fn new_release() -> String {
    let flavour = kernel_flavour(&running_kernel_release()).map(|flavour| format!("-{flavour}"));
    format!("99.0.0-1{}", flavour.unwrap_or_default())
}

fn kernel(release: &str, version: &str) -> Vec<Package> {
    let image = format!("linux-image-{release}");
    vec![Package::new(METAS[0], version).field("Depends", &image), Package::new(&image, version)]
}

fn extra(release: &str, depends: &str) -> Package {
    Package::new(&format!("linux-modules-extra-{release}"), "1").field("Depends", depends)
}

fn driver(release: &str, version: &str) -> Vec<Package> {
    let modules = format!("linux-modules-nvidia-550-{release}");
    let common =
        format!("nvidia-kernel-common-550 (<= {version}), nvidia-kernel-common-550 (>= {version})");
    vec![
        Package::new(METAS[1], version).field("Depends", &format!("{modules}, {common}")),
        Package::new(&modules, version)
            .field("Depends", &format!("linux-image-{release}, {common}")),
        Package::new("nvidia-kernel-common-550", version),
    ]
}

/// Returns a system that has the driver and the extra modules, the latter without a meta package.
fn gpu_server() -> (Archive, System) {
    let running = running_kernel_release();
    let others =
        vec![extra(&running, &format!("linux-image-{running}")), Package::new("tool", "1")];
    let archive = Archive::with(&[kernel(&running, "1"), driver(&running, "1"), others].concat());
    let extra = format!("linux-modules-extra-{running}");
    let system = System::with(&archive, &[METAS[0], METAS[1], &extra, "tool"]);
    (archive, system)
}

fn names(plan: &Plan) -> Vec<String> {
    plan.packages.iter().map(|package| package.name.replace(&new_release(), "NEW")).collect()
}

#[tokio::test]
async fn kernel_modules_and_driver_go_in_together_and_come_back_together() {
    let ((archive, system), new) = (gpu_server(), new_release());
    let others = vec![extra(&new, &format!("linux-image-{new}")), Package::new("tool", "2")];
    archive.publish(&[kernel(&new, "2"), driver(&new, "2"), others].concat());
    let ahead = check_with_reboots(&system.layout, true, |_| {}).await.unwrap().plan.unwrap();
    assert!(
        names(&ahead).contains(&"tool".to_owned()) && !ahead.replaces_kernel_drivers(),
        "{ahead:?}"
    );

    let before = (system.versions(), system.apt_mark(&["showauto"]));
    let plan = check_and_stage(&system).await;
    let expected = "linux-image-NEW linux-image-generic linux-modules-extra-NEW linux-modules-nvidia-550-NEW \
                    linux-modules-nvidia-550-generic nvidia-kernel-common-550 tool";
    assert_eq!(names(&plan).join(" "), expected);
    assert_eq!(
        plan.removes[0].name,
        format!("linux-modules-nvidia-550-{}", running_kernel_release())
    );
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert!(system.apt_mark(&["showauto"]).contains(&format!("linux-modules-extra-{new}")));
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!((system.versions(), system.apt_mark(&["showauto"])), before);
}

#[tokio::test]
async fn a_kernel_waits_for_modules_that_cannot_be_installed() {
    let ((archive, system), new) = (gpu_server(), new_release());
    archive.publish(
        &[kernel(&new, "2"), vec![extra(&new, "absent"), Package::new("tool", "2")]].concat(),
    );
    let report = check(&system.layout).await.unwrap();
    assert_eq!(names(&report.plan.unwrap()), ["tool"]);
    let reason = format!("it waits for linux-modules-extra-{new}");
    assert!(
        report.kept_back.iter().any(|kept| kept.why.text.contains(&reason)),
        "{:?}",
        report.kept_back
    );
}
