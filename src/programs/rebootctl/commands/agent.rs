//! The subcommands that are a simple D-Bus call to the local agent, such as `explain`, `check`,
//! `plan` and `accept`.

use std::{
    io::{self, IsTerminal as _, Write as _},
    path::Path,
    time::Duration,
};

use lockkeeper_api::{
    Json,
    agent::{AcceptFailuresRequest, AgentStatusDoc, CheckAndStageDoc},
};
use lockkeeper_config as config;
use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_fleet::{
    incidents::find_incidents,
    overview::{ChannelsByGroup, Fleet},
    problems::DEFAULT_UNCHECKED_AFTER,
    record::NodeRecord,
    update_log::{LoggedOutcome, UpdateLogEntry},
};
use lockkeeper_host::clock;

use super::connection::{self, LockConnection, agent_control_proxy, agent_status_proxy};
use crate::{
    brief,
    error::CliError,
    output::{OutputFormat, WithChanged, print_text, print_unescaped},
    own_machine::OwnMachine,
    plans, render,
    setup::left::has_left_fleet,
    terminal::{readers_time_zone, steps::CLEAR_LINE},
};

/// The script that prints the login message waits for two seconds.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long `status` waits for the fleet, which only adds to it.
const FLEET_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns `None` if the agent is older than this program, as during an upgrade.
pub(crate) async fn fetch_own_machine(status: AgentStatusDoc) -> Option<OwnMachine> {
    let record: NodeRecord =
        agent_status_proxy().await.ok()?.own_record().await.ok()?.parse().ok()?;
    let may_lack_channel = status.shares_lock()
        && record.report.as_ref().is_some_and(|report| report.versions.channel.is_none());
    let channels = async {
        let read = may_lack_channel.then(|| LockConnection::Agent.fetch_fleet())?;
        Some(tokio::time::timeout(FLEET_TIMEOUT, read).await.ok()?.ok()?.channels_by_group())
    };
    let (own, channels) = tokio::join!(complete_own_machine(status, record), Box::pin(channels));
    Some(OwnMachine { other_channels: channels.unwrap_or_default(), ..own })
}

async fn complete_own_machine(status: AgentStatusDoc, record: NodeRecord) -> OwnMachine {
    let quarantine = LockConnection::Agent.fetch_quarantine_if_quick().await;
    let other_channels = ChannelsByGroup::new();
    OwnMachine { status, record, quarantine, other_channels, unchecked_after: unchecked_after() }
}

/// Returns the setting `notify.unchecked_after`.
fn unchecked_after() -> Option<Duration> {
    config::load_config(Path::new("/")).map_or(Some(DEFAULT_UNCHECKED_AFTER), |config| {
        config.settings.notify.policy().unchecked_after
    })
}

pub(super) async fn fetch_last_update() -> Option<UpdateLogEntry> {
    let log = agent_status_proxy().await.ok()?.update_log().await.ok()?.parse().ok()?;
    log.entries.into_iter().rfind(|entry| entry.outcome != LoggedOutcome::Running)
}

/// Prints the login message. A lock store that does not answer must not delay a login, nor hide the rest.
pub(super) async fn show_login_message() -> Result<u8, CliError> {
    let read = async { Ok(agent_status_proxy().await?.own_record().await?.parse()?) };
    let record = read.await.inspect_err(|error| {
        if matches!(error, CliError::Agent(_)) {
            let has_left = has_left_fleet(Path::new("/"));
            let _ = print_text(if has_left {
                brief::MACHINE_HAS_LEFT
            } else {
                brief::AGENT_IS_MISSING
            });
        }
    })?;
    let whole = async {
        let status = connection::fetch_local_agent_status().await.ok()?;
        Some(complete_own_machine(status, NodeRecord::clone(&record)).await)
    };
    let own = tokio::time::timeout(LOGIN_TIMEOUT, whole).await.ok().flatten();
    let (fleet, limit) = match &own {
        Some(own) => (own.as_fleet(), own.unchecked_after),
        None => (Fleet::of_one(("", record), [].into(), [].iter()), unchecked_after()),
    };
    let now = clock::wall_clock_now();
    let incidents = find_incidents(&fleet, now, limit);
    print_text(&brief::login_message(&incidents, own.as_ref(), now, &readers_time_zone()))
}

