//! The subcommands that request a cycle on this machine, or cancel it, and the wait for its outcome.

use std::time::Duration;

use lockkeeper_api::agent::RequestProgressDoc;
use lockkeeper_core::{
    self,
    cycle::{
        job::CycleOutcome,
        progress::UpdateTaskProgress,
        request::{RequestOutcome, RequestStatus},
        state::LastCycle,
    },
    reason::Reason,
};
use lockkeeper_fleet::wording::Tone;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::connection::{agent_control_proxy, agent_status_proxy, fetch_local_agent_status};
use crate::{
    error::{CliError, EXIT_OUT_OF_SERVICE, EXIT_ROLLED_BACK, EXIT_TIMED_OUT},
    output::{OutputFormat, ProgressLines, print_json, print_text},
    request_args::{RebootArgs, WaitArgs},
    terminal::{Screen, steps::Steps},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the agent may be unreachable, as after a reboot or its own upgrade.
const AGENT_START_TIMEOUT: Duration = Duration::from_secs(120);
const WHAT_NEXT: &str =
    "`rebootctl explain` shows what it is waiting for, `rebootctl cancel` cancels it";
const HALTED: &str = ", but updates are halted until `rebootctl resume`";

/// How far a request had got when the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestStage {
    Requested,
    TimedOut,
    Ended(RequestOutcome),
}

/// The thing whose end a command waits for.
enum Awaited {
    Request,
    /// The request, unless that has succeeded before the wait, and another cycle is under way.
    RequestOrCycle,
    CycleAfter(Option<LastCycle>),
}

impl Awaited {
    /// Returns `doc` with the status of the awaited thing as its request.
    fn select(&mut self, doc: RequestProgressDoc) -> RequestProgressDoc {
        if matches!(self, Self::RequestOrCycle) {
            let has_succeeded = doc.request.as_ref().is_none_or(|request| {
                matches!(request.outcome, Some(RequestOutcome::Done | RequestOutcome::NothingToDo))
            });
            *self = if has_succeeded && doc.cycle.is_some() {
                Self::CycleAfter(doc.last_cycle.clone())
            } else {
                Self::Request
            };
        }
        let Self::CycleAfter(before) = self else { return doc };
        let outcome = match doc.last_cycle.as_ref().filter(|_| doc.last_cycle != *before) {
            None if doc.cycle.is_some() => {
                return RequestProgressDoc { request: doc.cycle.clone(), ..doc };
            }
            None | Some(LastCycle { ended: CycleOutcome::Aborted, .. }) => RequestOutcome::Aborted,
            Some(LastCycle { accepted: Some(_), .. }) => RequestOutcome::Accepted,
            Some(LastCycle { ended: CycleOutcome::RolledBack, .. }) => RequestOutcome::RolledBack,
            Some(LastCycle { ended: CycleOutcome::Done, .. }) => RequestOutcome::Done,
        };
        let status = RequestStatus { outcome: Some(outcome), ..RequestStatus::default() };
        RequestProgressDoc { request: Some(status), ..doc }
    }
}

#[derive(Debug)]
pub(super) struct RequestReport {
    pub stage: RequestStage,
    /// Something was installed or rebooted, or may yet be.
    pub changed: bool,
    pub message: Reason,
}

impl RequestReport {
    async fn requested(what: &str) -> Self {
        // The request has been made, so a failure to read the status is no error.
        let status = fetch_local_agent_status().await.ok();
        // A machine that has its slot goes on despite a halt.
        let status =
            status.filter(|status| ["steady", "probing", "queued"].contains(&&*status.phase));
        let is_halted =
            status.is_some_and(|status| status.locks.iter().any(|lock| lock.halt.is_some()));
        let halted = if is_halted { HALTED } else { "" };
        Self {
            stage: RequestStage::Requested,
            changed: true,
            message: format!("{what}{halted}; {WHAT_NEXT}").into(),
        }
    }

    fn ended(outcome: RequestOutcome, status: &RequestStatus) -> Self {
        Self {
            stage: RequestStage::Ended(outcome),
            changed: status.has_changed_machine(),
            message: status.describe().unwrap_or_default(),
        }
    }

    /// Prints the report, in JSON with the fields of `more`, and returns the exit code.
    pub(super) fn print(&self, script: WaitArgs, mut more: Value) -> Result<u8, CliError> {
        use RequestOutcome as Outcome;
        let (name, code) = match self.stage {
            RequestStage::Requested => (json!("requested"), 0),
            RequestStage::TimedOut => (json!("timed-out"), EXIT_TIMED_OUT),
            RequestStage::Ended(outcome) => {
                let code = match outcome {
                    Outcome::Done | Outcome::NothingToDo => 0,
                    Outcome::RolledBack => EXIT_ROLLED_BACK,
                    Outcome::Failed => EXIT_OUT_OF_SERVICE,
                    _ => 1,
                };
                (json!(outcome), code)
            }
        };
        if script.json {
            for (key, value) in [
                ("schema", json!(1)),
                ("changed", json!(self.changed)),
                ("outcome", name),
                ("message", json!(self.message)),
            ] {
                if more[key].is_null() {
                    more[key] = value;
                }
            }
            print_json(&more)?;
        } else if let Some(mut screen) = Screen::for_stdout() {
            screen.outcome(code, self.stage != RequestStage::Requested, &self.message);
            screen.print()?;
        } else {
            print_text(&format!(
                "{}\n",
                lockkeeper_core::text::sanitize_to_one_line(&self.message)
            ))?;
        }
        Ok(code)
    }
}

