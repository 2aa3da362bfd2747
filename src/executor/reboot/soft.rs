//! Chooses between a soft-reboot, kexec and a full reboot. Debian's `/run/reboot-required` flag
//! survives a soft-reboot, so the reasons that each soft-reboot resolved are stored in a state
//! file.

use lockkeeper_boot::{boot_files, boot_loader::Start};
use lockkeeper_config as config;
use lockkeeper_core::{
    cycle::verdict::Verdict,
    error::chain,
    reboot::{
        reason::Reason,
        reboot_kind::{self, Fast, Known, Way},
        stale::Report,
    },
    time::BootId,
    workloads::health::Evidence,
};
use lockkeeper_host::{boot, state_file};
use lockkeeper_images::{image_plan, storage as image_slots};
use lockkeeper_packages::apt::flag;
use serde::{Deserialize, Serialize};

use super::{evidence, kexec, stale};
use crate::{context::Context, error::WorkloadError};

const SCHEMA: u32 = 1;

/// The stored description of the last requested soft-reboot.
#[derive(Serialize, Deserialize)]
pub struct Note {
    schema: u32,
    /// The boot during which the soft-reboot was requested.
    boot: BootId,
    /// The reasons for the soft-reboot. Cleared once they are seen to be resolved.
    reasons: Vec<String>,
    /// The fingerprint of Debian's `reboot-required` flag before the soft-reboot.
    flag: Option<String>,
}

impl Note {
    /// Returns whether the soft-reboot has happened: userspace has restarted under the same kernel.
    fn has_come(&self, now: &BootId) -> bool {
        self.boot != *now && self.boot.same_kernel(now)
    }
}

/// Loads the last soft-reboot attempt, with the current boot id. Ignores an attempt from before the
/// last full reboot, which resolves all reboot reasons.
async fn noted(context: &Context) -> Result<Option<(Note, BootId)>, WorkloadError> {
    let now = context.systemd.this_boot().await?;
    let note: Option<Note> = state_file::read(&context.soft_reboot, SCHEMA)?;
    Ok(note.filter(|note| note.boot.same_kernel(&now)).map(|note| (note, now)))
}

/// Determines whether a reboot is needed, from the evidence of `packages` and of stale services. A
/// `reboot-required` flag that is unchanged since a soft-reboot handled it is ignored.
pub async fn evidence(
    context: &Context,
    packages: Evidence,
    stale: &Result<Report, WorkloadError>,
) -> Result<Evidence, WorkloadError> {
    kexec::settle(context);
    let packages = unanswered(context, packages).await?;
    let all = evidence::combine([packages, stale::evidence(stale)]);
    if all == Evidence::No
        && let Some((note, now)) = noted(context).await?
        && note.has_come(&now)
        && !note.reasons.is_empty()
    {
        state_file::write(&context.soft_reboot, &Note { reasons: Vec::new(), ..note })?;
    }
    Ok(all)
}

async fn unanswered(context: &Context, packages: Evidence) -> Result<Evidence, WorkloadError> {
    let Evidence::Yes { reasons } = packages else { return Ok(packages) };
    let answered = noted(context).await?.is_some_and(|(note, now)| {
        note.has_come(&now)
            && note.flag.is_some()
            && note.flag == flag::fingerprint(&context.layout)
    });
    let asked = |reason: &String| !(answered && matches!(Reason::read(reason), Reason::Package(_)));
    let reasons: Vec<String> = reasons.into_iter().filter(asked).collect();
    Ok(if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } })
}

/// The facts collected while choosing the reboot method, which are needed to perform the reboot.
pub struct Seen {
    /// All reasons for the reboot.
    reasons: Vec<String>,
    flag: Option<String>,
    /// The kernel to start, if kexec was chosen.
    pub next: Option<Start>,
}

/// The origin of a reboot request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    /// The automatic update cycle requested the reboot.
    Cycle,
    /// An administrator requested the reboot manually.
    Person,
}

/// Chooses the reboot method and returns it with the facts behind the choice. Returns `None` if
/// only full reboots are allowed.
pub async fn way(context: &Context, requester: Requester) -> Option<(Way, Seen)> {
    if allowed(context) == Fast::Never {
        return None;
    }
    // Read the flag first, so that a reason added during the scan is not later treated as resolved.
    let flag = flag::fingerprint(&context.layout);
    let stale = stale::report(context).await;
    let packages = evidence::reboot_evidence(&context.layout).await;
    let Decided { way, reasons, next } = decide(context, &packages, &stale, requester).await;
    Some((way, Seen { reasons, flag, next }))
}

