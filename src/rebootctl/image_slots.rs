//! `slots`: asks root's program, which works by itself: no agent is needed.

use std::{fmt::Write as _, io::Write, path::PathBuf};

use clap::{Args, Subcommand};
use lockkeeper_core::images::{Name, Report, Shown, SlotState};
use lockkeeper_host::command::{Command, last_lines};

use super::error::CliError;

const PROGRAM: &str = "/usr/libexec/lockkeeper/lockkeeper-executor";

/// Arguments of `slots`.
#[derive(Debug, Args)]
pub struct SlotsArgs {
    /// What to do (default: show the slots).
    #[command(subcommand)]
    pub verb: Option<Verb>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// The verbs.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Prepare this machine for image slots. Without --yes, only show what would change and whether it can.
    Adopt {
        /// Do it.
        #[arg(long)]
        yes: bool,
    },
    /// Undo `adopt`, and remove the slots with all that is in them.
    Abandon,
    /// Write an image into the slot that is free.
    Stage {
        /// A root file system as one EROFS file.
        file: PathBuf,
        /// Its SHA-256 in hex, from where the image is published.
        #[arg(long, value_name = "HEX")]
        sha256: String,
        /// Accept an image that has failed before.
        #[arg(long)]
        again: bool,
    },
    /// Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default.
    Try {
        /// `a` or `b` (default: the one that was staged).
        #[arg(value_parser = name)]
        slot: Option<Name>,
        /// Accept an image slot that has failed before.
        #[arg(long)]
        again: bool,
    },
    /// Hand an image slot to the update cycle, which tries it in a window, under the lock, and keeps it if
    /// the machine is healthy.
    Offer {
        /// `a` or `b` (default: the one that was staged).
        #[arg(value_parser = name)]
        slot: Option<Name>,
        /// Withdraw the offer.
        #[arg(long, conflicts_with = "slot")]
        withdraw: bool,
    },
    /// Make the running image slot the default.
    Confirm,
    /// Make this machine's own system the default again.
    Leave,
}

fn name(text: &str) -> Result<Name, String> {
    Name::parse(text).ok_or_else(|| "there are slots a and b".to_owned())
}

/// Runs a verb, and prints its answer to `out`.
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
            text.push_str("  left to the update cycle");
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
        let expected = "runs its own system; the default is slot b\na  bad\n   a panic\nb  empty  left to the update cycle\n";
        assert_eq!(render(&report), expected);
    }
}
