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

use lockkeeper_config::settings::{Resurrected, Workloads};
use lockkeeper_core::error::chain;
use lockkeeper_systemd::Systemd;
use rustix::process::geteuid;

use super::{
    order::{Answer, Order, Task},
    outlook, record, restore, verify,
};
use crate::{context::Context, error::WorkloadError};

/// The maximum size of a request to the per-user helper.
const LONGEST: u64 = 8 << 20;
/// The timeout for a call to the user's service manager or bus.
const ANSWER: Duration = Duration::from_secs(30);

/// A failure of the per-user helper process.
#[derive(Debug, thiserror::Error)]
pub enum AsUserError {
    /// The helper was started as root. It is not meant to be run manually.
    #[error("this internal subcommand handles a user's workloads and must not run as root")]
    Root,
    #[error("cannot read the request or write the response")]
    Io(#[from] io::Error),
    #[error("the request or the response is not a valid document")]
    Document(#[from] serde_json::Error),
    #[error(
        "the user's bus {address} cannot be reached (Debian: it comes with the package dbus-user-session)"
    )]
    Bus {
        address: String,
        source: zbus::Error,
    },
    #[error(transparent)]
    Work(#[from] WorkloadError),
}

/// The entry point of the per-user helper: handles the request on standard input as the current
/// user.
pub async fn main() -> Result<(), AsUserError> {
    let uid = geteuid();
    if uid.is_root() {
        return Err(AsUserError::Root);
    }
    let mut text = Vec::new();
    io::stdin().take(LONGEST).read_to_end(&mut text)?;
    let order: Order = serde_json::from_slice(&text)?;
    // logind creates the runtime directory, and only the user can access it.
    let runtime = PathBuf::from(format!("/run/user/{}", uid.as_raw()));
    let answer = work(&runtime, order).await;
    let answer = answer.unwrap_or_else(|error| Answer::Unable(chain(&error)));
    io::stdout().write_all(&serde_json::to_vec(&answer)?)?;
    Ok(())
}

async fn work(runtime: &Path, order: Order) -> Result<Answer, AsUserError> {
    let address = format!("unix:path={}/bus", runtime.display());
    let bus = zbus::connection::Builder::address(address.as_str());
    let bus = bus.method_timeout(ANSWER).build().await;
    let bus = bus.map_err(|source| AsUserError::Bus { address, source })?;
    let Order { task, ignore, stop_resurrected, start_anyway, managers } = order;
    let resurrected = if stop_resurrected { Resurrected::Stop } else { Resurrected::Report };
    let systemd = Systemd::of_user(bus, runtime.to_owned());
    // The helper keeps no state files and manages no other users.
    let context = Context::new(runtime, systemd, Vec::new(), Path::new("/"));
    let users = Vec::new();
    let context = context.with_workloads(Workloads { ignore, resurrected, users, start_anyway });
    let context = Context { managers: Some(managers), ..context };
    Ok(match task {
        Task::Record => Answer::Recorded(Box::new(record::observe(&context).await?)),
        Task::Renew { record, leaving } => {
            let before = if leaving { record::Before::Reboot } else { record::Before::Restore };
            Answer::Recorded(Box::new(record::renewed(&context, *record, before).await?))
        }
        Task::Restore { record, grace_secs } => {
            let grace = Duration::from_secs(grace_secs);
            Answer::Restored(restore::by(&context, &record, grace).await?)
        }
        Task::Foresee => Answer::Foreseen(Box::new(outlook::foresee(&context).await?)),
        Task::Verify { record } => Answer::Judged(verify::judge(&context, &record).await?),
    })
}