pub async fn show_agent_explanation(output: OutputFormat) -> Result<u8, CliError> {
    if let Some(mut screen) = output.screen()
        && let Some(own) = fetch_own_machine(connection::fetch_local_agent_status().await?).await
    {
        screen.explain(&own);
        return screen.print();
    }
    let doc = agent_status_proxy().await?.explain_agent_state().await?.parse()?;
    output.print(&doc, |doc| render::format_explanation(doc, clock::wall_clock_now()))
}

pub async fn check_for_updates(output: OutputFormat) -> Result<u8, CliError> {
    let control = agent_control_proxy().await?;
    let response = tokio::select! {
        response = control.check_and_stage_updates() => response?,
        never = draw_progress_bar_forever() => return never,
    };
    clear_progress_line();
    let doc: CheckAndStageDoc = response.parse()?;
    if doc.is_postponed {
        let text = "The staged update has begun, and the check follows it: `rebootctl wait` shows the result.\n";
        return output.print(&doc, |_| text.to_owned());
    }
    let doc = with_plan_details(doc).await;
    print_plan(output, &doc, false).await?;
    match doc.problem {
        None => Ok(0),
        Some(problem) => Err(CliError::Failed(problem.text.into())),
    }
}

pub async fn show_update_plan(output: OutputFormat) -> Result<u8, CliError> {
    let status = connection::fetch_local_agent_status().await?;
    if !output.json
        && let Some(text) = plans::no_update_check_yet_message(&status)
    {
        return print_text(text);
    }
    let AgentStatusDoc { staged, container_updates, kept_back, verdict, mut also, .. } = status;
    let fails = |verdict: &Verdict| {
        verdict.has_code(VerdictCode::CheckFailed) || verdict.has_code(VerdictCode::StageFailed)
    };
    also.extend(
        Some(verdict)
            .filter(|verdict| fails(verdict) || verdict.has_code(VerdictCode::SourceSilent)),
    );
    let problem = also.iter().find(|verdict| fails(verdict)).cloned();
    let doc = CheckAndStageDoc {
        staged,
        container_updates,
        kept_back,
        problem,
        also,
        is_postponed: false,
        details: None,
    };
    let doc = with_plan_details(doc).await;
    print_plan(output, &doc, true).await
}

async fn print_plan(
    output: OutputFormat,
    doc: &CheckAndStageDoc,
    lists_packages: bool,
) -> Result<u8, CliError> {
    let Some(mut screen) = output.screen() else {
        return output
            .print(doc, |doc| plans::format_update_check_result(doc, clock::wall_clock_now()));
    };
    let quarantine = LockConnection::Agent.fetch_quarantine_if_quick().await;
    screen.tell_once(quarantine.all().map(|entry| &entry.reason));
    screen.plan(doc, lists_packages);
    screen.print()
}

/// Adds the details of the staged plan to `doc`. If they cannot be fetched, the plan is shown
/// without them.
async fn with_plan_details(doc: CheckAndStageDoc) -> CheckAndStageDoc {
    let Some(plan) = &doc.staged else { return doc };
    let details = async {
        let response = agent_status_proxy().await?.staged_plan_details().await?;
        Ok::<_, CliError>(response.parse()?)
    };
    let details = details.await.ok().flatten().filter(|details| details.id == plan.id);
    CheckAndStageDoc { details, ..doc }
}