/// Returns a verdict that tells administrators which method the pending reboot would use. Returns
/// `None` if no reboot is needed or only full reboots are allowed.
pub(crate) async fn outlook(
    context: &Context,
    packages: &Evidence,
    stale: &Result<Report, WorkloadError>,
) -> Option<Verdict> {
    if allowed(context) == Fast::Never {
        return None;
    }
    let packages = unanswered(context, packages.clone()).await.ok()?;
    let asked = evidence::combine([packages.clone(), stale::evidence(stale)]);
    if !matches!(asked, Evidence::Yes { .. }) {
        return None;
    }
    Some(decide(context, &packages, stale, Requester::Cycle).await.way.verdict())
}

/// Returns the `reboot.fast` setting. An unreadable configuration allows only full reboots.
fn allowed(context: &Context) -> Fast {
    config::load(&context.config).map_or(Fast::Never, |loaded| loaded.settings.reboot.fast)
}

/// The chosen reboot method, the reasons for the reboot, and the kernel to start if the method is
/// kexec.
struct Decided {
    way: Way,
    reasons: Vec<String>,
    next: Option<Start>,
}

async fn decide(
    context: &Context,
    packages: &Evidence,
    stale: &Result<Report, WorkloadError>,
    requester: Requester,
) -> Decided {
    let decided = async {
        let packages = unanswered(context, packages.clone()).await?;
        let tried = noted(context).await?.map_or_else(Vec::new, |(note, _)| note.reasons);
        let services = stale::evidence(stale);
        let by_hand = requester == Requester::Person;
        let known = Known { packages: &packages, services: &services, tried: &tried, by_hand };
        let (mut way, mut next) = (reboot_kind::way(&known, obstacle(context).await), None);
        if allowed(context) == Fast::Kexec && way != Way::Soft {
            let found = kexec::next(context);
            let kernel = found.as_ref().map(|next| next.kernel.display().to_string());
            way = reboot_kind::by_kexec(way, &known, kernel.map_err(ToString::to_string));
            next = found.ok().filter(|_| matches!(way, Way::Kexec { .. }));
        }
        Ok::<_, WorkloadError>(Decided { way, reasons: reboot_kind::reasons(&known), next })
    };
    decided.await.unwrap_or_else(|error: WorkloadError| Decided {
        way: Way::Full { why: chain(&error) },
        reasons: Vec::new(),
        next: None,
    })
}

/// Returns why the state of this machine rules out a soft-reboot, if it does.
async fn obstacle(context: &Context) -> Option<String> {
    match image_slots::is_on_trial(context.layout.root()) {
        Ok(false) => {}
        Ok(true) => return Some("an image slot is on trial".to_owned()),
        Err(error) => return Some(format!("cannot inspect /run/lockkeeper-slots: {error}")),
    }
    if image_plan::evidence(&context.layout) != Evidence::No {
        return Some("the next boot starts another system image".to_owned());
    }
    match context.systemd.soft_reboots().await {
        Ok(Some(_)) => {}
        Ok(None) => return Some("the running systemd does not count soft-reboots".to_owned()),
        Err(error) => return Some(chain(&error)),
    }
    match context.layout.at("run/nextroot").try_exists() {
        Ok(false) => {}
        Ok(true) => return Some("/run/nextroot exists and would become the root file system".to_owned()),
        Err(error) => return Some(format!("cannot inspect /run/nextroot: {error}")),
    }
    let since = boot::kernel_started();
    match since.and_then(|since| boot_files::changed_since(&context.layout.at("boot"), since)) {
        Ok(None) => None,
        Ok(Some(file)) => Some(format!("{file} was changed since the kernel was started")),
        Err(error) => Some(format!("cannot inspect /boot: {error}")),
    }
}

/// Durably stores a soft-reboot attempt with its reasons, and returns the previously stored
/// attempt.
pub async fn note(context: &Context, seen: Seen) -> Result<Option<Note>, WorkloadError> {
    let before = state_file::read(&context.soft_reboot, SCHEMA)?;
    let boot = context.systemd.this_boot().await?;
    let note = Note { schema: SCHEMA, boot, reasons: seen.reasons, flag: seen.flag };
    state_file::write(&context.soft_reboot, &note)?;
    Ok(before)
}

/// Restores the previous soft-reboot state after logind refused a request, so that reasons resolved
/// earlier stay resolved.
pub(crate) fn take_back(context: &Context, before: Option<&Note>) -> Result<(), WorkloadError> {
    match before {
        Some(note) => state_file::write(&context.soft_reboot, note)?,
        None => state_file::remove(&context.soft_reboot)?,
    }
    Ok(())
}
