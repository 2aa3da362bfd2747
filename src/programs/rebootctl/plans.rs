//! Formats the staged update, kept-back packages and changelogs as text, for `rebootctl check` and
//! `rebootctl plan`.

use std::fmt::Write;

use jiff::Timestamp;
use lockkeeper_api::{
    agent::{AgentStatusDoc, CheckAndStageDoc},
    executor::{Changelog, PackageDetails, PlanDiskSpace, StagedPlanDetails},
};
use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    change::Change,
    cycle::verdict::VerdictCode,
    packages::{
        kept_back::KeptBackPackage,
        plan::{PackageChange, Plan, SystemImage},
    },
    text::{ControlCharReplacement, counted, replace_control_chars},
};
use lockkeeper_host::os_release;

use super::render::{format_table, format_verdict};

/// Returns the message that `plan` prints if no check for updates has succeeded yet, so the
/// available updates are unknown.
#[must_use]
pub(crate) fn no_update_check_yet_message(status: &AgentStatusDoc) -> Option<&'static str> {
    let known = status.last_check.is_some() || status.staged.is_some();
    let begun = !status.verdict.has_code(VerdictCode::NotChecked);
    match (known, begun) {
        (true, _) => None,
        (false, false) => Some("no check for updates has run yet: run `rebootctl check`\n"),
        (false, true) => {
            Some("no check for updates has succeeded yet: run `rebootctl explain` for details\n")
        }
    }
}

/// Formats the output of `check` and `plan`: the staged update, the kept-back packages, and notes.
#[must_use]
pub fn format_update_check_result(doc: &CheckAndStageDoc, now: Timestamp) -> String {
    let mut text = match (&doc.staged, &doc.problem) {
        (Some(plan), _) => format_update_plan(plan, doc.details.as_ref()),
        (None, None) if doc.container_updates.is_empty() => {
            let is_unknown =
                doc.also.iter().any(|also| also.has_code(VerdictCode::ImagesNotPulled));
            if is_unknown { "no package to install\n" } else { "nothing to install\n" }.to_owned()
        }
        (None, _) => String::new(),
    };
    if !doc.container_updates.is_empty() {
        let gap = if text.is_empty() { "" } else { "\n" };
        text = format!("{text}{gap}{}", format_container_updates(&doc.container_updates));
    }
    text.push_str(&format_kept_back_packages(&doc.kept_back));
    for also in &doc.also {
        let _ = writeln!(text, "note: {}: {}", also.code, format_verdict(also, now));
    }
    text
}

fn format_update_plan(plan: &Plan, details: Option<&StagedPlanDetails>) -> String {
    if let Some(image) = &plan.image {
        return format_image_plan(plan, image, details);
    }
    let rows = plan.packages.iter().map(|p| {
        let installed = p.from.as_deref().unwrap_or("-");
        let why = package_inclusion_reason(p, details);
        [p.name.as_str(), installed, &p.to, &why, &format_byte_size(p.size), &p.origin]
            .map(str::to_owned)
    });
    let mut text = format_table(["PACKAGE", "INSTALLED", "STAGED", "WHY", "SIZE", "ORIGIN"], rows);
    let count = counted(plan.packages.len(), "package");
    let bytes = format_byte_size(plan.download_bytes());
    let _ = writeln!(text, "\nstaged {}: {count}, {bytes}", name_plan(plan, details));
    let reboot = plan.packages_needing_reboot().join(", ");
    let reboot = (!reboot.is_empty()).then(|| format!("a reboot is expected because of {reboot}"));
    let mut notes = describe_consequences(plan, details);
    notes.splice(plan.removes.len()..plan.removes.len(), reboot);
    notes.into_iter().fold(text, |text, note| text + &note + "\n")
}

/// Returns the plan's short id, and its release if it has one.
fn name_plan(plan: &Plan, details: Option<&StagedPlanDetails>) -> String {
    match details.and_then(|details| details.release.as_ref()) {
        Some(version) => format!("{} of release {version}", plan.id.short()),
        None => plan.id.short().to_owned(),
    }
}

