//! The arguments of `rebootctl rollback`, and the text of the preview that it shows before asking
//! for confirmation.

use std::fmt::Write;

use jiff::Timestamp;
use lockkeeper_api::rollback::{RollbackPackageChange, RollbackPreview};
use lockkeeper_core::text::{sanitize_to_one_line, shell_quote};

use super::{render::format_table, request_args::WaitArgs};

const WAIT_HELP: &str = "Show the progress until the rollback has ended. Exits with 0 if it has succeeded, and \
    with 8 if the machine stays out of service. After a reboot, `rebootctl wait` gives the outcome";

/// Arguments of `rollback`.
#[allow(clippy::struct_excessive_bools, reason = "each is a flag on the command line")]
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args(|arg| if arg.get_id() == "wait" { arg.help(WAIT_HELP) } else { arg }))]
pub struct RollbackArgs {
    /// The Compose project, container, unit, image or snap whose update is rolled back, or "packages".
    /// Without it: the packages, unless the last cycle has installed only images or snaps.
    pub name: Option<String>,
    /// Only show what would change.
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask for confirmation. Required without a terminal, and with --json.
    #[arg(long, short)]
    pub yes: bool,
    /// Do not wait for a maintenance window. Still waits for a lock slot.
    #[arg(long)]
    pub now: bool,
    /// Roll back even an update that has converted data. The previous version may then not start, or
    /// start without the data.
    #[arg(long)]
    pub allow_data_loss: bool,
    /// Also quarantine the update's versions, so that no other machine installs them. On a terminal,
    /// this is asked.
    #[arg(long, value_name = "REASON", conflicts_with = "dry_run")]
    pub quarantine: Option<String>,
    /// Options for scripts.
    #[command(flatten)]
    pub script: WaitArgs,
}

/// Formats the preview of a rollback. Call this only if the rollback is possible.
#[must_use]
pub fn format_rollback_preview(preview: &RollbackPreview) -> String {
    let row = |RollbackPackageChange { name, from, to, .. }: &RollbackPackageChange| {
        let (from, to) = (from.as_deref().unwrap_or("-"), to.as_deref().unwrap_or("(removed)"));
        [name, from, to].map(str::to_owned)
    };
    let subject = preview
        .change
        .as_ref()
        .map_or("PACKAGE".to_owned(), |change| sanitize_to_one_line(&change.name));
    let mut text =
        format_table([&subject, "INSTALLED", "AFTER ROLLBACK"], preview.packages.iter().map(row));
    if let (Some(plan), Some(at), Some(until)) = (&preview.plan, preview.confirmed, preview.until) {
        let limit = if until == Timestamp::MAX {
            "for as long as its service fails".to_owned()
        } else {
            format!("until {until:.0}")
        };
        let _ = writeln!(text, "\nupdate {} of {at:.0} can be rolled back {limit}", plan.short());
    }
    let _ = match preview.reboot_expected.join(", ") {
        none if none.is_empty() => writeln!(text, "no reboot is expected"),
        names => writeln!(text, "a reboot is expected because of {names}"),
    };
    if !preview.staying.is_empty() {
        let names = preview.staying.join(", ");
        let _ = writeln!(text, "these stay, for the running kernel or the boot loader: {names}");
    }
    for (heading, paths) in [
        ("the update's own changes to these files are undone", &preview.files),
        ("these files were changed by others, and stay as they are", &preview.changed_since),
    ] {
        if !paths.is_empty() {
            let _ = writeln!(text, "{heading}:");
        }
        for path in paths {
            let _ = writeln!(text, "  {}", sanitize_to_one_line(path));
        }
    }
    for step in preview.conversions() {
        let _ = writeln!(text, "warning: {step}, and a rollback does not convert it back");
    }
    for warning in &preview.warnings {
        let _ = writeln!(text, "warning: {}", sanitize_to_one_line(warning));
    }
    text + &format_other_rollbacks(preview)
}

/// Lists the commands for the images and snaps that the preview does not cover.
pub(crate) fn format_other_rollbacks(preview: &RollbackPreview) -> String {
    let line = |name: &String| {
        format!(
            "also kept for a rollback: `rebootctl rollback {}`\n",
            shell_quote(&sanitize_to_one_line(name))
        )
    };
    preview.others.iter().map(line).collect()
}
