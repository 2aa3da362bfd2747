//! Starts named transient services for work that must outlive the caller, such as a package
//! transaction. A second start with the same name attaches to the existing unit.

use std::path::Path;

use lockkeeper_api::error::is_dbus_error_named;
use zbus::{Connection, Variant};

use super::proxies::ManagerProxy;

/// The unit's stop timeout, long enough for a package transaction to finish.
const TRANSIENT_UNIT_STOP_TIMEOUT_USEC: u64 = 30 * 60 * 1_000_000;

/// A request to systemd about a transient unit failed.
#[derive(Debug, thiserror::Error)]
pub enum TransientUnitError {
    /// systemd could not be reached, or returned an error.
    #[error("systemd cannot {action} {unit}")]
    Systemd {
        /// The operation that failed: `start`, `run` or `show`.
        action: &'static str,
        unit: String,
        source: zbus::Error,
    },
}

/// The state of a transient unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransientUnitState {
    /// systemd does not know the unit.
    Gone,
    /// The unit's main process is running, starting or stopping, or its start job is queued.
    Running,
    /// The main process has exited, but the unit is still loaded. Its child processes may still be
    /// running.
    Ended,
}

/// The result of starting a transient unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransientUnitStartOutcome {
    /// A new unit was started.
    New,
    /// A unit with that name already exists.
    AlreadyExists,
}

/// Starts `program arguments…` as the one-shot service `name`.
///
/// - Stopping the unit, also at shutdown, signals only its main process and waits half an hour, so
///   the program decides when it is safe to exit.
/// - The unit uses the host's network, like a manual installation: maintainer scripts may set
///   kernel parameters, talk to local services, and download files that their package does not
///   contain.
/// - systemd unloads the unit as soon as it has ended and none of its processes is left.
pub async fn start_transient_service(
    bus: &Connection,
    name: &str,
    description: &str,
    program: &Path,
    arguments: &[&str],
) -> Result<TransientUnitStartOutcome, TransientUnitError> {
    let manager = systemd_manager_proxy(bus, "start", name).await?;
    let program = program.to_string_lossy();
    let properties = transient_unit_properties(description, &program, arguments);
    match manager.start_transient_unit(name, "fail", &properties, &[]).await {
        Ok(_) => Ok(TransientUnitStartOutcome::New),
        Err(error) if is_dbus_error_named(&error, "UnitExists") => {
            Ok(TransientUnitStartOutcome::AlreadyExists)
        }
        Err(source) => Err(transient_unit_error("start", name, source)),
    }
}

/// Returns the current state of a transient unit. A failed unit is reset, so that it can be started
/// again.
pub async fn query_transient_unit_state(
    bus: &Connection,
    name: &str,
) -> Result<TransientUnitState, TransientUnitError> {
    let manager = systemd_manager_proxy(bus, "show", name).await?;
    let rows = manager.list_units_by_patterns(&[], &[name]).await;
    let rows = rows.map_err(|source| transient_unit_error("show", name, source))?;
    let Some(row) = rows.first() else { return Ok(TransientUnitState::Gone) };
    let state = classify_transient_unit_state(&row.3, row.7);
    if state == TransientUnitState::Ended {
        // Ignore errors: the unit may not have failed, or may be gone by now.
        let _ = manager.reset_failed_unit(name).await;
    }
    Ok(state)
}

/// A unit is inactive while its start job waits in systemd's queue. `job` is 0 if there is no job.
fn classify_transient_unit_state(active: &str, job: u32) -> TransientUnitState {
    match (active, job) {
        ("inactive" | "failed", 0) => TransientUnitState::Ended,
        _ => TransientUnitState::Running,
    }
}

pub(super) async fn systemd_manager_proxy<'a>(
    bus: &Connection,
    action: &'static str,
    unit: &str,
) -> Result<ManagerProxy<'a>, TransientUnitError> {
    ManagerProxy::new(bus).await.map_err(|source| transient_unit_error(action, unit, source))
}

pub(super) fn transient_unit_error(
    action: &'static str,
    unit: &str,
    source: zbus::Error,
) -> TransientUnitError {
    TransientUnitError::Systemd { action, unit: unit.to_owned(), source }
}

/// Builds an `ExecStart` property. Dollar signs in arguments are doubled, because systemd would
/// expand them as variables.
pub(super) fn exec_start_property<'a>(program: &'a str, arguments: &[&str]) -> Variant<'a> {
    let arguments = arguments.iter().map(|argument| argument.replace('$', "$$"));
    let argv: Vec<String> = std::iter::once(program.to_owned()).chain(arguments).collect();
    vec![(program, argv, false)].into()
}

fn transient_unit_properties<'a>(
    description: &'a str,
    program: &'a str,
    arguments: &[&'a str],
) -> Vec<(&'static str, Variant<'a>)> {
    vec![
        ("Description", description.into()),
        ("Type", "oneshot".into()),
        ("ExecStart", exec_start_property(program, arguments)),
        ("KillMode", "process".into()),
        ("TimeoutStopUSec", TRANSIENT_UNIT_STOP_TIMEOUT_USEC.into()),
        // An out-of-memory kill of one process must not stop the rest of the transaction.
        ("OOMPolicy", "continue".into()),
        ("CollectMode", "inactive-or-failed".into()),
    ]
}

/// Returns each property's name and D-Bus type signature.
#[cfg(test)]
pub(super) fn property_dbus_signatures(
    properties: Vec<(&'static str, Variant<'_>)>,
) -> Vec<(&'static str, String)> {
    let typed = |(name, value): (_, Variant<'_>)| (name, value.value_signature().to_string());
    properties.into_iter().map(typed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_property_has_the_type_systemd_expects() {
        let found = property_dbus_signatures(transient_unit_properties("d", "/bin/x", &["a"]));
        let expected = [
            ("Description", "s"),
            ("Type", "s"),
            ("ExecStart", "a(sasb)"),
            ("KillMode", "s"),
            ("TimeoutStopUSec", "t"),
            ("OOMPolicy", "s"),
            ("CollectMode", "s"),
        ];
        assert_eq!(found, expected.map(|(name, sig)| (name, sig.to_owned())));
    }

    #[test]
    fn dollar_signs_in_arguments_are_escaped() {
        let expected: Variant<'_> = vec![("/bin/x", vec!["/bin/x", "a=$$b", "$$$$"], false)].into();
        assert_eq!(exec_start_property("/bin/x", &["a=$b", "$$"]), expected);
    }

    #[test]
    fn only_an_ended_unit_may_be_started_again() {
        for (active_state, state) in [
            ("activating", TransientUnitState::Running),
            ("active", TransientUnitState::Running),
            ("deactivating", TransientUnitState::Running),
            ("reloading", TransientUnitState::Running),
            ("inactive", TransientUnitState::Ended),
            ("failed", TransientUnitState::Ended),
        ] {
            assert_eq!(classify_transient_unit_state(active_state, 0), state, "{active_state}");
        }
    }

    #[test]
    fn a_unit_whose_start_is_queued_has_not_ended() {
        assert_eq!(classify_transient_unit_state("inactive", 412), TransientUnitState::Running);
    }
}
