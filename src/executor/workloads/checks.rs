//! Runs the administrator's health checks: programs in `health.d`, greenboot and health-checker
//! scripts, configured probes, and `boot-complete.target`. Checks run concurrently, under a shared
//! deadline.

use std::{path::Path, time::Duration};

use futures_util::future::join_all;
use lockkeeper_config::{
    self as config,
    probes::{Probe, Target},
    settings::{BootComplete, Settings},
};
use lockkeeper_core::{
    error::chain,
    workloads::check::{self, Answer, Finding},
};
use lockkeeper_host::trust;
use lockkeeper_systemd::scripts::{self, End, Found, Order};
use tokio::{sync::Semaphore, time::Instant};
use tracing::{debug, warn};

use super::{
    boot_complete,
    check::{Check, Program, Weight, program_check, unable},
    foreign_checks, network_probe,
};
use crate::context::Context;

const AT_ONCE: usize = 4;
/// The total time allowed for all health checks, because the agent is waiting for the report.
const TOGETHER: Duration = Duration::from_secs(300);

/// The time allowed for health checks when an admin is waiting for a preview of the workloads.
const FORESEEN: Duration = Duration::from_secs(15);

/// Runs all health checks and returns their results. Calls are serialised, because each check
/// program has a fixed unit name.
pub(crate) async fn look(context: &Context) -> Vec<Finding> {
    let mut told = context.checking.lock().await;
    let checks = all(&context.config);
    let (deadline, slots) = (Instant::now() + TOGETHER, Semaphore::new(AT_ONCE));
    let findings = join_all(checks.into_iter().map(|check| async {
        // Acquiring cannot fail, because the semaphore is never closed.
        let _slot = slots.acquire().await;
        make(context, check, deadline).await
    }));
    let findings = findings.await;
    let remarks: Vec<String> = check::remarks(&findings).into_iter().map(str::to_owned).collect();
    for remark in remarks.iter().filter(|remark| !told.contains(remark)) {
        warn!("{remark}; the check is optional, so this is only logged");
    }
    *told = remarks;
    findings
}

/// Returns the messages of required checks that already fail, and so would not be blamed on an
/// update. Returns none if the checks exceed `PREVIEW_TIMEOUT`.
pub(crate) async fn failing_now(context: &Context) -> Vec<String> {
    let findings = tokio::time::timeout(FORESEEN, look(context)).await.unwrap_or_default();
    let bad = findings.into_iter().filter(|finding| finding.required);
    let text = bad.filter_map(|finding| match finding.answer {
        Answer::Bad(text) => Some(text),
        Answer::Good | Answer::Unable(_) => None,
    });
    text.collect()
}

/// Collects all health checks that are configured under `root`.
fn all(root: &Path) -> Vec<Check> {
    let mut checks = Vec::new();
    let settings = match config::load(root) {
        Ok(loaded) => loaded.settings,
        Err(errors) => {
            debug!("{errors}");
            let text = "the probes are not known: the configuration cannot be read (rebootctl \
                        config check says why)";
            checks.push(unable("the probes".to_owned(), Weight::Required, text.to_owned()));
            Settings::default()
        }
    };
    let limit = settings.verify.check_timeout;
    for Found { name, program, .. } in scripts::find(root, &scripts::folders("health.d")) {
        let unit = format!("lockkeeper-check-{name}.service");
        let name = format!("check {name}");
        let argv = program.map(|path| vec![path.to_string_lossy().into_owned()]);
        checks.push(program_check(name, Weight::Required, unit, argv, limit));
    }
    if settings.verify.foreign_checks {
        checks.extend(foreign_checks::find(root, limit));
    }
    checks.extend(settings.probes.into_iter().map(Check::Probe));
    if settings.verify.boot_complete == BootComplete::Require {
        checks.push(Check::BootComplete);
    }
    checks
}

async fn make(context: &Context, check: Check, deadline: Instant) -> Finding {
    let left = deadline.saturating_duration_since(Instant::now());
    match check {
        Check::Unable(finding) => finding,
        Check::BootComplete => boot_complete::look(context).await,
        Check::Program(program) => {
            let answer = run(context, &program, left).await;
            Finding { name: program.name, required: program.required, answer }
        }
        Check::Probe(probe) => {
            let name = format!("probe {}", probe.name);
            let answer = ask(context, &name, &probe, left).await;
            Finding { name, required: true, answer }
        }
    }
}

async fn run(context: &Context, program: &Program, left: Duration) -> Answer {
    let Program { name, unit, argv, limit, .. } = program;
    if left.is_zero() {
        let all = TOGETHER.as_secs();
        return Answer::Bad(format!("{name} was not started: the other checks took {all} s"));
    }
    let arguments: Vec<&str> = argv.iter().skip(1).map(String::as_str).collect();
    let order = Order {
        unit,
        description: &format!("lockkeeper: {name}"),
        program: Path::new(argv.first().map_or("", String::as_str)),
        arguments: &arguments,
        environment: &[],
        input: &[],
        limit: left.min(*limit),
    };
    match scripts::run(context.systemd.bus(), &order).await {
        Err(error) => Answer::Unable(format!("{name} cannot be run: {}", chain(&error))),
        Ok(ended) if ended.end == End::Unstarted => Answer::Unable(format!("{name} {}", ended.end)),
        Ok(ended) => ended
            .complaint()
            .map_or(Answer::Good, |complaint| Answer::Bad(format!("{name} {complaint}"))),
    }
}

async fn ask(context: &Context, name: &str, probe: &Probe, left: Duration) -> Answer {
    let limit = left.min(probe.timeout);
    match &probe.target {
        Target::Command(argv) => command(context, name, probe, argv, limit).await,
        Target::Http { .. } | Target::Tcp(_) => {
            network_probe::run(context, name, &probe.name, limit).await
        }
    }
}

async fn command(
    context: &Context,
    name: &str,
    probe: &Probe,
    argv: &[String],
    limit: Duration,
) -> Answer {
    let program = argv.first().map_or("", String::as_str);
    let path = match trust::trusted(&context.config, Path::new(program)) {
        Ok(path) => path.to_string_lossy().into_owned(),
        Err(why) => return Answer::Unable(format!("{name} cannot be run: {why}")),
    };
    let argv = std::iter::once(path).chain(argv.iter().skip(1).cloned()).collect();
    let unit = format!("lockkeeper-probe-{}.service", probe.name);
    let program = Program { name: name.to_owned(), required: true, unit, argv, limit };
    run(context, &program, limit).await
}
