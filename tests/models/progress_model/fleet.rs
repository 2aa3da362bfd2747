//! Three agents, their lock store and their archive.

use std::collections::VecDeque;

use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        event::{EffectOutcome, Event, RecheckHint},
        gate,
        invariants::check_step_invariants,
        policy::Policy,
        quarantine::QuarantineReceipt,
        resume::resume_from_stored_state,
        rollback::RollbackRequest,
        state::{Job, Phase, State},
        step::{Step, step},
    },
    health::Evidence,
    packages::plan::{PackageChange, Plan},
    quarantine::{Quarantine, QuarantineChange, status::RetryStep},
    time::Now,
};
use support::{
    builders::{self, NIGHT, SELECTION_RULES_ID, boot, is_preparation},
    rng::SeededRng,
};

use super::host::{Host, Package, Quality};

const HOUR: u64 = 3600;

struct Agent {
    state: State,
    policy: Policy,
    effects: VecDeque<(EffectId, Effect)>,
}

pub struct Fleet {
    pub archive: Vec<Package>,
    pub hosts: [Host; 3],
    agents: [Agent; 3],
    quarantine: Quarantine,
    holder: Option<usize>,
    halted_by: Option<usize>,
    /// Since a quarter of an hour before the first window.
    seconds: u64,
    seed: u64,
    dice: SeededRng,
}

fn time(seconds: u64) -> Now {
    builders::now(NIGHT + i64::try_from(seconds).unwrap() - 4500, seconds * 1000)
}

impl Fleet {
    pub fn new(archive: Vec<Package>, seed: u64) -> Self {
        let agent = |name| Agent {
            state: State::new(String::new(), boot(1), time(0)),
            policy: Policy { continues_after_rollback: true, ..builders::policy(name) },
            effects: VecDeque::new(),
        };
        Self {
            archive,
            hosts: Default::default(),
            agents: ["web-0", "web-1", "web-2"].map(agent),
            quarantine: Quarantine::default(),
            holder: None,
            halted_by: None,
            seconds: 0,
            seed,
            dice: SeededRng::new(seed).split(),
        }
    }

    pub fn failures(&self) -> [u32; 3] {
        self.hosts.each_ref().map(|host| host.failures)
    }

    pub fn assert_all_have_the_good_versions(&self) {
        for (host, Agent { state, .. }) in self.hosts.iter().zip(&self.agents) {
            for package in &self.archive {
                let has_it = host
                    .installed
                    .get(&package.name)
                    .is_some_and(|installed| installed.version == package.version);
                assert_eq!(
                    has_it,
                    package.quality == Quality::Good,
                    "seed {}: {package:?}\n{state:#?}",
                    self.seed
                );
            }
        }
        assert_eq!((self.holder, self.halted_by), (None, None), "seed {}", self.seed);
    }

    /// Runs a window and the hour after it, and skips the rest of the day.
    pub fn run_night(&mut self) {
        let start = self.seconds;
        while self.seconds < start + 5 * HOUR {
            for n in 0..3 {
                self.send(n, Event::Tick);
                self.run_effects(n);
            }
            // Only a machine that is settling needs small steps.
            let is_busy = self.holder.is_some() && self.halted_by.is_none();
            self.seconds += if is_busy { 120 } else { HOUR / 4 };
        }
        self.seconds = start + 24 * HOUR;
        let reached = self.hosts.each_ref().map(|host| host.has_had_a_bad_version);
        assert_eq!(reached[1..], [false; 2], "seed {}: a bad version has spread", self.seed);
    }

    /// Does what the status asks for: restarts the service, and rolls the update back if that fails.
    pub fn restart_if_asked(&mut self) {
        let (state, now) = (&self.agents[0].state, time(self.seconds).wall);
        let outlooks = state.quarantine_status().retries;
        if !outlooks.values().any(|outlook| matches!(outlook.step, RetryStep::Restart { .. })) {
            return;
        }
        self.hosts[0].restart(now);
        if self.hosts[0].is_down() {
            let plan = state.last.as_ref().unwrap().plan.clone().unwrap();
            let until = now + jiff::SignedDuration::from_hours(24);
            self.send(
                0,
                Event::RollBack(RollbackRequest {
                    at: now,
                    until,
                    ..builders::rollback_request(plan, true)
                }),
            );
        }
    }

    fn send(&mut self, n: usize, event: Event) {
        let (Agent { state, policy, .. }, now) = (&self.agents[n], time(self.seconds));
        let is_done = matches!(event, Event::Done { .. });
        let next = step(state, policy, now, event);
        if next.state.phase != state.phase {
            assert_eq!(
                check_step_invariants(state, &next, policy, now, is_done),
                Ok(()),
                "seed {}",
                self.seed
            );
        }
        self.commit(n, next);
    }

    fn commit(&mut self, n: usize, Step { state, effects, .. }: Step) {
        let agent = &mut self.agents[n];
        let is_undoing = |state: &State| matches!(state.phase, Phase::Undoing { .. });
        self.hosts[n].failures += u32::from(is_undoing(&state) && !is_undoing(&agent.state));
        for (id, effect) in effects {
            agent.effects.retain(|(_, old)| is_preparation(old) != is_preparation(&effect));
            agent.effects.push_back((id, effect));
        }
        agent.state = state;
    }

