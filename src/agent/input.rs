//! The messages that background tasks and D-Bus calls send to the driver, and the clock that
//! timestamps them.

use lockkeeper_core::{
    channel::followed,
    container_images::pull,
    cycle::{event::Event, progress::Progress, verdict::Verdict},
    lock::semaphore::Views,
    reboot::stale::Report,
    time::{Mono, Now},
};
use lockkeeper_host::clock;
use tokio::sync::oneshot;

/// A message to the driver's main loop.
#[derive(Debug)]
pub(super) enum Input {
    /// An event for the state machine.
    Event(Event),
    /// The lock store's content, read for a D-Bus caller. The driver replies once it has processed
    /// it.
    Look(Result<Views, String>, oneshot::Sender<()>),
    /// The processes that still use replaced files. For display only.
    Stale(Report),
    /// The result of pulling container images.
    Images(pull::Report),
    /// The release that the channel offers to this node, or why it offers none.
    Release(followed::Report),
    /// Informational verdicts from an update check, which affect no decision.
    Notes(Vec<Verdict>),
    /// The host names of all machines that use this node id, if there is more than one.
    Duplicates(Vec<String>),
    /// The progress of the running effect, or `None` when the effect has ended.
    Progress(Option<Progress>),
    /// A warning that a maintainer script seems to hang, or `None` to clear the warning.
    StalledScript(Option<Verdict>),
    /// An administrator's request. The reply says whether it was accepted.
    Ask(Event, oneshot::Sender<Result<(), String>>),
}

/// Reads the wall clock and the monotonic clock.
pub(super) fn now() -> Now {
    let since_boot = clock::since_boot();
    let mono = Mono(u64::try_from(since_boot.as_millis()).unwrap_or(u64::MAX));
    Now { wall: clock::wall(), mono }
}
