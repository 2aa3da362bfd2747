//! Runs [`network`] in a transient unit that has the machine's network, and no privileges.

use std::{io, os::fd::OwnedFd};

use lockkeeper_core::error::format_error_chain;
use lockkeeper_inspect::network;
use lockkeeper_systemd::oneshot::{OneshotSpec, run_oneshot_unit};
use lockkeeper_workloads::baseline::observed::{NetworkProbeTargets, NetworkState};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    net::unix::pipe,
    sync::Mutex,
};

use crate::context::ExecutorContext;

/// Drop-ins for the name's prefixes set the user and the sandbox. No probe's name contains a colon.
const INSPECTION_UNIT: &str = "lockkeeper-ask-inspect-network:baseline.service";
const MAX_INSPECTION_OUTPUT_BYTES: u64 = 8 << 20;

/// Held until the unit has been removed, because its name is fixed.
static INSPECTION_UNIT_LOCK: Mutex<()> = Mutex::const_new(());

/// Returns the state of the network and the results of `probes`.
pub(super) async fn measure_network(
    context: &ExecutorContext,
    probes: &NetworkProbeTargets,
) -> Result<NetworkState, String> {
    let result = run_inspection_unit(context, probes).await;
    let result = result.unwrap_or_else(|error| Err(format_error_chain(&error)));
    result.map_err(|why| format!("the network cannot be inspected ({why})"))
}

/// Returns as soon as the response has arrived. Waiting for the unit's end would take as long
/// again, so a task does that.
async fn run_inspection_unit(
    context: &ExecutorContext,
    probes: &NetworkProbeTargets,
) -> io::Result<Result<NetworkState, String>> {
    let (program, request) = (context.executor_binary_path()?, serde_json::to_vec(probes)?);
    let (reader, writer) = io::pipe()?;
    let reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;
    let (bus, guard) = (context.systemd.bus().clone(), INSPECTION_UNIT_LOCK.lock().await);
    let unit = tokio::spawn(async move {
        let _guard = guard;
        let spec = OneshotSpec {
            name: INSPECTION_UNIT,
            description: "lockkeeper: inspection of the network",
            argv: &[&program.to_string_lossy(), network::INSPECT_NETWORK_SUBCOMMAND],
            environment: &[],
            limit: network::NETWORK_INSPECTION_TIMEOUT,
            user: None,
        };
        run_oneshot_unit(&bus, &spec, &request, writer).await
    });
    let read_response = async {
        let mut lines = BufReader::new(reader.take(MAX_INSPECTION_OUTPUT_BYTES)).lines();
        // Standard error comes through the same pipe, and libraries may print warnings.
        while let Some(line) = lines.next_line().await.ok()? {
            if let Ok(response) = serde_json::from_str(&line) {
                return Some(response);
            }
        }
        None
    };
    let output_limit = network::NETWORK_INSPECTION_TIMEOUT;
    if let Ok(Some(response)) = tokio::time::timeout(output_limit, read_response).await {
        return Ok(response);
    }
    Ok(Err(match unit.await? {
        Ok(exit) => format!("{INSPECTION_UNIT} ended without a response: {}", exit.result),
        Err(error) => format_error_chain(&error),
    }))
}