/// Prints the changelogs of the staged packages, or only that of `package` if it is not empty.
pub async fn show_changelogs(package: &str, output: OutputFormat) -> Result<u8, CliError> {
    let response = agent_control_proxy().await?.staged_changelogs(package).await?;
    let found = response.parse()?;
    if found.is_empty() {
        return Err(CliError::Failed(format!("{package} is not staged")));
    }
    output.print(&found, |found| plans::format_changelogs(found))
}

/// Prints what a reboot would do to each running service and container.
pub async fn show_workloads(output: OutputFormat) -> Result<u8, CliError> {
    let doc = agent_control_proxy().await?.predict_reboot_impact().await?.parse()?;
    output.print(&doc, render::format_workloads)?;
    Ok(u8::from(!doc.blocking.is_empty()))
}

/// Prints the notes that only the agent can give on a valid configuration: that it is not in effect
/// yet, or that it excludes kernel updates.
pub(crate) async fn print_agent_config_notes() -> Result<(), CliError> {
    let Ok(status) = connection::fetch_local_agent_status().await else { return Ok(()) };
    if let Some(why) = &status.config_problem {
        print_text(&format!("not in effect yet: {why}\n"))?;
    }
    let loaded = config::load_config(Path::new("/")).ok();
    if let Some(kernel) =
        loaded.and_then(|loaded| plans::excluded_kernel_warning(&status, &loaded.settings))
    {
        print_text(&format!("note: {kernel}\n"))?;
    }
    Ok(())
}

/// Tells the agent to accept this machine's current state after a failed update or reboot.
pub async fn accept_failed_machine_state(
    request: AcceptFailuresRequest,
    output: OutputFormat,
) -> Result<u8, CliError> {
    let response = agent_control_proxy().await?.accept_failures(Json::new(&request)?).await?;
    let document = response.parse()?;
    output.print(&WithChanged { changed: true, document }, |all| {
        render::format_accepted_failures(&all.document)
    })
}

/// Allows a failed or rolled-back update to be tried again.
pub async fn allow_update_retry(name: &str, output: OutputFormat) -> Result<u8, CliError> {
    let lift = agent_control_proxy().await?.allow_denied_updates(name).await?.parse()?;
    let verb = if lift.data_steps.is_empty() { "allowed again" } else { "approved" };
    let mut names = lift.descriptions();
    names.dedup();
    let text = format!("{verb}: {}\n", names.join(", "));
    output.print(&WithChanged { changed: true, document: lift }, |_| text)
}

/// Shows the progress of staging and installing on this machine, until interrupted.
pub async fn watch_update_progress() -> Result<u8, CliError> {
    let status = agent_status_proxy().await?;
    let terminal = io::stdout().is_terminal();
    let mut shown = String::new();
    loop {
        let progress = status.plan_progress().await?.parse()?;
        let line = match &progress {
            Some(progress) => render::format_progress_bar(progress),
            None => "nothing is being staged or installed".to_owned(),
        };
        if line != shown {
            let (start, end) = if terminal { (CLEAR_LINE, "") } else { ("", "\n") };
            print_unescaped(&format!("{start}{line}{end}"))?;
            io::stdout().flush()?;
            shown = line;
        }
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
    }
}

/// Interval between polls of the agent's progress.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Draws a progress bar on standard error while the caller waits for the agent. Runs until it is
/// dropped, and draws nothing if there is no terminal or the agent reports no progress.
async fn draw_progress_bar_forever() -> Result<u8, CliError> {
    if !io::stderr().is_terminal() {
        return std::future::pending().await;
    }
    let status = agent_status_proxy().await?;
    loop {
        let response = status.plan_progress().await;
        if let Ok(Ok(Some(progress))) = response.map(|response| response.parse()) {
            let _ = write!(io::stderr(), "{CLEAR_LINE}{}", render::format_progress_bar(&progress));
            let _ = io::stderr().flush();
        }
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
    }
}

fn clear_progress_line() {
    if io::stderr().is_terminal() {
        let _ = write!(io::stderr(), "{CLEAR_LINE}");
    }
}
