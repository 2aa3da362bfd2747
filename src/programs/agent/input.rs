//! The messages that background tasks and D-Bus calls send to the driver, and the clock that
//! timestamps them.

use std::collections::BTreeSet;

use lockkeeper_api::executor::InstalledReview;
use lockkeeper_core::{
    cycle::{
        event::Event,
        progress::UpdateTaskProgress,
        service::ServiceReport,
        verdict::{Verdict, VerdictCode},
    },
    lock::semaphore::GroupViews,
    packages::plan::PlanId,
    reboot::stale::StaleUnitsReport,
    time::Now,
};
use lockkeeper_host::clock;
use lockkeeper_workloads::container_images::pull;
use tokio::sync::oneshot;

use super::{history::PackageNews, notes::CheckNotes};

/// A message to the driver's main loop.
#[derive(Debug)]
pub(super) enum DriverInput {
    /// An event for the state machine.
    Event(Event),
    /// The lock store's content, read for a D-Bus caller. The driver replies once it has processed
    /// it.
    StorePolled(Result<GroupViews, String>, oneshot::Sender<()>),
    /// The processes that still use replaced files. For display only.
    StaleProcesses(StaleUnitsReport),
    /// The result of pulling container images.
    ImagesPulled(Box<pull::ImagePullReport>),
    /// Informational verdicts from an update check, which affect no decision.
    CheckNotes(Box<CheckNotes>),
    /// The warning about a staged plan, if there is one.
    StageWarning(Option<(PlanId, Verdict)>),
    /// How the installed updates have turned out.
    Reviewed(Box<InstalledReview>),
    /// Whether the machine is in service, and the roll calls that this answers.
    Service(Box<Result<ServiceReport, String>>, Option<BTreeSet<String>>),
    /// Installed or available packages, for the update log and the fleet.
    Packages(Box<PackageNews>),
    /// The verdict that a background task has with this code, or `None` when it has ended.
    Warning(VerdictCode, Option<Verdict>),
    /// The copy of the fleet's settings was replaced, or why it could not be.
    SharedSettings(Option<String>),
    /// The progress of the running effect, or `None` when the effect has ended.
    Progress(Option<UpdateTaskProgress>),
    /// The reason why the running effect waits, such as a script that seems to hang; `None` clears it.
    EffectNote(Option<Verdict>),
    /// An administrator's request. The reply says whether it was accepted.
    AdminRequest(Event, oneshot::Sender<Result<(), String>>),
}

/// Reads the wall clock and the monotonic clock.
pub(super) fn read_clocks() -> Now {
    let mono = clock::monotonic_now();
    Now { wall: clock::wall_clock_now(), mono }
}
