//! `rebootctl rollback`: previews the rollback of the last update, asks for confirmation, and
//! requests it from the agent.

use std::io::{self, IsTerminal as _, Write as _};

use lockkeeper_api::rollback::RollbackPreview;
use lockkeeper_core::cycle::request::RequestOutcome;
use serde_json::json;

use super::{
    connection::{LockConnection, agent_control_proxy, fetch_local_agent_status},
    quarantine,
    request::report_request,
};
use crate::{
    error::CliError,
    output::{print_json, print_text},
    rollback::{RollbackArgs, format_other_rollbacks, format_rollback_preview},
};

pub async fn run_rollback_command(args: RollbackArgs) -> Result<u8, CliError> {
    let agent = agent_control_proxy().await?;
    let preview = match &args.name {
        Some(name) => agent.preview_named_rollback(name).await?.parse()?,
        None => agent.preview_rollback().await?.parse()?,
    };
    let mut document = serde_json::to_value(&preview)?;
    let requested = request_rollback(&args, &preview).await;
    match &requested {
        Ok(Some(what)) => {
            return report_request(args.script, what).await?.print(args.script, document);
        }
        Err(CliError::Failed(why)) => {
            document["outcome"] = json!(RequestOutcome::Refused);
            document["message"] = json!(why);
        }
        Ok(None) | Err(_) => {}
    }
    if args.script.json {
        document["schema"] = json!(1);
        document["changed"] = json!(false);
        print_json(&document)?;
    }
    requested.map(|_| 0)
}

/// Returns a sentence about the accepted request, or `None` for a dry run.
async fn request_rollback(
    args: &RollbackArgs,
    preview: &RollbackPreview,
) -> Result<Option<String>, CliError> {
    let (Some(plan), None) = (&preview.plan, &preview.refused) else {
        let why = preview.refused.as_deref().unwrap_or_default();
        if !args.script.json && (args.name.is_none() || preview.change.is_none()) {
            print_text(&format_other_rollbacks(preview))?;
        }
        return Err(CliError::Failed(format!("cannot roll back: {why}")));
    };
    if !args.script.json {
        print_text(&format_rollback_preview(preview))?;
    }
    if args.dry_run {
        return Ok(None);
    }
    let converts = !preview.conversions().is_empty();
    if converts && !args.allow_data_loss {
        let old = preview.converts.first().map_or("the previous version".to_owned(), |step| {
            format!("{} {}", step.package, step.from)
        });
        return Err(CliError::Failed(format!(
            "nothing was changed: {old} may not start on the converted data, or start without it. Copy \
             the data to a safe place, then add --allow-data-loss"
        )));
    }
    if !args.yes && (args.script.json || !io::stdin().is_terminal()) {
        return Err(CliError::failed("nothing was changed: add --yes to roll back"));
    }
    if !args.yes && !ask_yes_or_no("Roll back this update?")? {
        return Err(CliError::failed("nothing was changed"));
    }
    quarantine_if_wanted(args, preview).await?;
    let agent = agent_control_proxy().await?;
    if converts {
        agent.request_rollback_despite_data(plan.as_str(), args.now).await?;
    } else {
        agent.request_rollback(plan.as_str(), args.now).await?;
    }
    let when =
        if args.now { "now" } else { "in the maintenance window (--now does not wait for it)" };
    Ok(Some(match preview.confirmed {
        Some(_) => format!("the rollback is requested, and takes its turn {when}"),
        None => "the rollback has begun".to_owned(),
    }))
}

/// Quarantines the update before its rollback is requested, because the next machine may be about to
/// install it. A failed update has been quarantined already.
async fn quarantine_if_wanted(
    args: &RollbackArgs,
    preview: &RollbackPreview,
) -> Result<(), CliError> {
    let reason = match &args.quarantine {
        Some(reason) => reason,
        None if preview.confirmed.is_none() || !is_in_fleet().await => return Ok(()),
        None if args.yes => {
            eprintln!(
                "note: other machines still install this update; --quarantine REASON prevents that"
            );
            return Ok(());
        }
        None if ask_yes_or_no("Keep the other machines from installing it?")? => {
            "an administrator has rolled it back"
        }
        None => return Ok(()),
    };
    let (_, text) = quarantine::add(
        &LockConnection::Agent,
        preview.versions.clone(),
        (None, preview.change.as_slice()),
        reason,
    )
    .await?;
    if !args.script.json {
        print_text(&text)?;
    }
    Ok(())
}

async fn is_in_fleet() -> bool {
    let status = fetch_local_agent_status().await;
    status.is_ok_and(|status| status.shares_lock())
        && LockConnection::Agent.fetch_quarantine().await.is_ok_and(|quarantine| quarantine.shared)
}

pub(super) fn ask_yes_or_no(question: &str) -> Result<bool, CliError> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
