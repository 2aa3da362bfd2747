//! Runs HTTP and TCP health probes. The executor has no network access and no HTTP client, so
//! `rebootctl probe` runs them in an unprivileged unit.
//!
//! The unit starts `lockkeeper-executor ask NAME`, which executes `rebootctl`. Every release understands that
//! command line, so probes also work when lockkeeper itself was just upgraded or rolled back.

use std::{io, os::unix::process::CommandExt as _, path::Path, process::Command, time::Duration};

use lockkeeper_api::{PROBE_FAILED, PROBE_NOT_RUN};
use lockkeeper_core::{error::chain, workloads::check::Answer};
use lockkeeper_host::command::own_program;
use lockkeeper_systemd::scripts::{self, End, Ended, Order};

use crate::context::Context;

/// The `lockkeeper-executor` subcommand that runs one network probe.
pub const VERB: &str = "ask";
/// Extra time for the probe process to start and exit, on top of the probe's own timeout.
const STARTING: Duration = Duration::from_secs(5);

/// Runs the configured network probe named `probe`. Messages in the result refer to it as `label`.
pub(super) async fn run(context: &Context, label: &str, probe: &str, limit: Duration) -> Answer {
    let program = match context.program.clone().map_or_else(own_program, Ok) {
        Ok(program) => program,
        Err(error) => return not_run(label, &chain(&error)),
    };
    let root = context.config.to_string_lossy();
    let arguments: &[&str] = if root == "/" { &[VERB, probe] } else { &[VERB, probe, &root] };
    let order = Order {
        unit: &format!("lockkeeper-ask-{probe}.service"),
        description: "lockkeeper: network probe",
        program: &program,
        arguments,
        environment: &[],
        input: &[],
        limit: limit + STARTING,
    };
    match scripts::run(context.systemd.bus(), &order).await {
        Ok(ended) => answer(label, &ended),
        Err(error) => not_run(label, &chain(&error)),
    }
}

fn answer(label: &str, ended: &Ended) -> Answer {
    let output = ended.said.trim();
    match ended.end {
        End::Well => Answer::Good,
        End::Status(status) if status == i32::from(PROBE_FAILED) => {
            Answer::Bad(format!("{label}: {output}"))
        }
        End::Status(status) if status == i32::from(PROBE_NOT_RUN) => not_run(label, output),
        // The deadline shared by all checks can expire before the probe's own timeout.
        End::Late(_) => Answer::Bad(format!("{label}: timed out")),
        _ => not_run(label, &ended.complaint().map(|why| why.to_string()).unwrap_or_default()),
    }
}

/// Returns the result for a probe that could not be run. It must not be `Bad`: a probe that fails
/// before the update is excused afterwards, and would then protect nothing.
fn not_run(label: &str, reason: &str) -> Answer {
    Answer::Unable(format!("{label} cannot be run: {reason}"))
}

/// Replaces this process with `rebootctl probe`. Returns only if that fails.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "no child process is started")]
pub fn exec(probe: &str, config_root: &str) -> io::Error {
    let own = match own_program() {
        Ok(own) => own,
        Err(error) => return error,
    };
    let directory = own.parent().unwrap_or(Path::new("/"));
    // Cargo puts all binaries into one directory. When installed, the executor is in
    // `PREFIX/libexec/lockkeeper`.
    let beside = directory.join("rebootctl");
    let rebootctl = if beside.exists() { beside } else { directory.join("../../bin/rebootctl") };
    Command::new(rebootctl).args(["probe", "--config-root", config_root, "--", probe]).exec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_that_was_cut_off_has_failed_and_one_that_never_ran_has_said_nothing() {
        let result = |end, said: &str| answer("probe", &Ended { end, said: said.to_owned() });
        let failed = |why: &str| Answer::Bad(format!("probe: {why}"));
        assert_eq!(result(End::Well, ""), Answer::Good);
        assert_eq!(result(End::Status(1), "status 500\n"), failed("status 500"));
        assert_eq!(result(End::Late(Duration::from_secs(9)), ""), failed("timed out"));
        for end in [End::Unstarted, End::Status(203), End::Status(PROBE_NOT_RUN.into())] {
            assert!(matches!(result(end, ""), Answer::Unable(_)));
        }
    }
}
