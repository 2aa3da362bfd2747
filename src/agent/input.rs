//! What reaches the driver, and the time at which it does.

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

/// What reaches the driver.
#[derive(Debug)]
pub(super) enum Input {
    /// A fact.
    Event(Event),
    /// The store was looked at for somebody, who is told when the driver knows.
    Look(Result<Views, String>, oneshot::Sender<()>),
    /// What uses files that were replaced, for people to see.
    Stale(Report),
    /// What has come of pulling images.
    Images(pull::Report),
    /// What the release channel has for this node.
    Release(followed::Report),
    /// What a check has to say that changes nothing.
    Notes(Vec<Verdict>),
    /// The host names of the machines that use this node id, if there are several machines.
    Duplicates(Vec<String>),
    /// How far an effect has come; `None` when it has ended.
    Progress(Option<Progress>),
    /// A maintainer script seems to hang; `None` when that is over.
    StalledScript(Option<Verdict>),
    /// An admin's wish, as an event; the answer says whether it is taken.
    Ask(Event, oneshot::Sender<Result<(), String>>),
}

/// Both clocks, read.
pub(super) fn now() -> Now {
    let since_boot = clock::since_boot();
    let mono = Mono(u64::try_from(since_boot.as_millis()).unwrap_or(u64::MAX));
    Now { wall: clock::wall(), mono }
}
