//! `rebootctl rollback`: previews the rollback of the last update, asks for confirmation, and
//! requests it from the agent.

use std::io::{self, IsTerminal as _, Write as _};

use lockkeeper_api::rollback::RollbackPreview;

use super::{
    connection::agent_control_proxy,
    request::{RequestReport, report_request},
};
use crate::{
    error::CliError,
    output::{WithChanged, print_json, print_text},
    rollback::{RollbackArgs, format_rollback_preview},
};

pub async fn run_rollback_command(args: RollbackArgs) -> Result<u8, CliError> {
    let preview = agent_control_proxy().await?.preview_rollback().await?.parse()?;
    let requested = request_rollback(args, &preview).await;
    match &requested {
        Ok(Some(report)) => return report.print(args.script, serde_json::to_value(&preview)?),
        _ if args.script.json => print_json(&WithChanged { changed: false, document: &preview })?,
        _ => 0,
    };
    requested.map(|_| 0)
}

/// Returns `None` for a dry run.
async fn request_rollback(
    args: RollbackArgs,
    preview: &RollbackPreview,
) -> Result<Option<RequestReport>, CliError> {
    let (Some(plan), None) = (&preview.plan, &preview.refused) else {
        let why = preview.refused.as_deref().unwrap_or_default();
        return Err(CliError::Failed(format!("cannot roll back: {why}")));
    };
    if !args.script.json {
        print_text(&format_rollback_preview(preview))?;
    }
    if args.dry_run {
        return Ok(None);
    }
    if !args.yes {
        ask_to_confirm_rollback(args)?;
    }
    agent_control_proxy().await?.request_rollback(plan.as_str(), args.now).await?;
    let when =
        if args.now { "now" } else { "in the maintenance window (--now does not wait for it)" };
    report_request(args.script, &format!("the rollback is requested, and queues for a slot {when}"))
        .await
        .map(Some)
}

fn ask_to_confirm_rollback(args: RollbackArgs) -> Result<(), CliError> {
    if args.script.json || !io::stdin().is_terminal() {
        return Err(CliError::Failed("nothing was changed: add --yes to roll back".to_owned()));
    }
    write!(io::stderr(), "Roll back this update? [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::Failed("nothing was changed".to_owned())),
    }
}