pub(super) async fn fetch_request_progress() -> Result<RequestProgressDoc, CliError> {
    Ok(agent_status_proxy().await?.request_progress().await?.parse()?)
}

async fn fetch_task_progress() -> Option<UpdateTaskProgress> {
    agent_status_proxy().await.ok()?.plan_progress().await.ok()?.parse().ok()?
}

/// Follows the latest request to its end if `script` says so, or else until it waits for its cycle.
async fn follow_request(
    mut awaited: Awaited,
    script: WaitArgs,
    what: &str,
) -> Result<RequestReport, CliError> {
    let (began, mut lines) = (Instant::now(), ProgressLines::default());
    let (mut last_answer, mut steps) = (began, Steps::for_stderr());
    loop {
        let has_timed_out = script.timeout.is_some_and(|limit| began.elapsed() >= limit);
        match fetch_request_progress().await.map(|doc| awaited.select(doc)) {
            Ok(RequestProgressDoc { request: None, .. }) => {
                let (outcome, reason) =
                    (RequestOutcome::NothingToDo, "no cycle has been requested".into());
                return Ok(RequestReport::ended(
                    outcome,
                    &RequestStatus { outcome: Some(outcome), reason, ..RequestStatus::default() },
                ));
            }
            Ok(RequestProgressDoc {
                request: Some(status @ RequestStatus { outcome: Some(outcome), .. }),
                ..
            }) => {
                // Only a request's own outcome covers what its cycle has lost.
                if matches!((&awaited, outcome), (Awaited::CycleAfter(_), RequestOutcome::Done))
                    && let Some(outage) = fetch_local_agent_status().await?.outage()
                {
                    let (outcome, reason) = (RequestOutcome::Failed, outage.text.clone());
                    let status = RequestStatus { outcome: Some(outcome), reason, ..status };
                    return Ok(RequestReport::ended(outcome, &status));
                }
                return Ok(RequestReport::ended(outcome, &status));
            }
            Ok(doc) if !script.waits() && !doc.is_preparing => {
                return Ok(RequestReport::requested(what).await);
            }
            Ok(doc) if has_timed_out => {
                let state = match awaited {
                    Awaited::CycleAfter(_) => "the cycle goes on",
                    _ => "the request stands",
                };
                let message = format!("timed out, but {state}: {}", doc.verdict.text);
                return Ok(RequestReport {
                    stage: RequestStage::TimedOut,
                    changed: true,
                    message: message.into(),
                });
            }
            Ok(doc) => {
                last_answer = Instant::now();
                match &mut steps {
                    Some(steps) => steps.show(&doc.verdict, fetch_task_progress().await.as_ref()),
                    None => lines.print_if_changed(&doc.verdict.text),
                }
            }
            // An update of a library restarts the agent too.
            Err(CliError::Agent(_))
                if !has_timed_out && last_answer.elapsed() < AGENT_START_TIMEOUT =>
            {
                match &mut steps {
                    Some(steps) => {
                        steps.show_step(
                            (Tone::Plain, "waiting for the agent".to_owned()),
                            "to start",
                        );
                    }
                    None => lines.print_if_changed("waiting for the agent to start"),
                }
            }
            Err(error) => return Err(error),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reports on a request that the agent has just accepted, after waiting if `script` says so.
pub(super) async fn report_request(
    script: WaitArgs,
    what: &str,
) -> Result<RequestReport, CliError> {
    if script.waits() {
        follow_request(Awaited::Request, script, what).await
    } else {
        Ok(RequestReport::requested(what).await)
    }
}

pub(super) async fn request_installation(
    packages: &[String],
    script: WaitArgs,
) -> Result<u8, CliError> {
    let (control, what) = (agent_control_proxy().await?, "installation requested");
    if packages.is_empty() && !script.waits() && !script.json {
        control.request_install_now().await?;
        return RequestReport::requested(what).await.print(script, json!({}));
    }
    control.request_install_after_check(packages.iter().map(String::as_str).collect()).await?;
    follow_request(Awaited::Request, script, what).await?.print(script, json!({}))
}

pub(super) async fn request_reboot(args: RebootArgs) -> Result<u8, CliError> {
    agent_control_proxy().await?.request_reboot(args.now).await?;
    report_request(args.script, "reboot requested").await?.print(args.script, json!({}))
}

pub(super) async fn request_rehearsal(args: RebootArgs) -> Result<u8, CliError> {
    agent_control_proxy().await?.request_reboot_rehearsal(args.now).await?;
    report_request(args.script, "reboot rehearsal requested").await?.print(args.script, json!({}))
}

pub(super) async fn wait_for_request(
    timeout: Option<Duration>,
    json: bool,
) -> Result<u8, CliError> {
    let script = WaitArgs { wait: true, timeout, json };
    follow_request(Awaited::RequestOrCycle, script, "").await?.print(script, json!({}))
}

pub(super) async fn cancel_request(output: OutputFormat) -> Result<u8, CliError> {
    // An agent from before an upgrade cannot tell.
    let changed = fetch_request_progress().await.ok().is_none_or(|doc| doc.can_cancel);
    agent_control_proxy().await?.cancel_requested_cycle().await?;
    output.print_change(
        changed,
        if changed { "cancelled\n" } else { "there was nothing to cancel\n" },
    )
}
