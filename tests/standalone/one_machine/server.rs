//! An agent on the simulated machine. It decides, keeps its history and words its answers with the product's code.

use std::{collections::VecDeque, time::Duration};

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_api::agent::{LockHolderDoc, QuarantineDoc};
use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        event::{EffectOutcome, Event, RecheckHint},
        explain::{AgentExplanation, explain_agent_state},
        policy::{Mode, Policy},
        quarantine::QuarantineReceipt,
        resume::resume_from_stored_state,
        state::{Phase, State},
        step::{Step, step},
    },
    health::Evidence,
    packages::{named::NamedPackages, version::SoftwareVersions},
    quarantine::Quarantine,
    time::Now,
};
use lockkeeper_fleet::{
    cycle_recorder::CycleRecorder,
    describe::{NodeRecordInputs, build_node_record},
    documents::{DocumentId, DocumentRefs},
    esm::EsmFixes,
    incidents::find_incidents,
    messages::{
        digest::{DigestCycles, EmptyDigestPolicy, build_digest_notification},
        message::Notification,
        outbox::{Destination, NotificationOutbox, NotifyTransport},
    },
    outage::Availability,
    pending::PendingUpdates,
    problems::DEFAULT_UNCHECKED_AFTER,
    record::NodeTimings,
    timeline::CycleTimingHistory,
    update_log::{PublishedLog, UpdateLogEntry},
};
use lockkeeper_rebootctl::{Screen, brief::login_message, own_machine::OwnMachine};
use support::{
    builders::{self, NOON, SELECTION_RULES_ID, boot, is_preparation},
    records::own_machine,
};

use super::host::Host;

pub const HOUR: i64 = 3600;
pub const DAY: i64 = 24 * HOUR;
/// A Monday at noon.
const START: i64 = NOON - 2 * DAY;

pub struct Server {
    pub host: Host,
    pub policy: Policy,
    pub quarantine: Quarantine,
    /// Somebody has run `rebootctl lock`.
    pub is_locked: bool,
    /// The messages that it has sent, if anybody reads them.
    pub mails: Option<Vec<Notification>>,
    state: State,
    effects: VecDeque<(EffectId, Effect)>,
    seconds: i64,
    boots: u32,
    booted: i64,
    pending: PendingUpdates,
    recorder: CycleRecorder,
    /// Newest first.
    log: Vec<UpdateLogEntry>,
    timeline: CycleTimingHistory,
    outbox: NotificationOutbox,
}

impl Server {
    pub fn new() -> Self {
        let (host, quarantine, is_locked, mails, effects) = Default::default();
        let (pending, recorder, log, timeline, outbox) = Default::default();
        Self {
            policy: Policy { continues_after_rollback: true, ..builders::policy("web-1") },
            state: State::new(String::new(), boot(1), builders::now(START, 0)),
            seconds: 0,
            boots: 1,
            booted: 0,
            host,
            quarantine,
            is_locked,
            mails,
            effects,
            pending,
            recorder,
            log,
            timeline,
            outbox,
        }
    }

    pub fn now(&self) -> Now {
        builders::now(START + self.seconds, (self.seconds - self.booted).unsigned_abs() * 1000)
    }

    pub fn pass(&mut self, seconds: i64) {
        let end = self.seconds + seconds;
        while self.seconds < end {
            self.send(Event::Tick);
            self.run_effects();
            if self.mails.is_some() {
                self.send_mails();
            } else {
                self.explain();
            }
            let is_down = self.state.phase.job_holding_slot().is_some();
            let pace = if is_down { 30 } else { HOUR / 4 };
            self.seconds += pace - self.seconds % pace;
        }
    }

    pub fn send(&mut self, event: Event) {
        self.commit(step(&self.state, &self.policy, self.now(), event));
    }

    fn commit(&mut self, Step { state, effects, .. }: Step) {
        for (id, effect) in effects {
            self.effects.retain(|(_, old)| is_preparation(old) != is_preparation(&effect));
            self.effects.push_back((id, effect));
        }
        self.state = state;
        for entry in
            self.recorder.observe(&self.state, &self.pending, builders::wall(START + self.seconds))
        {
            for package in entry.packages.iter().filter(|_| entry.is_installed_update()) {
                let version = package.to.as_deref().unwrap();
                self.pending.mark_installed(&package.name, &package.arch, version, entry.began);
            }
            self.log.retain(|old| old.began != entry.began);
            self.log.insert(0, entry);
        }
        let old_code = lockkeeper_core::cycle::gate::packages_with_old_code(&self.state);
        self.pending.remove_complete(old_code.as_ref());
    }