/// Returns a sentence for each thing that the update does besides upgrading, beginning with its removals.
pub(super) fn describe_consequences(
    plan: &Plan,
    details: Option<&StagedPlanDetails>,
) -> Vec<String> {
    let mut notes: Vec<_> = plan
        .removes
        .iter()
        .map(|removed| format!("{removed} will be removed by this update"))
        .collect();
    if let Some(details) = details {
        notes.extend(details.disk.map(describe_disk_space));
        notes.extend(details.kernel_trial.iter().map(ToString::to_string));
        notes.extend(
            details.without_rollback.iter().map(|missing| format!("cannot roll back {missing}")),
        );
        notes.extend(details.skipped_files.iter().map(ToString::to_string));
    }
    notes.extend(
        plan.converts
            .iter()
            .map(|step| format!("{step}; if this update fails, it is not rolled back")),
    );
    let old = details.map(|details| details.old_kernels.join(", ")).filter(|old| !old.is_empty());
    notes.extend(old.map(|old| {
        format!("old kernels will be removed once this machine is healthy after the update: {old}")
    }));
    notes
}

fn describe_disk_space(PlanDiskSpace { staged, installation }: PlanDiskSpace) -> String {
    let now = format!("staging has taken {} of disk space", format_byte_size(staged));
    match installation {
        0 => now,
        more => format!("{now}, and the installation needs up to {} more", format_byte_size(more)),
    }
}

fn format_container_updates(updates: &[Change]) -> String {
    let rows = updates.iter().flat_map(|update| {
        update.items.iter().map(|item| {
            let [old, new] = item.shown_versions().map(Option::unwrap_or_default);
            [item.name.clone(), old, new, update.name.clone()]
        })
    });
    let mut text = format_table(["IMAGE", "RUNNING", "PULLED", "FOR"], rows);
    for converts in updates.iter().filter_map(|update| update.converts.as_ref()) {
        let _ = writeln!(text, "{converts}; if its update fails, it is not rolled back");
    }
    text
}

/// Formats a staged system image: `staged 0123456789ab: image 2026.11.3 (4567890abcde), 1.2 GB, in
/// slot b; …`
pub(super) fn format_image_plan(
    plan: &Plan,
    image: &SystemImage,
    details: Option<&StagedPlanDetails>,
) -> String {
    let slot = details.and_then(|details| details.slot);
    let slot = slot.map_or_default(|slot| format!(", in slot {slot}"));
    let (name, summary, size) =
        (name_plan(plan, details), plan.summary(), format_byte_size(image.size));
    let digest = image.sha256.get(..12).unwrap_or(&image.sha256);
    format!(
        "staged {name}: {summary} ({digest}), {size}{slot}; the next update cycle boots it on trial\n"
    )
}

/// Returns why a package is in the plan, for the WHY column: `security`, `update` or `needed by
/// web`.
fn package_inclusion_reason(
    package: &PackageChange,
    details: Option<&StagedPlanDetails>,
) -> String {
    let is_same_package =
        |known: &&PackageDetails| (&known.name, &known.arch) == (&package.name, &package.arch);
    let reason = package.inclusion_reason().name();
    match details.and_then(|details| details.packages.iter().find(is_same_package)) {
        Some(known) if !known.needed_by.is_empty() => {
            format!("{reason} by {}", known.needed_by.join(", "))
        }
        _ => reason.to_owned(),
    }
}

/// Formats a byte count in decimal units, with at most three significant digits: `1.5 MB`.
pub(super) fn format_byte_size(bytes: u64) -> String {
    const BYTE_SIZE_UNITS: [&str; 4] = ["B", "kB", "MB", "GB"];
    let (mut value, mut unit) = (bytes, 0);
    let mut tenths = 0;
    while value >= 1000 && unit + 1 < BYTE_SIZE_UNITS.len() {
        tenths = value % 1000 / 100;
        value /= 1000;
        unit += 1;
    }
    match (unit, value) {
        (0, _) | (_, 100..) => format!("{value} {}", BYTE_SIZE_UNITS[unit]),
        _ => format!("{value}.{tenths} {}", BYTE_SIZE_UNITS[unit]),
    }
}

fn format_kept_back_packages(kept: &[KeptBackPackage]) -> String {
    if kept.is_empty() {
        return String::new();
    }
    let rows = kept.iter().map(|p| {
        let installed = p.installed.as_deref().unwrap_or("(new)");
        [p.name.as_str(), installed, &p.version, &p.why.text].map(str::to_owned)
    });
    let table = format_table(["KEPT BACK", "INSTALLED", "AVAILABLE", "WHY"], rows);
    format!("\n{table}")
}

