//! The executor's part of the quarantine: it keeps the copy that the agent hands over, and says what
//! that means for this machine. The copy can only keep updates back.

use lockkeeper_api::{error::Error, executor::UpdateCheckReport};
use lockkeeper_apt::kernel;
use lockkeeper_boot::boot_check;
use lockkeeper_core::{
    packages::{
        plan::PlanId,
        version::{InstalledPackage, NamedVersion},
    },
    quarantine::{MAX_QUARANTINE_BYTES, Quarantine},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{PackageError, plans, quarantine};

use crate::{
    container_images::journal::{edit_image_journal, read_image_journal},
    context::ExecutorContext,
    conversions::or_dbus_package_error,
    package_manager,
};

/// The agent adds this machine's own entries to the fleet's.
const MAX_COPY_BYTES: usize = 4 * MAX_QUARANTINE_BYTES;

/// Replaces the copy. A container image that has left the quarantine is allowed here again, too.
pub(crate) async fn replace_copy(context: &ExecutorContext, new: Quarantine) -> Result<(), Error> {
    let new = Quarantine { entries: new.entries, ..Quarantine::default() };
    if serde_json::to_vec(&new).map_or(true, |json| json.len() > MAX_COPY_BYTES) {
        return Err(Error::InvalidArgument("the quarantine is too large".to_owned()));
    }
    let old = quarantine::load_quarantine(&context.layout).ok();
    if old.as_ref() == Some(&new) {
        return Ok(());
    }
    let old = old.unwrap_or_default();
    let has_left = |reference: &str, id: &str| {
        let image = NamedVersion::new(reference, id);
        old.keep_back_reason(&image).is_some() && new.keep_back_reason(&image).is_none()
    };
    let denied = read_image_journal(context).map_or_default(|journal| journal.denied);
    if denied.iter().any(|image| has_left(&image.reference, &image.id)) {
        let _guard = context.retag_lock.preempt().await;
        edit_image_journal(context, |journal| {
            journal.denied.retain(|image| !has_left(&image.reference, &image.id));
        })?;
    }
    or_dbus_package_error(quarantine::store_quarantine(&context.layout, &new))
}

/// Adds to a check's report the entries that are installed here, or that newer versions have superseded.
pub(crate) async fn complete_check_report(
    context: &ExecutorContext,
    report: &mut UpdateCheckReport,
) -> Result<(), PackageError> {
    let quarantine = quarantine::load_quarantine(&context.layout)?;
    if quarantine.is_empty() {
        return Ok(());
    }
    let manager = package_manager::detect_package_manager(&context.layout)?;
    let installed = manager.installed_sources().await?;
    report.installed = quarantine.installed_entries(&installed);
    report.superseded = quarantine.superseded_entries(&installed, |a, b| manager.is_newer(a, b));
    let with_entry = |InstalledPackage { binary, source }| {
        let why =
            [&source, &binary].into_iter().find_map(|own| quarantine.keep_back_reason(own))?;
        Some((why.quarantine?, binary))
    };
    report.quarantined = installed.into_iter().filter_map(with_entry).collect();
    Ok(())
}

/// Returns the installed packages of the kernel `release`.
async fn kernel_packages(
    layout: &SystemPathLayout,
    release: &str,
) -> Result<impl Iterator<Item = InstalledPackage>, PackageError> {
    let installed = package_manager::detect_package_manager(layout)?.installed_sources().await?;
    Ok(installed.into_iter().filter(move |package| package.binary.name.ends_with(release)))
}

fn is_kernel_image(package: &InstalledPackage) -> bool {
    kernel::kernel_release_from_package_name(&package.binary.name).is_some()
}

/// Returns the versions to quarantine for the failed kernel `release`. An entry learns the binary
/// packages of a source from the plan. So a kernel that `plan` has not installed is named by its
/// image's package, which is the name that `rebootctl allow` is given.
pub(crate) async fn kernel_suspects(
    layout: &SystemPathLayout,
    release: &str,
    plan: Option<&PlanId>,
) -> Result<Vec<NamedVersion>, PackageError> {
    let planned = plan.and_then(|id| plans::load_stored_plan(layout, id).ok());
    let planned = planned.map_or_default(|plan| plan.packages);
    let suspect = |package: InstalledPackage| {
        if planned.iter().any(|change| change.name == package.binary.name) {
            Some(package.source)
        } else {
            is_kernel_image(&package).then_some(package.binary)
        }
    };
    Ok(kernel_packages(layout, release).await?.filter_map(suspect).collect())
}

/// Returns why the kernel `release` must not be started, if it has been quarantined since it was
/// installed.
pub(crate) async fn find_kernel_refusal(
    layout: &SystemPathLayout,
    release: &str,
) -> Result<Option<String>, PackageError> {
    let quarantine = quarantine::load_quarantine(layout)?;
    if quarantine.is_empty() {
        return Ok(None);
    }
    let images = kernel_packages(layout, release).await?.filter(is_kernel_image);
    let mut versions = images.flat_map(|image| [image.source, image.binary]);
    let why = versions.find_map(|version| quarantine.keep_back_reason(&version));
    Ok(why.map(|why| boot_check::describe_quarantined_kernel(release, &why.text)))
}