    fn run_effects(&mut self) {
        while let Some((id, effect)) = self.effects.pop_front() {
            let waits = match effect {
                Effect::AcquireSlot { .. } => self.is_locked,
                Effect::Check => self.host.is_mirror_slow,
                _ => false,
            };
            if waits {
                return self.effects.push_back((id, effect));
            } else if let Effect::Reboot(_) = effect {
                self.reboot();
            } else {
                let outcome = self.execute(&effect);
                self.send(Event::Done { id, outcome });
            }
        }
        let is_queued = matches!(self.state.phase, Phase::Queued { .. });
        self.effects.retain(|_| is_queued);
    }

    pub fn reboot(&mut self) {
        self.seconds += 90;
        (self.boots, self.booted) = (self.boots + 1, self.seconds);
        self.host.reboot();
        self.effects.clear();
        let stored = self.state.clone();
        self.commit(resume_from_stored_state(stored, &boot(self.boots), &self.policy, self.now()));
    }

    fn execute(&mut self, effect: &Effect) -> EffectOutcome {
        match effect {
            Effect::Check => self.check(),
            Effect::Stage(_) => EffectOutcome::Staged,
            Effect::Probe | Effect::Preflight => EffectOutcome::Probed {
                inhibitors: self
                    .host
                    .inhibitor
                    .map_or(Evidence::No, |who| Evidence::Yes { reasons: vec![who.to_owned()] }),
                quorum: Evidence::No,
                blockers: self.host.blockers.clone(),
            },
            Effect::AcquireSlot { .. } => EffectOutcome::SlotGranted,
            Effect::LeaveQueue => EffectOutcome::LeftQueue { held: false },
            Effect::Drain => EffectOutcome::Drained,
            Effect::Record => EffectOutcome::Recorded,
            Effect::Apply(_) => {
                self.host.install(&self.state.staged.as_ref().unwrap().plan);
                EffectOutcome::Applied
            }
            Effect::RollBack(_) => {
                self.host.roll_back();
                EffectOutcome::RolledBack { notes: None }
            }
            Effect::ReadRebootEvidence => {
                EffectOutcome::RebootEvidenceRead(self.host.reboot_evidence())
            }
            Effect::Restore => {
                self.host.restart_stale_services();
                EffectOutcome::Restored(Vec::new())
            }
            Effect::Verify(_) => EffectOutcome::Verified(self.host.verify()),
            Effect::Confirm(_) => {
                self.send(Event::OldCode(Some(self.host.old_code())));
                EffectOutcome::Confirmed
            }
            Effect::Undrain => EffectOutcome::Undrained,
            Effect::Release => EffectOutcome::Released,
            Effect::Halt(_) => EffectOutcome::Halted,
            Effect::Quarantine { change, survey } => {
                self.quarantine = self.quarantine.with_change(change).unwrap();
                let (quarantine, is_obeyed) = (self.quarantine.clone(), *survey);
                EffectOutcome::Quarantined(QuarantineReceipt::Stored { quarantine, is_obeyed })
            }
            other => unreachable!("{other:?}"),
        }
    }

    fn check(&mut self) -> EffectOutcome {
        if let Some(error) = &self.host.mirror_error {
            return EffectOutcome::Failed(error.clone());
        }
        self.quarantine.entries.retain(|entry| !self.host.has_newer(&entry.versions[0].named));
        self.send(Event::QuarantineRead(self.quarantine.clone()));
        self.send(Event::OldCode(Some(self.host.old_code())));
        let named = self.state.install_request.iter().flat_map(|one| one.packages.clone());
        let named: Vec<String> = named.collect();
        if !named.is_empty() {
            let packages = named.iter().cloned().collect();
            self.send(Event::NamesMatched(NamedPackages { packages, ..NamedPackages::default() }));
        }
        let (plan, kept_back) = self.host.check(&self.quarantine, &named);
        self.pending.record_check(plan.as_ref(), &kept_back, self.now().wall);
        if let Some(plan) = &plan {
            self.pending.record_cves(plan, &self.host.cves());
        }
        let (reboot, choice) = (self.host.reboot_evidence(), SELECTION_RULES_ID.to_owned());
        EffectOutcome::Checked { plan, kept_back, reboot, choice, again: RecheckHint::default() }
    }