/// Formats the output of `plan --changelog`.
#[must_use]
pub fn format_changelogs(found: &[Changelog]) -> String {
    let format_entry = |changelog: &Changelog| match &changelog.text {
        Some(text) => {
            let urgency = changelog.urgency.as_deref().unwrap_or("unknown");
            let text = replace_control_chars(text, ControlCharReplacement::Mark, &['\n', '\t']);
            format!("== {} (urgency {urgency})\n\n{text}\n", changelog.name)
        }
        None => format!(
            "== {}\n\nno changelog was found in the package or its archive\n",
            changelog.name
        ),
    };
    found.iter().map(format_entry).collect::<Vec<_>>().join("\n")
}

/// Returns a warning if kernel updates are kept back because `packages.origins` does not include
/// the kernel's archive.
pub(crate) fn excluded_kernel_warning(
    status: &AgentStatusDoc,
    settings: &Settings,
) -> Option<String> {
    let origins = &settings.packages.origins;
    let texts = origins.pattern_strings(&os_release::running_distribution()).ok()??;
    lockkeeper_selection::excluded_kernel_warning(&status.kept_back, texts)
}

#[cfg(test)]
mod tests {
    use lockkeeper_api::executor::PackageRollbackMethod;
    use lockkeeper_core::packages::plan::testing;

    use super::*;

    fn sample_package_change(name: &str, from: Option<&str>) -> PackageChange {
        PackageChange {
            size: 1_540_000,
            origin: "Debian-Security:12/stable-security".to_owned(),
            ..testing::sample_package_change(name, "amd64", from, "2")
        }
    }

    #[test]
    fn plan_shows_dependents_of_new_packages_and_missing_rollbacks() {
        let plan = Plan::new(vec![
            sample_package_change("libfoo", None),
            sample_package_change("web", Some("1")),
        ])
        .unwrap();
        let known = |name: &str, needed_by: &[&str], back| PackageDetails {
            name: name.to_owned(),
            arch: "amd64".to_owned(),
            why: String::new(),
            needed_by: needed_by.iter().map(|name| (*name).to_owned()).collect(),
            asks_for_reboot: false,
            rollback: Some(back),
        };
        let missing = PackageRollbackMethod::Missing { why: "gone".to_owned() };
        let details = StagedPlanDetails {
            id: plan.id.clone(),
            release: Some(semver::Version::new(2026, 9, 0)),
            slot: None,
            packages: vec![
                known("libfoo", &["db", "web"], PackageRollbackMethod::Remove),
                known("web", &[], missing),
            ],
            without_rollback: vec!["web 1: gone".to_owned()],
            skipped_files: Vec::new(),
            old_kernels: vec!["linux-image-1".to_owned(), "linux-modules-1".to_owned()],
            kernel_trial: None,
            disk: Some(PlanDiskSpace { staged: 7_000_000, installation: 12_000_000 }),
        };
        let text = super::format_update_plan(&plan, Some(&details));
        let lines: Vec<_> = text.lines().collect();
        assert!(
            lines[1].starts_with("libfoo   -          2       needed by db, web  1.5 MB"),
            "{text}"
        );
        assert!(lines[2].starts_with("web      1          2       security"), "{text}");
        let staged = format!("staged {} of release 2026.9.0: 2 packages, 3.0 MB", plan.id.short());
        assert!(lines.contains(&staged.as_str()), "{text}");
        let last = [
            "staging has taken 7.0 MB of disk space, and the installation needs up to 12.0 MB more",
            "cannot roll back web 1: gone",
            "old kernels will be removed once this machine is healthy after the update: linux-image-1, linux-modules-1",
        ];
        assert!(lines.ends_with(&last), "{text}");
        assert!(
            super::format_update_plan(&plan, None).contains("  needed  "),
            "the reason is shown even without details"
        );
    }

    #[test]
    fn changelogs_are_sanitized_and_missing_ones_are_reported() {
        let changelog = |text: Option<&str>| Changelog {
            name: "web".to_owned(),
            arch: "all".to_owned(),
            urgency: Some("high".to_owned()),
            text: text.map(str::to_owned),
        };
        let output = format_changelogs(&[changelog(Some("web (2)\n\u{1b}[2J\r")), changelog(None)]);
        assert_eq!(
            output,
            "== web (urgency high)\n\nweb (2)\n\u{fffd}[2J\u{fffd}\n\n== web\n\nno changelog was found in the \
                package or its archive\n"
        );
    }
}
