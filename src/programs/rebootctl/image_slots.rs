//! `rebootctl slots`: manages image slots by running `lockkeeper-executor slots` directly. This
//! needs root, but no agent.

use std::{fmt::Write as _, path::PathBuf};

use clap::{Args, Subcommand};
use lockkeeper_host::command::{HostCommand, last_lines};
use lockkeeper_image_slots::{ImageSlotName, ImageSlotState, ImageSlotStatus, ImageSlotsReport};

use super::{
    error::CliError,
    output::{OutputFormat, print_unescaped},
};

const EXECUTOR_PATH: &str = "/usr/libexec/lockkeeper/lockkeeper-executor";

/// Arguments of `slots`.
#[derive(Debug, Args)]
pub struct ImageSlotsArgs {
    /// The `slots` subcommand to run (default: list the image slots).
    #[command(subcommand)]
    pub verb: Option<ImageSlotsCommand>,
    /// Print JSON.
    #[arg(long, global = true)]
    pub json: bool,
}

/// The subcommands of `rebootctl slots`.
#[derive(Debug, Subcommand)]
pub enum ImageSlotsCommand {
    /// Prepare this machine for image slots. Without --yes, only show whether that is possible and
    /// what would change.
    Adopt {
        /// Make the changes.
        #[arg(long)]
        yes: bool,
    },
    /// Undo `adopt`, and delete the image slots with all their contents.
    Abandon,
    /// Write an image into the free image slot.
    Stage {
        /// Image file: a root file system in EROFS format.
        file: PathBuf,
        /// Expected SHA-256 of the file in hex, as given by the image's publisher.
        #[arg(long, value_name = "HEX")]
        sha256: String,
        /// Accept an image that has failed before.
        #[arg(long)]
        again: bool,
    },
    /// Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default.
    Try {
        /// Image slot `a` or `b` (default: the staged slot).
        #[arg(value_parser = parse_image_slot_name)]
        slot: Option<ImageSlotName>,
        /// Accept an image slot that has failed before.
        #[arg(long)]
        again: bool,
    },
    /// Hand an image slot to the update cycle, which boots it in a maintenance window, under the
    /// reboot lock, and keeps it if the machine is healthy.
    Offer {
        /// Image slot `a` or `b` (default: the staged slot).
        #[arg(value_parser = parse_image_slot_name)]
        slot: Option<ImageSlotName>,
        /// Withdraw the offer.
        #[arg(long, conflicts_with = "slot")]
        withdraw: bool,
    },
    /// Make the running image slot the default for future boots.
    Confirm,
    /// Make this machine's own system, rather than an image slot, the default again.
    Leave,
}

fn parse_image_slot_name(text: &str) -> Result<ImageSlotName, String> {
    ImageSlotName::parse(text).ok_or_else(|| "the image slot must be a or b".to_owned())
}

/// Runs a `slots` subcommand in the executor, and prints its output.
pub async fn run_image_slots_command(args: &ImageSlotsArgs) -> Result<u8, CliError> {
    let Some(verb) = &args.verb else {
        let text = run_executor(&["list"]).await?;
        return print_unescaped(&if args.json {
            text
        } else {
            format_image_slots(&serde_json::from_str(&text)?)
        });
    };
    let file;
    let again_flag = |again: bool| again.then_some("--again");
    let executor_args: Vec<&str> = match verb {
        ImageSlotsCommand::Adopt { yes: false } => vec!["plan"],
        ImageSlotsCommand::Adopt { yes: true } => vec!["adopt"],
        ImageSlotsCommand::Abandon => vec!["abandon"],
        ImageSlotsCommand::Stage { file: given, sha256, again: retry } => {
            file = std::path::absolute(given)?.to_string_lossy().into_owned();
            ["stage", &file, sha256].into_iter().chain(again_flag(*retry)).collect()
        }
        ImageSlotsCommand::Try { slot, again: retry } => {
            let slot = slot.map(ImageSlotName::as_str);
            ["try"].into_iter().chain(slot).chain(again_flag(*retry)).collect()
        }
        ImageSlotsCommand::Offer { withdraw: true, .. } => vec!["withdraw"],
        ImageSlotsCommand::Offer { slot, withdraw: false } => {
            ["offer"].into_iter().chain(slot.map(ImageSlotName::as_str)).collect()
        }
        ImageSlotsCommand::Confirm => vec!["confirm"],
        ImageSlotsCommand::Leave => vec!["leave"],
    };
    if !args.json {
        return print_unescaped(&run_executor(&executor_args).await?);
    }
    let before = run_executor(&["list"]).await.ok();
    let text = run_executor(&executor_args).await?;
    OutputFormat { json: true }.print_change(run_executor(&["list"]).await.ok() != before, &text)
}

async fn run_executor(executor_args: &[&str]) -> Result<String, CliError> {
    run_executor_subcommand("slots", executor_args).await
}

/// Runs the executor as the caller, for what only root may ask of it.
pub(crate) async fn run_executor_subcommand(
    name: &str,
    executor_args: &[&str],
) -> Result<String, CliError> {
    let output =
        HostCommand::new(EXECUTOR_PATH).arg(name).args(executor_args).run_unchecked().await;
    let output = output.map_err(CliError::failed)?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(CliError::Failed(last_lines(output.error_output(), 5)))
    }
}

fn format_image_slots(report: &ImageSlotsReport) -> String {
    let name = |slot: Option<ImageSlotName>| {
        slot.map_or("its own system".to_owned(), |slot| format!("slot {slot}"))
    };
    let mut text =
        format!("runs {}; the default is {}\n", name(report.running), name(report.default));
    for ImageSlotStatus { name, state: standing, tries_left, record } in &report.slots {
        let _ = write!(text, "{name}  {}", standing.name());
        if let Some(record) = record {
            let short = record.image.get(..12).unwrap_or(&record.image);
            let _ = write!(
                text,
                "  version {}  image {short}  tries left: {tries_left}",
                record.version
            );
        }
        if report.offered == Some(*name) {
            text.push_str("  offered to the update cycle");
        }
        if let ImageSlotState::Bad(why) = standing {
            let _ = write!(text, "\n   {why}");
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_slot_is_listed_with_its_reason() {
        let shown = |name, standing: ImageSlotState| ImageSlotStatus {
            name,
            tries_left: 0,
            state: standing,
            record: None,
        };
        let slots = vec![
            shown(ImageSlotName::A, ImageSlotState::Bad("a panic".into())),
            shown(ImageSlotName::B, ImageSlotState::Empty),
        ];
        let report = ImageSlotsReport {
            running: None,
            default: Some(ImageSlotName::B),
            offered: Some(ImageSlotName::B),
            slots,
        };
        let expected = "runs its own system; the default is slot b\na  bad\n   a panic\nb  empty  offered to the update cycle\n";
        assert_eq!(format_image_slots(&report), expected);
    }
}
