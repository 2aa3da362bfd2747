//! `rebootctl rollback`: previews the rollback of the last update, asks for confirmation, and
//! requests it from the agent.

use std::io::{self, IsTerminal as _, Write as _};

use super::connection::agent_control_proxy;
use crate::{
    error::CliError,
    output::{print_json, print_text},
    rollback::{RollbackArgs, format_rollback_preview},
};

pub async fn run_rollback_command(args: RollbackArgs) -> Result<u8, CliError> {
    let control = agent_control_proxy().await?;
    let preview = control.preview_rollback().await?.parse()?;
    if args.json {
        print_json(&preview)?;
    }
    let (Some(plan), None) = (&preview.plan, &preview.refused) else {
        let why = preview.refused.unwrap_or_default();
        return Err(CliError::Failed(format!("cannot roll back: {why}")));
    };
    if !args.json {
        print_text(&format_rollback_preview(&preview))?;
    }
    if args.dry_run {
        return Ok(0);
    }
    if !args.yes {
        ask_to_confirm_rollback(args)?;
    }
    control.request_rollback(plan.as_str(), args.now).await?;
    if args.json {
        return Ok(0);
    }
    let when =
        if args.now { "now" } else { "in the maintenance window (--now does not wait for it)" };
    print_text(&format!(
        "the rollback is requested, and queues for a slot {when}\n`rebootctl explain` shows what it is waiting \
            for, `rebootctl cancel` cancels it\n"
    ))
}

fn ask_to_confirm_rollback(args: RollbackArgs) -> Result<(), CliError> {
    if args.json || !io::stdin().is_terminal() {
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
