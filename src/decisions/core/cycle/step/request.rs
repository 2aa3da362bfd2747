//! Follows an administrator's request to its outcome, and carries out requests to install after a
//! check, which may come from the fleet's orders.

use jiff::Timestamp;

use super::{
    LATE_FAILURE_FIRST, NAMED_PACKAGES_FIRST, ONLY_REBOOT_LEFT, StateMachine,
    lapse::describe_new_freeze,
};
use crate::{
    cycle::{
        deferral,
        event::Event,
        gate,
        request::{InstallRequest, NOT_FIXED, RequestOutcome, TrackedRequest},
        state::{CycleOutcome, Job, Phase, PreparationTask},
    },
    health::Evidence,
    lock::order::{FleetOrder, MachineAction, is_valid_package_list},
    packages::named::NamedPackages,
    reason::Reason,
    text,
};

/// More than a machine has groups.
const REMEMBERED_ORDERS: usize = 32;

impl StateMachine<'_> {
    /// Starts to track a request that has just been accepted.
    pub(super) fn track_new_request(&mut self) {
        self.override_current_freezes();
        let order = self.state.current_order().map(|order| order.id);
        let earlier = gate::request_status(&self.state, self.policy);
        if let Some(mut earlier) = earlier.filter(|it| it.order.is_some() && order.is_none()) {
            if RequestOutcome::is_pending(earlier.outcome) {
                earlier.outcome = Some(RequestOutcome::Cancelled);
                earlier.reason = "a request on the machine has replaced the order".into();
            }
            self.state.earlier_order = Some(Box::new(earlier));
        }
        self.state.tracked_request = Some(TrackedRequest { order, ..TrackedRequest::default() });
        self.state.hold_off = None;
        self.state.aborted_cycles = 0;
    }

    pub(super) fn request_installation(&mut self, request: InstallRequest) {
        if let Some(why) = self.installation_refusal(&request) {
            return self.ignore_event(why);
        }
        let is_for_all = request.packages.is_empty();
        self.state.install_request = Some(request);
        self.state.apply_order = None;
        self.retry_postponed_changes();
        self.track_new_request();
        if !is_for_all {
            self.check_again();
        } else if gate::pending_job(&self.state, self.policy)
            .is_some_and(|job| job.system_plan().is_some())
        {
            self.state.install_request = None;
            self.state.immediate_apply_since = Some(self.now.wall);
        } else {
            self.state.preparation.requested = true;
        }
    }

    fn installation_refusal(&self, request: &InstallRequest) -> Option<&'static str> {
        let is_for_all = request.packages.is_empty() && request.order.is_none();
        let if_off = "strategy is \"off\", so lockkeeper never installs anything on this machine";
        if let Some(why) = self.policy.mode.refusal(if_off) {
            Some(why)
        } else if gate::pending_rollback(&self.state).is_some() {
            Some("a rollback is requested: `rebootctl cancel` cancels it")
        } else if matches!(self.state.phase, Phase::Failed { .. }) {
            Some("the last cycle has failed: see `rebootctl explain`")
        } else if is_for_all {
            self.state.named_packages().first().map(|_| NAMED_PACKAGES_FIRST)
        } else if !is_valid_package_list(&request.packages) {
            Some("name 1 to 50 packages, without versions or patterns")
        } else if self.state.phase.job_holding_slot().is_some() {
            Some("a cycle is in progress: see `rebootctl explain`")
        } else if gate::has_pending_request(&self.state)
            && self.state.install_request.as_ref() != Some(request)
        {
            Some(
                "another request is pending: `rebootctl wait` waits for it, `rebootctl cancel` cancels it",
            )
        } else {
            None
        }
    }

    /// Keeps a request from outliving a failure, after which it would install whatever a later check
    /// stages, at any time.
    pub(super) fn disarm_install_request(&mut self) {
        if self.state.install_request.is_some() {
            self.state.immediate_apply_since = None;
            self.state.install_request.take_if(|request| request.packages.is_empty());
        }
    }

    /// Replaces the staged plan and a running check, which were made for other packages.
    pub(super) fn check_again(&mut self) {
        self.state.immediate_apply_since = None;
        self.state.staged = None;
        self.state.preparation.task = PreparationTask::Idle;
        self.state.preparation.requested = true;
    }

    pub(super) fn drop_install_request(&mut self) {
        if self.state.install_request.take().is_some_and(|request| !request.packages.is_empty()) {
            self.check_again();
        }
    }

    /// Ends the request to install, if there is one, without a cycle.
    pub(super) fn end_install_request(
        &mut self,
        outcome: RequestOutcome,
        reason: impl Into<Reason>,
    ) {
        if self.state.install_request.is_some() && self.state.phase.job_holding_slot().is_none() {
            self.note_request_outcome(outcome, reason);
            self.drop_install_request();
        }
    }

    /// Goes on with a request to install, now that the check and the staging have succeeded.
    pub(super) fn continue_install_request(&mut self) {
        let is_in_cycle = self.state.phase.job_holding_slot().is_some();
        let Some(request) = self.state.install_request.as_ref().filter(|_| !is_in_cycle) else {
            return;
        };
        let (is_for_all, preparation) = (request.packages.is_empty(), &self.state.preparation);
        if let Some(denied) =
            preparation.offered.as_ref().and_then(|plan| self.state.denied.get(plan))
        {
            let why = denied.reason.after("this update has failed here before: ");
            return self.end_install_request(RequestOutcome::Refused, &why);
        }
        if gate::is_staged_plan_held(&self.state) {
            return self.end_install_request(RequestOutcome::Refused, LATE_FAILURE_FIRST);
        }
        let waits_for_reboot = deferral::deferred_plan(&self.state, self.policy).is_some();
        if (self.state.staged.is_some() && !waits_for_reboot)
            || (is_for_all && gate::has_work_to_apply(&self.state, self.policy))
        {
            self.state.immediate_apply_since = Some(self.now.wall);
            self.state.install_request.take_if(|_| is_for_all);
            return;
        }
        if preparation.requested {
            // This check began before the request, and may have missed what that is for.
            return;
        }
        let kept_back = || preparation.kept_back.iter().filter(|_| is_for_all);

        let doubt = if waits_for_reboot {
            ONLY_REBOOT_LEFT.to_owned()
        } else if let Some((_, why)) = self.find_stuck_update().filter(|_| is_for_all) {
            why
        } else if let Some(change) =
            self.state.changes.available.ready.first().filter(|_| is_for_all)
        {
            let denied = self.state.denied.get(&change.id);
            denied.map_or(LATE_FAILURE_FIRST.to_owned(), |denied| {
                format!("{} has failed here before: {}", change.job_reason(), denied.reason)
            })
        } else if preparation.recheck_hint.fetch_failed || preparation.recheck_hint.source_broken {
            "nothing was found, but a package source or the channel has a problem: run `rebootctl explain`".to_owned()
        } else if let Some(unknown) = self.state.changes.pull_error_verdict().filter(|_| is_for_all)
        {
            unknown.text.into()
        } else if deferral::pending_reboot_reasons(&self.state).is_some() {
            "nothing is left to install, but a fix may need the pending reboot: run `rebootctl reboot --now`".to_owned()
        } else if let Some(why) = self.incomplete_fix() {
            why
        } else if let Some(names) = self.mistyped_names() {
            return self.end_install_request(RequestOutcome::NotInstalled, &names);
        } else if preparation.recheck_hint.lacks_security_source {
            "nothing was found, but this machine has no source of security fixes: run `rebootctl explain`".to_owned()
        } else {
            let names = text::abbreviated_list(kept_back().map(|kept| kept.name.as_str()), 5);
            let note =
                if names.is_empty() { names } else { format!("the rules keep back {names}") };
            return self.end_install_request(RequestOutcome::NothingToDo, &note);
        };
        self.end_install_request(RequestOutcome::Refused, &doubt);
    }

    /// Describes an update that is kept back although it is wanted. With `true`, it is a security update.
    fn find_stuck_update(&self) -> Option<(bool, String)> {
        let all = self.state.preparation.kept_back.iter();
        let stuck = all.filter(|kept| kept.security || kept.why.code.is_trouble());
        let kept = stuck.min_by_key(|kept| !kept.security)?;
        Some((
            kept.security,
            format!("{} {} is kept back: {}", kept.name, kept.version, kept.why.text),
        ))
    }

    pub(super) fn note_named_packages(&mut self, named: NamedPackages) {
        let is_named = !self.state.named_packages().is_empty();
        if let Some(tracked) =
            self.state.tracked_request.as_mut().filter(|open| is_named && !open.has_ended)
        {
            tracked.named = Some(named);
        }
    }

    /// Says why the named packages are not fixed although their newest versions are installed.
    fn incomplete_fix(&self) -> Option<String> {
        let named = self.state.tracked_request.as_ref()?.named.as_ref()?;
        let Some(old_code) = gate::packages_with_old_code(&self.state) else {
            return Some(
                "it is unknown whether old code still runs: see `rebootctl stale`".to_owned(),
            );
        };
        let (package, why) =
            old_code.iter().find(|(package, _)| named.packages.contains(*package))?;
        Some(format!("{NOT_FIXED}: {package} is installed, but {why}"))
    }

    /// Lists the names that match nothing. Those of an order may be meant for other machines.
    pub(super) fn mistyped_names(&self) -> Option<String> {
        let tracked =
            self.state.tracked_request.as_ref().filter(|tracked| tracked.order.is_none())?;
        let names = &tracked.named.as_ref()?.unmatched;
        (!names.is_empty()).then(|| text::abbreviated_list(names.iter().map(String::as_str), 10))
    }

    /// Takes the oldest new order, which may replace the current one.
    pub(super) fn follow_fleet_orders(&mut self) {
        if self.state.phase.job_holding_slot().is_some() {
            return;
        }
        self.end_lapsed_requests();
        let views = self.state.store.view.iter().flat_map(|views| views.values());
        let is_new = |order: &&FleetOrder| {
            order.machine.is_none()
                && order.expires > self.now.wall
                && !self.state.seen_orders.contains(&order.id)
        };
        let orders = views.filter_map(|view| view.slots.order.as_deref());
        let new = orders.filter(is_new).min_by_key(|order| order.id).cloned();
        let Some(order) = new.filter(|_| !gate::has_pending_request(&self.state)) else { return };
        let taken = self.take_order(&order);
        self.note_order(order.id, taken);
    }

    pub(super) fn take_own_order(
        &mut self,
        order: Box<FleetOrder>,
        request: Result<Box<Event>, String>,
    ) {
        let id = order.id;
        if self.state.seen_orders.contains(&id) {
            return;
        }
        let taken = self.check_order(&order).and_then(|()| {
            let taken = request.and_then(|request| {
                self.handle_event(*request);
                self.ignored.take().map_or(Ok(()), Err)
            });
            taken.map_err(|why| (RequestOutcome::Refused, why))
        });
        let action = order.machine.as_ref().map(|only| &only.action).filter(|_| taken.is_ok());
        match (action, &mut self.state.request, &mut self.state.rollback) {
            (Some(MachineAction::Apply), ..) => self.state.apply_order = Some(order),
            (Some(MachineAction::Reboot), Some(request), _) => request.order = Some(*order),
            (Some(MachineAction::Rollback(_)), _, Some(request)) => request.order = Some(order),
            _ => {}
        }
        self.note_order(id, taken);
    }

    /// An order has been waiting since it was given, also while the machine was off or busy.
    fn check_order(&self, order: &FleetOrder) -> Result<(), (RequestOutcome, String)> {
        if !self.policy.accepts_orders {
            return Err((RequestOutcome::Refused, "fleet.accept_orders is false".to_owned()));
        }
        let freeze = self.find_freeze_newer_than(order.id);
        freeze.map_or(Ok(()), |new| Err((RequestOutcome::Cancelled, describe_new_freeze(new))))
    }

    /// Remembers the order `id`, and reports under that id how its request goes, or how it has ended at once.
    fn note_order(&mut self, id: Timestamp, taken: Result<(), (RequestOutcome, String)>) {
        self.state.seen_orders.truncate(REMEMBERED_ORDERS - 1);
        self.state.seen_orders.insert(0, id);
        self.state.earlier_order = None;
        if let Err((outcome, reason)) = taken {
            let ended = TrackedRequest {
                outcome: Some(outcome),
                has_ended: true,
                reason: (&reason).into(),
                ..TrackedRequest::default()
            };
            self.state.tracked_request = Some(ended);
            if outcome == RequestOutcome::Cancelled {
                self.explain_lapse(reason.into());
            }
        }
        self.state.tracked_request.iter_mut().for_each(|tracked| tracked.order = Some(id));
    }

    /// Turns `order` into a request, or returns how it has ended at once.
    fn take_order(&mut self, order: &FleetOrder) -> Result<(), (RequestOutcome, String)> {
        let refuse_if = |why: Option<&str>| {
            why.map_or(Ok(()), |why| Err((RequestOutcome::Refused, why.to_owned())))
        };
        self.check_order(order)?;
        if !order.is_reboot() {
            let request =
                InstallRequest { packages: order.packages.clone(), order: Some(order.clone()) };
            refuse_if(self.installation_refusal(&request))?;
            self.request_installation(request);
            return Ok(());
        }
        if deferral::pending_reboot_reasons(&self.state).is_none()
            && deferral::deferred_plan(&self.state, self.policy).is_none()
        {
            let is_unknown = self.state.preparation.last_ok.is_none()
                || matches!(self.state.reboot_needed, Evidence::Unknown { .. });
            refuse_if(is_unknown.then_some("it is unknown whether a reboot is needed"))?;
            return Err((RequestOutcome::NothingToDo, String::new()));
        }
        refuse_if(self.policy.mode.refusal("strategy is \"off\""))?;
        self.request_reboot(true, false, Some(order.clone()));
        Ok(())
    }

    pub(super) fn note_request_outcome(
        &mut self,
        outcome: RequestOutcome,
        reason: impl Into<Reason>,
    ) {
        let open = self.state.tracked_request.as_mut().filter(|tracked| !tracked.has_ended);
        if let Some(tracked) = open.filter(|tracked| tracked.outcome <= Some(outcome)) {
            (tracked.outcome, tracked.reason) = (Some(outcome), reason.into());
        }
    }

    /// Returns whether the request is for the rollback of a failed update.
    pub(super) fn wants_rollback(&self) -> bool {
        self.state.tracked_request.as_ref().is_some_and(|request| request.wants_rollback)
    }

    /// Notes how a cycle has ended that a request may have been waiting for.
    pub(super) fn note_cycle_for_request(&mut self, job: &Job, ended: CycleOutcome) {
        let failure = job.first_failure().map_or_default(|first| first.reason.clone());
        let wants_rollback = self.wants_rollback();
        match ended {
            CycleOutcome::Aborted => return,
            _ if job.run_command_caller().is_some() => return,
            _ if job.accepted.is_some() => self.note_request_outcome(RequestOutcome::Accepted, ""),
            CycleOutcome::RolledBack if !job.is_rollback() && !wants_rollback => {
                self.note_request_outcome(RequestOutcome::RolledBack, failure);
            }
            // The machine was repaired by hand after a rollback that did not finish.
            CycleOutcome::Done if job.first_failure().is_some() => {
                self.note_request_outcome(RequestOutcome::Accepted, failure);
            }
            CycleOutcome::Done
                if self.state.aborted_cycles > 0 && !self.state.named_packages().is_empty() =>
            {
                let why = self.state.hold_off.as_ref().map_or("", |delay| &delay.why.text);
                let why = format!("the machine has not rebooted for the fix: {why}");
                self.note_request_outcome(RequestOutcome::Refused, &why);
            }
            // The update was refused, and the cycle has only rebooted.
            CycleOutcome::Done
                if job.system_plan().is_none()
                    && self.state.refused.is_some()
                    && !job.always_reboot => {}
            CycleOutcome::Done | CycleOutcome::RolledBack => {
                let is_deferred = self.state.reboot_deferral.is_some()
                    && deferral::pending_reboot_reasons(&self.state).is_some();
                let is_for_all =
                    job.immediate && job.plan.is_some() && self.state.named_packages().is_empty();
                let installs_all =
                    is_for_all && !(job.always_reboot || job.is_rollback() || wants_rollback);
                let (lacks_fix, stuck) = self.find_stuck_update().filter(|_| installs_all).unzip();
                let outcome = if lacks_fix == Some(true) {
                    RequestOutcome::Refused
                } else {
                    RequestOutcome::Done
                };
                let notes =
                    is_deferred.then(|| "a reboot is pending".to_owned()).into_iter().chain(stuck);
                self.note_request_outcome(outcome, notes.collect::<Vec<_>>().join("; "));
            }
        }
        if let Some(tracked) = self.state.tracked_request.as_mut().filter(|open| !open.has_ended) {
            tracked.changed |= job.plan.is_some();
        }
        if job.system_plan().is_some() {
            let mistyped = self
                .mistyped_names()
                .map(|names| format!("{}: {names}", RequestOutcome::NotInstalled.describe()));
            if let Some(why) = self.incomplete_fix().or(mistyped) {
                self.note_request_outcome(RequestOutcome::Refused, &why);
            }
            self.drop_install_request();
        }
    }

    /// Ends a request for single packages whose plan was refused, and one that a late failure holds up.
    pub(super) fn end_refused_install_request(&mut self) {
        if !self.state.named_packages().is_empty()
            && self.state.immediate_apply_since.is_some()
            && self.state.staged.is_none()
        {
            let why = self.state.refused.as_ref().map(|refused| refused.why.clone());
            self.end_install_request(RequestOutcome::Refused, why.unwrap_or_default());
        } else if self.state.immediate_apply_since.is_some()
            && gate::is_staged_plan_held(&self.state)
        {
            self.note_request_outcome(RequestOutcome::Refused, LATE_FAILURE_FIRST);
            self.end_install_request(RequestOutcome::Refused, LATE_FAILURE_FIRST);
        }
    }

    /// Ends the tracked request once nothing of it is left.
    pub(super) fn end_request_if_over(&mut self) {
        if self.state.install_request.is_none() && self.state.immediate_apply_since.is_none() {
            self.state.apply_order = None;
        }
        if self.state.phase.job_holding_slot().is_some() || gate::has_pending_request(&self.state) {
            return;
        }
        let refusal = self.state.refused.as_ref().map(|refused| refused.why.clone());
        if let Some(tracked) = self.state.tracked_request.as_mut().filter(|open| !open.has_ended) {
            tracked.has_ended = true;
            if tracked.outcome.is_none() {
                let outcome =
                    refusal.as_ref().map_or(RequestOutcome::Cancelled, |_| RequestOutcome::Refused);
                (tracked.outcome, tracked.reason) =
                    (Some(outcome), refusal.unwrap_or_default().into());
            }
        }
    }
}
