//! Commands that ask the agent.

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

/// With what is known of the plan besides, if it can be had: the plan is shown all the same.
async fn with_details(doc: SupplyDoc) -> SupplyDoc {
    let Some(plan) = &doc.staged else { return doc };
    let details = async {
        let said = status_proxy().await?.details().await?;
        Ok::<_, CliError>(said.parse()?)
    };
    let details = details.await.ok().flatten().filter(|details| details.id == plan.id);
    SupplyDoc { details, ..doc }
}

/// What is new in the staged packages, or in `package`.
pub async fn changelogs(package: &str, output: Output) -> Result<u8, CliError> {
    let said = control_proxy().await?.changelogs(package).await?;
    let found = said.parse()?;
    if found.is_empty() {
        return Err(CliError::Failed(format!("{package} is not staged")));
    }
    output.print(&found, |found| plans::changelogs(found))
}

/// What becomes of everything that runs in a reboot.
pub async fn workloads(output: Output) -> Result<u8, CliError> {
    let doc = control_proxy().await?.workloads().await?.parse()?;
    output.print(&doc, render::outlook)?;
    Ok(u8::from(!doc.blocking.is_empty()))
}

pub async fn apply() -> Result<u8, CliError> {
    control_proxy().await?.apply().await?;
    print(
        "asked; `rebootctl watch` shows how far it is, `rebootctl explain` what it waits for, \
         `rebootctl cancel` takes it back\n",
    )
}

/// When a requested reboot may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    InWindow,
    Now,
}

impl Start {
    /// What `--now`, or its absence, asks for.
    pub(super) const fn from_flag(now: bool) -> Self {
        if now { Self::Now } else { Self::InWindow }
    }
}

pub(super) async fn reboot(start: Start) -> Result<u8, CliError> {
    control_proxy().await?.reboot(start == Start::Now).await?;
    print("asked; `rebootctl explain` says what it waits for, `rebootctl cancel` takes it back\n")
}

/// What only the agent knows about a good configuration: it was not reloaded, or it leaves the kernel out.
pub(crate) async fn notes_on_config() -> Result<(), CliError> {
    let Ok(status) = reach::status().await else { return Ok(()) };
    if let Some(why) = &status.config_problem {
        print(&format!("not in force yet: {why}\n"))?;
    }
    let loaded = config::load(Path::new("/")).ok();
    if let Some(kernel) = loaded.and_then(|loaded| plans::kernel(&status, &loaded.settings)) {
        print(&format!("note: {kernel}\n"))?;
    }
    Ok(())
}

/// Asks for a reboot that installs nothing.
pub(super) async fn rehearse(start: Start) -> Result<u8, CliError> {
    control_proxy().await?.rehearse(start == Start::Now).await?;
    print(
        "asked; `rebootctl explain` says what it waits for, and after the reboot what did not come back; \
         `rebootctl cancel` takes it back\n",
    )
}

/// Takes this machine as it is.
pub async fn accept(request: AcceptRequest, output: Output) -> Result<u8, CliError> {
    let said = control_proxy().await?.accept(Json::new(&request)?).await?;
    let doc = said.parse()?;
    output.print(&doc, render::accepted)
}

pub(crate) async fn cancel() -> Result<u8, CliError> {
    control_proxy().await?.cancel().await?;
    Ok(0)
}

/// Lets what failed be tried again.
pub async fn allow(name: &str, output: Output) -> Result<u8, CliError> {
    let lift = control_proxy().await?.allow(name).await?.parse()?;
    output.print(&lift, |lift| format!("allowed again: {}\n", lift.words().join(", ")))
}

/// Shows how far work on this machine has come, until it is interrupted.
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

/// Between two looks at how far work has come.
const LOOK: Duration = Duration::from_millis(500);
/// To the beginning of the line, and away with what is there.
const CLEAR: &str = "\r\x1b[K";

/// A bar on a terminal, beside an answer that is waited for. Never ends; does nothing without a terminal,
/// or where the agent does not say.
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
