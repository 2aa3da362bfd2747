//! The subcommands that are a simple D-Bus call to the local agent, such as `explain`, `check`,
//! `plan`, `apply` and `reboot`.

use std::{
    io::{self, IsTerminal as _, Write as _},
    path::Path,
    time::Duration,
};

use lockkeeper_api::{
    Json,
    agent::{AcceptRequest, StatusDoc, SupplyDoc},
};
use lockkeeper_config as config;
use lockkeeper_core::cycle::verdict::{Verdict, Word};
use lockkeeper_host::clock;

use super::reach::{self, control_proxy, status_proxy};
use crate::{
    error::CliError,
    output::{Output, print, write},
    plans, render,
};

pub async fn explain(output: Output) -> Result<u8, CliError> {
    let doc = status_proxy().await?.explain().await?.parse()?;
    output.print(&doc, |doc| render::explain(doc, clock::wall()))
}

pub async fn check(output: Output) -> Result<u8, CliError> {
    let control = control_proxy().await?;
    let said = tokio::select! {
        said = control.check() => said?,
        never = show_progress() => return never,
    };
    clear_line();
    let doc = said.parse()?;
    let doc = with_details(doc).await;
    output.print(&doc, |doc| plans::supply(doc, clock::wall()))?;
    match doc.problem {
        None => Ok(0),
        Some(problem) => Err(CliError::Failed(problem.text)),
    }
}

pub async fn plan(output: Output) -> Result<u8, CliError> {
    let status = reach::status().await?;
    if output == Output::Text
        && let Some(text) = plans::not_looked(&status)
    {
        return print(text);
    }
    let StatusDoc { staged, kept_back, verdict, mut also, .. } = status;
    let fails = |verdict: &Verdict| verdict.is(Word::CheckFailed) || verdict.is(Word::StageFailed);
    also.extend(Some(verdict).filter(|verdict| fails(verdict) || verdict.is(Word::SourceSilent)));
    let problem = also.iter().find(|verdict| fails(verdict)).cloned();
    let doc = SupplyDoc { staged, kept_back, problem, also, details: None };
    let doc = with_details(doc).await;
    output.print(&doc, |doc| plans::supply(doc, clock::wall()))
}

/// Adds the details of the staged plan to `doc`. If they cannot be fetched, the plan is shown
/// without them.
async fn with_details(doc: SupplyDoc) -> SupplyDoc {
    let Some(plan) = &doc.staged else { return doc };
    let details = async {
        let said = status_proxy().await?.details().await?;
        Ok::<_, CliError>(said.parse()?)
    };
    let details = details.await.ok().flatten().filter(|details| details.id == plan.id);
    SupplyDoc { details, ..doc }
}

/// Prints the changelogs of the staged packages, or only that of `package` if it is not empty.
pub async fn changelogs(package: &str, output: Output) -> Result<u8, CliError> {
    let said = control_proxy().await?.changelogs(package).await?;
    let found = said.parse()?;
    if found.is_empty() {
        return Err(CliError::Failed(format!("{package} is not staged")));
    }
    output.print(&found, |found| plans::changelogs(found))
}

/// Prints what a reboot would do to each running service and container.
pub async fn workloads(output: Output) -> Result<u8, CliError> {
    let doc = control_proxy().await?.workloads().await?.parse()?;
    output.print(&doc, render::outlook)?;
    Ok(u8::from(!doc.blocking.is_empty()))
}

pub async fn apply() -> Result<u8, CliError> {
    control_proxy().await?.apply().await?;
    print(
        "installation requested; `rebootctl watch` shows its progress, `rebootctl explain` shows what it is \
            waiting for, `rebootctl cancel` cancels it\n",
    )
}

/// When a requested reboot may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    InWindow,
    Now,
}

impl Start {
    /// Returns the timing that the `--now` flag selects.
    pub(super) const fn from_flag(now: bool) -> Self {
        if now { Self::Now } else { Self::InWindow }
    }
}

pub(super) async fn reboot(start: Start) -> Result<u8, CliError> {
    control_proxy().await?.reboot(start == Start::Now).await?;
    print("reboot requested; `rebootctl explain` shows what it is waiting for, `rebootctl cancel` cancels it\n")
}

/// Prints the notes that only the agent can give on a valid configuration: that it is not in effect
/// yet, or that it excludes kernel updates.
pub(crate) async fn notes_on_config() -> Result<(), CliError> {
    let Ok(status) = reach::status().await else { return Ok(()) };
    if let Some(why) = &status.config_problem {
        print(&format!("not in effect yet: {why}\n"))?;
    }
    let loaded = config::load(Path::new("/")).ok();
    if let Some(kernel) = loaded.and_then(|loaded| plans::kernel(&status, &loaded.settings)) {
        print(&format!("note: {kernel}\n"))?;
    }
    Ok(())
}

/// Requests a reboot that installs nothing, to test which workloads survive it.
pub(super) async fn rehearse(start: Start) -> Result<u8, CliError> {
    control_proxy().await?.rehearse(start == Start::Now).await?;
    print(
        "reboot rehearsal requested; `rebootctl explain` shows what it is waiting for and, after the reboot, \
            which workloads did not come back; `rebootctl cancel` cancels it\n",
    )
}

/// Tells the agent to accept this machine's current state after a failed update or reboot.
pub async fn accept(request: AcceptRequest, output: Output) -> Result<u8, CliError> {
    let said = control_proxy().await?.accept(Json::new(&request)?).await?;
    let doc = said.parse()?;
    output.print(&doc, render::accepted)
}

pub(crate) async fn cancel() -> Result<u8, CliError> {
    control_proxy().await?.cancel().await?;
    Ok(0)
}

/// Allows a failed or rolled-back update to be tried again.
pub async fn allow(name: &str, output: Output) -> Result<u8, CliError> {
    let lift = control_proxy().await?.allow(name).await?.parse()?;
    output.print(&lift, |lift| format!("allowed again: {}\n", lift.words().join(", ")))
}

/// Shows the progress of staging and installing on this machine, until interrupted.
pub async fn watch() -> Result<u8, CliError> {
    let status = status_proxy().await?;
    let terminal = io::stdout().is_terminal();
    let mut shown = String::new();
    loop {
        let progress = status.progress().await?.parse()?;
        let line = match &progress {
            Some(progress) => render::bar(progress),
            None => "nothing is being staged or installed".to_owned(),
        };
        if line != shown {
            let (start, end) = if terminal { (CLEAR, "") } else { ("", "\n") };
            write(&format!("{start}{line}{end}"))?;
            io::stdout().flush()?;
            shown = line;
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Interval between polls of the agent's progress.
const LOOK: Duration = Duration::from_millis(500);
/// Terminal sequence that moves to the start of the line and erases it.
const CLEAR: &str = "\r\x1b[K";

/// Draws a progress bar on standard error while the caller waits for the agent. Runs until it is
/// dropped, and draws nothing if there is no terminal or the agent reports no progress.
async fn show_progress() -> Result<u8, CliError> {
    if !io::stderr().is_terminal() {
        return std::future::pending().await;
    }
    let status = status_proxy().await?;
    loop {
        let said = status.progress().await;
        if let Ok(Ok(Some(progress))) = said.map(|said| said.parse()) {
            let _ = write!(io::stderr(), "{CLEAR}{}", render::bar(&progress));
            let _ = io::stderr().flush();
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn clear_line() {
    if io::stderr().is_terminal() {
        let _ = write!(io::stderr(), "{CLEAR}");
    }
}