    /// Also notes since when the verdicts apply.
    fn explain(&mut self) -> AgentExplanation {
        let (state, policy, now) = (&self.state, &self.policy, self.now());
        let mut explanation = explain_agent_state(state, policy, now);
        explanation.also.extend(self.host.stale_units().verdicts());
        if let Some(note) = self.pending.incomplete_fix_verdict(state) {
            explanation.add_note(note);
        }
        self.timeline =
            self.timeline.updated_for_agent_state(state, policy, &explanation, now.wall);
        explanation
    }

    /// Returns what `rebootctl` would read from the agent.
    pub fn own_machine(&mut self) -> OwnMachine {
        let explanation = self.explain();
        let (state, policy, now) = (&self.state, &self.policy, self.now());
        let security = self.pending.security_wait(state);
        let inputs = NodeRecordInputs {
            state,
            policy,
            explanation: &explanation,
            timeline: &self.timeline,
            kept_back: &state.preparation.kept_back,
            groups: &["default".to_owned()],
            versions: &SoftwareVersions::default(),
            taken_back: &[],
            esm_fixes: &EsmFixes::default(),
            pace: NodeTimings { check: 3000, ..NodeTimings::default() },
            security: security.as_ref(),
            security_limit: Duration::from_secs(7 * DAY.unsigned_abs()),
            keep_rollback: Duration::ZERO,
            documents: &DocumentRefs { log: Some(DocumentId::of("")), ..DocumentRefs::default() },
            availability: &Availability::default(),
        };
        let mut own = OwnMachine {
            record: build_node_record(&inputs, now),
            quarantine: QuarantineDoc {
                entries: self.quarantine.entries.clone(),
                ..QuarantineDoc::default()
            },
            unchecked_after: Some(DEFAULT_UNCHECKED_AFTER),
            ..own_machine(state, policy, now)
        };
        let status = &mut own.status;
        (status.verdict, status.also) = (explanation.verdict, explanation.also);
        if policy.mode == Mode::Off { "off" } else { "reboot" }.clone_into(&mut status.strategy);
        status.staged = state.staged.as_ref().map(|staged| staged.plan.clone());
        status.locks[0].holders.extend(self.is_locked.then(|| LockHolderDoc {
            node: policy.node.clone(),
            name: policy.name.clone(),
            since: now.wall,
            reason: String::new(),
            phase: state.phase.name().to_owned(),
            release: None,
            overdue: false,
            manual: true,
        }));
        status.kept_back.clone_from(&state.preparation.kept_back);
        (status.last_check, status.reboot_since) = (state.preparation.last_ok, state.reboot_since);
        if let Evidence::Yes { reasons } = &state.reboot_needed {
            status.reboot_needed.clone_from(reasons);
        }
        own
    }

    fn send_mails(&mut self) {
        let (fleet, now) = (self.own_machine().as_fleet(), self.now().wall);
        let mail = Destination::only(NotifyTransport::Mail);
        let incidents = find_incidents(&fleet, now, Some(DEFAULT_UNCHECKED_AFTER));
        self.outbox.queue_incidents(&fleet, &incidents, std::slice::from_ref(&mail), now);
        while let Some(next) = { self.outbox.queued(&mail).next().cloned() } {
            self.mails.get_or_insert_default().push(next);
            self.outbox.mark_delivered(&mail, 0);
        }
    }

    pub fn digest(&mut self, since: Timestamp) -> Option<Notification> {
        let fleet = self.own_machine().as_fleet();
        let mut cycles = DigestCycles::new(&fleet, since, self.now().wall);
        let log = PublishedLog::new(self.log.clone(), Timestamp::UNIX_EPOCH);
        cycles.add_log(DocumentId::of(""), &serde_json::to_string(&log).unwrap());
        build_digest_notification(
            &fleet,
            &cycles,
            Some(DEFAULT_UNCHECKED_AFTER),
            EmptyDigestPolicy::Skip,
        )
    }

    pub fn login_line(&mut self) -> String {
        let (own, now) = (self.own_machine(), self.now().wall);
        let fleet = own.as_fleet();
        login_message(
            &find_incidents(&fleet, now, own.unchecked_after),
            Some(&own),
            now,
            &TimeZone::UTC,
        )
    }

    /// Returns what `rebootctl status`, `explain` or `log` prints on a terminal with 80 columns.
    pub fn show(&mut self, command: &str) -> String {
        let (own, mut screen) =
            (self.own_machine(), Screen::new(self.now().wall, TimeZone::UTC, 80));
        match command {
            "status" => screen.status(&own, self.log.first()),
            "explain" => screen.explain(&own),
            _ => screen.update_log(&(1..).zip(self.log.iter().rev().cloned()).collect::<Vec<_>>()),
        }
        screen.without_colour()
    }
}
