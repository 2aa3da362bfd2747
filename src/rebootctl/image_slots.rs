//! `rebootctl slots`: manages image slots by running `lockkeeper-executor slots` directly. This
//! needs root, but no agent.

use std::{fmt::Write as _, io::Write, path::PathBuf};

use clap::{Args, Subcommand};
use lockkeeper_core::images::{Name, Report, Shown, SlotState};
use lockkeeper_host::command::{Command, last_lines};

use super::error::CliError;

const PROGRAM: &str = "/usr/libexec/lockkeeper/lockkeeper-executor";

/// Arguments of `slots`.
#[derive(Debug, Args)]
pub struct SlotsArgs {
    /// The `slots` subcommand to run (default: list the image slots).
    #[command(subcommand)]
    pub verb: Option<Verb>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// The subcommands of `rebootctl slots`.
#[derive(Debug, Subcommand)]
pub enum Verb {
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
        #[arg(value_parser = parse_slot_name)]
        slot: Option<Name>,
        /// Accept an image slot that has failed before.
        #[arg(long)]
        again: bool,
    },
    /// Hand an image slot to the update cycle, which boots it in a maintenance window, under the
    /// reboot lock, and keeps it if the machine is healthy.
    Offer {
        /// Image slot `a` or `b` (default: the staged slot).
        #[arg(value_parser = parse_slot_name)]
        slot: Option<Name>,
        /// Withdraw the offer.
        #[arg(long, conflicts_with = "slot")]
        withdraw: bool,
    },
    /// Make the running image slot the default for future boots.
    Confirm,
    /// Make this machine's own system, rather than an image slot, the default again.
    Leave,
}

fn parse_slot_name(text: &str) -> Result<Name, String> {
    Name::parse(text).ok_or_else(|| "the image slot must be a or b".to_owned())
}

/// Runs a `slots` subcommand in the executor, and prints its output to `out`.
pub async fn run(args: &SlotsArgs, out: &mut impl Write) -> Result<u8, CliError> {
    let Some(verb) = &args.verb else {
        let text = ask(&["list"]).await?;
        if args.json {
            out.write_all(text.as_bytes())?;
        } else {
            out.write_all(render(&serde_json::from_str(&text)?).as_bytes())?;
        }
        return Ok(0);
    };
    let file;
    let again = |again: bool| again.then_some("--again");
    let words: Vec<&str> = match verb {
        Verb::Adopt { yes: false } => vec!["plan"],
        Verb::Adopt { yes: true } => vec!["adopt"],
        Verb::Abandon => vec!["abandon"],
        Verb::Stage { file: given, sha256, again: whether } => {
            file = std::path::absolute(given)?.to_string_lossy().into_owned();
            ["stage", &file, sha256].into_iter().chain(again(*whether)).collect()
        }
        Verb::Try { slot, again: whether } => {
            let slot = slot.map(Name::word);
            ["try"].into_iter().chain(slot).chain(again(*whether)).collect()
        }
        Verb::Offer { withdraw: true, .. } => vec!["withdraw"],
        Verb::Offer { slot, withdraw: false } => {
            ["offer"].into_iter().chain(slot.map(Name::word)).collect()
        }
        Verb::Confirm => vec!["confirm"],
        Verb::Leave => vec!["leave"],
    };
    out.write_all(ask(&words).await?.as_bytes())?;
    Ok(0)
}

async fn ask(words: &[&str]) -> Result<String, CliError> {
    let done = Command::new(PROGRAM).arg("slots").args(words).finish().await;
    let done = done.map_err(|error| CliError::Failed(error.to_string()))?;
    if done.status.success() {
        Ok(done.stdout)
    } else {
        Err(CliError::Failed(last_lines(done.said(), 5)))
    }
}

fn render(report: &Report) -> String {
    let name = |slot: Option<Name>| {
        slot.map_or("its own system".to_owned(), |slot| format!("slot {slot}"))
    };
    let mut text =
        format!("runs {}; the default is {}\n", name(report.running), name(report.default));
    for Shown { name, standing, tries_left, record } in &report.slots {
        let _ = write!(text, "{name}  {}", standing.word());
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
        if let SlotState::Bad(why) = standing {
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
    fn a_bad_slot_says_why() {
        let shown =
            |name, standing: SlotState| Shown { name, tries_left: 0, standing, record: None };
        let slots = vec![
            shown(Name::A, SlotState::Bad("a panic".into())),
            shown(Name::B, SlotState::Empty),
        ];
        let report =
            Report { running: None, default: Some(Name::B), offered: Some(Name::B), slots };
        let expected = "runs its own system; the default is slot b\na  bad\n   a panic\nb  empty  offered to the update cycle\n";
        assert_eq!(render(&report), expected);
    }
}
