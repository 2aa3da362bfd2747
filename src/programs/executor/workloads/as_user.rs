//! The per-user helper process that records, restores and verifies rootless workloads. It runs with
//! only that user's privileges, and talks to the user's service manager and container engines.
//!
//! The helper reads one request from standard input and writes one response to standard output. It
//! uses the same code as the executor uses for system workloads.

use std::{
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::settings::{ResurrectedPolicy, WorkloadSettings};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_systemd::Systemd;
use lockkeeper_workloads::baseline::observed::TestContainerOutcome;
use rustix::process::geteuid;

pub use super::user_protocol::USER_HELPER_SUBCOMMAND;
use super::{
    in_service, mounts, outlook, record, restore,
    user_protocol::{UserHelperRequest, UserHelperResponse, UserHelperTask, state_dir_of_user},
    verify,
};
use crate::{
    baseline::containers::run_network_test_container, container_images::rootless_helper,
    context::ExecutorContext, disturbances, error::WorkloadError, reboot::stale,
};

/// The maximum size of a request to the per-user helper.
const MAX_USER_HELPER_REQUEST_BYTES: u64 = 8 << 20;
/// The timeout for a call to the user's service manager or bus.
const USER_DBUS_CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A failure of the per-user helper process.
#[derive(Debug, thiserror::Error)]
pub enum UserHelperProcessError {
    /// The helper was started as root. It is not meant to be run manually.
    #[error("this internal subcommand handles a user's workloads and must not run as root")]
    Root,
    #[error("cannot read the request or write the response")]
    Io(#[from] io::Error),
    #[error("the request or the response is not a valid document")]
    Json(#[from] serde_json::Error),
    #[error(
        "the user's bus {address} cannot be reached (Debian: it comes with the package dbus-user-session)"
    )]
    Bus { address: String, source: zbus::Error },
    #[error(transparent)]
    Workload(#[from] WorkloadError),
}

/// The entry point of the per-user helper: handles the request on standard input as the current
/// user.
pub async fn main() -> Result<(), UserHelperProcessError> {
    let uid = geteuid();
    if uid.is_root() {
        return Err(UserHelperProcessError::Root);
    }
    let mut text = Vec::new();
    io::stdin().take(MAX_USER_HELPER_REQUEST_BYTES).read_to_end(&mut text)?;
    let request: UserHelperRequest = serde_json::from_slice(&text)?;
    // logind creates the runtime directory, and only the user can access it.
    let runtime = PathBuf::from(format!("/run/user/{}", uid.as_raw()));
    let response = handle_user_helper_request(&runtime, request).await;
    let response =
        response.unwrap_or_else(|error| UserHelperResponse::Unable(format_error_chain(&error)));
    io::stdout().write_all(&serde_json::to_vec(&response)?)?;
    Ok(())
}

async fn handle_user_helper_request(
    runtime: &Path,
    request: UserHelperRequest,
) -> Result<UserHelperResponse, UserHelperProcessError> {
    let address = format!("unix:path={}/bus", runtime.display());
    let bus = zbus::connection::Builder::address(address.as_str());
    let bus = bus.method_timeout(USER_DBUS_CALL_TIMEOUT).build().await;
    let bus = bus.map_err(|source| UserHelperProcessError::Bus { address, source })?;
    let UserHelperRequest { task, ignore, stop_resurrected, start_anyway, managers } = request;
    let resurrected =
        if stop_resurrected { ResurrectedPolicy::Stop } else { ResurrectedPolicy::Report };
    let systemd = Systemd::for_user(bus, runtime.to_owned());
    // The helper has state files only for images, and manages no other users.
    let state = Path::new("/var/lib").join(state_dir_of_user(geteuid().as_raw()));
    let context = ExecutorContext::new(&state, systemd, Vec::new(), Path::new("/"));
    let users = Vec::new();
    let context = context.with_workload_settings(WorkloadSettings {
        ignore,
        resurrected,
        users,
        start_anyway,
    });
    let context = ExecutorContext { managers: Some(managers), ..context };
    Ok(match task {
        UserHelperTask::Record => {
            UserHelperResponse::Recorded(Box::new(record::build_record_for_cycle(&context).await?))
        }
        UserHelperTask::Renew { record, leaving } => {
            let before = if leaving {
                record::StepAfterRecordRefresh::Reboot
            } else {
                record::StepAfterRecordRefresh::Restore
            };
            UserHelperResponse::Recorded(Box::new(
                record::build_refreshed_workload_record(&context, *record, before).await?,
            ))
        }
        UserHelperTask::Restore { record, grace_secs } => {
            let grace = Duration::from_secs(grace_secs);
            let started = restore::restore_recorded_workloads(&context, &record, grace).await?;
            mounts::settle_mounts(&context, &record).await;
            UserHelperResponse::Restored(started)
        }
        UserHelperTask::Images(request) => {
            UserHelperResponse::Images(Box::pin(rootless_helper::handle(context, *request)).await?)
        }
        UserHelperTask::TestEngine(engine) => {
            match run_network_test_container(&context, engine, None).await {
                TestContainerOutcome::NotStarted(why) => UserHelperResponse::Unable(why),
                _ => UserHelperResponse::Tested,
            }
        }
        UserHelperTask::FindKill { workload } => UserHelperResponse::Kill(
            disturbances::find_kill_of_container(&context, &workload).await,
        ),
        UserHelperTask::Restart { services, step } => UserHelperResponse::NotRestarted(
            stale::restart_own_services(&context, services, step).await?,
        ),
        UserHelperTask::Observe(memory) => UserHelperResponse::Observed(
            in_service::observe_own_workloads(&context, *memory).await?,
        ),
        UserHelperTask::Foresee => UserHelperResponse::Foreseen(Box::new(
            outlook::predict_own_workloads_after_reboot(&context).await?,
        )),
        UserHelperTask::Verify { record } => {
            UserHelperResponse::Judged(verify::verify_recorded_workloads(&context, &record).await?)
        }
    })
}
