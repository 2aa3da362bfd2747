//! `rebootctl allow DIRECTORY`: shows the model of a Compose project, and approves exactly that.

use std::io::{self, IsTerminal as _, Write as _};

use lockkeeper_core::text::shell_quote;
use lockkeeper_workloads::container_images::approval::{ApprovalAnswer, ApprovalOutcome};

use super::{connection::agent_control_proxy, rollback::ask_yes_or_no};
use crate::{
    error::CliError,
    image_slots::run_executor_subcommand,
    output::{OutputFormat, format_for_terminal},
};

pub(super) async fn approve_directory(
    directory: &str,
    mut confirmed: Option<String>,
    output: OutputFormat,
) -> Result<u8, CliError> {
    let mut last_shown = String::new();
    let names = loop {
        let arguments: Vec<&str> = [directory].into_iter().chain(confirmed.as_deref()).collect();
        let answer = run_executor_subcommand("approve-project", &arguments).await?;
        let ApprovalAnswer { shown, outcome } = serde_json::from_str(&answer)?;
        if shown != last_shown {
            write!(io::stderr(), "{}", format_for_terminal(&shown))?;
        }
        last_shown = shown;
        match outcome {
            ApprovalOutcome::Approved(names) => break names,
            ApprovalOutcome::Refused(why) => {
                return Err(CliError::failed(format!("nothing was approved: {why}")));
            }
            ApprovalOutcome::Unconfirmed(digest) => {
                let may_ask = !output.json && io::stdin().is_terminal();
                if !(may_ask && ask_yes_or_no("Let updates run this?")?) {
                    return Err(CliError::failed(format!(
                        "nothing was approved. To approve exactly this, run: rebootctl allow {} --model {digest}",
                        shell_quote(directory)
                    )));
                }
                confirmed = Some(digest);
            }
        }
    };
    // A cycle that is under way refuses the check, and one follows it anyway.
    let _ = agent_control_proxy().await?.check_and_stage_updates().await;
    output.print_change(
        true,
        &format!("approved: the present files of Compose project {}\n", names.join(", ")),
    )
}