    fn run_effects(&mut self, n: usize) {
        let mut waiting = VecDeque::new();
        for round in 0.. {
            assert!(round < 1000, "seed {}: web-{n} does not come to rest", self.seed);
            let Some((id, effect)) = self.agents[n].effects.pop_front() else { break };
            match self.execute(n, &effect) {
                None => waiting.push_back((id, effect)),
                // The first machine has to be the first in the queue.
                Some(_) if self.seconds > HOUR / 4 && self.dice.percent(2) => {
                    let Agent { state, policy, .. } = &self.agents[n];
                    let stored =
                        serde_json::from_str(&serde_json::to_string(state).unwrap()).unwrap();
                    let resumed =
                        resume_from_stored_state(stored, &boot(1), policy, time(self.seconds));
                    self.agents[n].effects.clear();
                    self.commit(n, resumed);
                }
                Some(outcome) => {
                    self.send(n, Event::Done { id, outcome });
                    if effect == Effect::Check {
                        self.lift_proven_versions(n);
                    }
                }
            }
        }
        let state = &self.agents[n].state;
        waiting.retain(|_| matches!(state.phase, Phase::Queued { .. }));
        self.agents[n].effects = waiting;
    }

    fn lift_proven_versions(&mut self, n: usize) {
        let Agent { state, policy, .. } = &self.agents[n];
        let now = time(self.seconds).wall;
        let lifts: Vec<_> = state
            .quarantine
            .retries
            .iter()
            .filter_map(|retry| retry.lift(&policy.name, now))
            .collect();
        for lift in lifts {
            self.quarantine =
                self.quarantine.with_change(&QuarantineChange::Lift(lift.clone())).unwrap();
            self.send(n, Event::QuarantineLifted(lift));
        }
    }

    fn execute(&mut self, n: usize, effect: &Effect) -> Option<EffectOutcome> {
        if matches!(effect, Effect::Check | Effect::Preflight) {
            self.send(n, Event::QuarantineRead(self.quarantine.clone()));
        }
        let (Agent { state, policy, .. }, host) = (&self.agents[n], &mut self.hosts[n]);
        Some(match effect {
            Effect::Check => self.check(n),
            Effect::Stage(_) => EffectOutcome::Staged,
            Effect::Probe | Effect::Preflight => EffectOutcome::Probed {
                inhibitors: Evidence::No,
                quorum: Evidence::No,
                blockers: Vec::new(),
            },
            Effect::AcquireSlot { .. }
                if self.holder != Some(n) && self.holder.or(self.halted_by).is_some() =>
            {
                return None;
            }
            Effect::AcquireSlot { .. } => {
                self.holder = Some(n);
                EffectOutcome::SlotGranted
            }
            Effect::LeaveQueue => EffectOutcome::LeftQueue { held: self.holder == Some(n) },
            Effect::Drain => EffectOutcome::Drained,
            Effect::Record => {
                if !state.phase.job().is_some_and(Job::is_rollback) {
                    host.record();
                }
                EffectOutcome::Recorded
            }
            Effect::Apply(_) => {
                let planned = &state.staged.as_ref().unwrap().plan.packages;
                let update = self
                    .archive
                    .iter()
                    .filter(|package| planned.iter().any(|wanted| wanted.name == package.name));
                host.install(update.cloned().collect(), time(self.seconds).wall)
            }
            Effect::RollBack(_) => {
                host.roll_back(time(self.seconds).wall);
                EffectOutcome::RolledBack { notes: None }
            }
            Effect::ReadRebootEvidence => EffectOutcome::RebootEvidenceRead(Evidence::No),
            Effect::Repair => {
                host.configure();
                self.send(n, Event::Packages(self.hosts[n].scan()));
                EffectOutcome::RebootEvidenceRead(Evidence::No)
            }
            Effect::Restore => EffectOutcome::Restored(Vec::new()),
            Effect::Verify(_) => EffectOutcome::Verified(
                host.verify(state.phase.job().is_some_and(|job| job.first_failure().is_some())),
            ),
            Effect::Confirm(_) => EffectOutcome::Confirmed,
            Effect::Undrain => EffectOutcome::Undrained,
            Effect::Release => {
                self.halted_by.take_if(|by| *by == n && gate::ends_own_halt(state, policy));
                self.holder.take_if(|holder| *holder == n);
                EffectOutcome::Released
            }
            Effect::Halt(_) => {
                self.halted_by = Some(n);
                EffectOutcome::Halted
            }
            Effect::Quarantine { change, survey } => {
                self.quarantine = self.quarantine.with_change(change).unwrap();
                EffectOutcome::Quarantined(QuarantineReceipt::Stored {
                    quarantine: self.quarantine.clone(),
                    is_obeyed: *survey,
                })
            }
            Effect::Reboot(_) | Effect::ApplyAtBoot { .. } | Effect::FinishApplyAtBoot(_) => {
                unreachable!("no package needs a reboot")
            }
        })
    }

    /// Like the real check, this plans with the quarantine as it was before its events.
    fn check(&mut self, n: usize) -> EffectOutcome {
        let quarantine = self.agents[n].state.quarantine.effective();
        self.send(n, Event::RetryFacts(Box::new(self.hosts[n].facts())));
        self.send(n, Event::Packages(self.hosts[n].scan()));
        let is_offered = |package: &&Package| {
            self.hosts[n]
                .installed
                .get(&package.name)
                .is_none_or(|old| old.version < package.version)
                && quarantine.keep_back_reason(&package.named()).is_none()
        };
        let change = |package: &Package| PackageChange {
            name: package.name.clone(),
            to: package.version.to_string(),
            origin: if package.is_security { "Debian-Security" } else { "Debian" }.to_owned(),
            ..builders::plan(0).packages.remove(0)
        };
        EffectOutcome::Checked {
            plan: Plan::new(self.archive.iter().filter(is_offered).map(change).collect()),
            kept_back: Vec::new(),
            reboot: Evidence::No,
            choice: SELECTION_RULES_ID.to_owned(),
            again: RecheckHint::default(),
        }
    }
}
