//! What an administrator can do on the page. The same fields first produce a [`Proposal`] to confirm, and
//! then its changes, which go through the same checks as those of `rebootctl`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    cycle::{
        request::{RequestOutcome, RequestStatus},
        state::SERVICE_STATUS_IN_SERVICE,
    },
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
        order::{FleetOrder, MachineAction, is_valid_package_list},
        semaphore::{ETCD_MEMBERS_GROUP, GroupHalt, LockSlotHolder},
    },
    packages::version::NamedVersion,
    quarantine::{Lift, QuarantineChange, QuarantineEntry},
    text::{abbreviated_list, sanitize_to_one_line},
};
use lockkeeper_fleet::{
    overview::{Fleet, FleetMachine},
    record::HubContact,
    shared_settings::{SharedSetting, SharedSettings},
};
use lockkeeper_lock::{
    LockStoreError,
    fleetlock::{access::short_digest, wire::PublishNodeRecordRequest},
};

use super::{frame::Frame, query::action_link, sessions::Login, viewer::FleetSnapshot};
use crate::{handler::FleetLockRequestHandler, response::HubResponse};

const ORDER_LIFETIME: SignedDuration = SignedDuration::from_hours(24);

/// The fields of a link or of a form.
#[derive(Debug, Default)]
pub(super) struct Fields(BTreeMap<String, String>);

impl Fields {
    pub(super) fn parse(encoded: &[u8]) -> Self {
        Self(url::form_urlencoded::parse(encoded).into_owned().collect())
    }

    pub(super) fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", |value| value.trim())
    }
}

pub(super) enum StoreWrite {
    Group(String, SemaphoreAdminOp),
    Quarantine(QuarantineChange),
    Setting(SharedSetting),
    /// Replaces the setting `old` with `rest`, which lacks one freeze. Fails if `old` has changed meanwhile.
    EndFreeze {
        old: SharedSetting,
        rest: SharedSetting,
    },
    /// Deletes the record of the machine with this id.
    Forget(String),
}

#[derive(Default)]
pub(super) struct Proposal<'a> {
    /// The words of a link to the confirmation: `Halt`.
    pub label: &'static str,
    /// Also the label of the button: `Halt group web`.
    pub title: String,
    pub explanation: &'static str,
    /// The halts, machines or orders that are affected.
    pub details: Vec<String>,
    /// The groups to which the action could be limited.
    pub narrower: Vec<&'a str>,
    pub needs_reason: bool,
    /// What the next page says.
    pub notice: &'static str,
    pub changes: Vec<StoreWrite>,
}

/// The input from which a [`Proposal`] is made.
pub(super) struct Request<'a> {
    pub fleet: &'a Fleet,
    pub settings: &'a SharedSettings,
    pub fields: &'a Fields,
    /// The one group in the fields, or else all that have a machine or a lock.
    groups: Vec<&'a str>,
    /// Names those groups.
    pub scope: String,
    pub by: Author,
    pub now: Timestamp,
}

/// Returns whether the page offers to free the slot of `holder`.
fn seems_dead(fleet: &Fleet, holder: &LockSlotHolder) -> bool {
    let is_silent =
        fleet.machines.get(&holder.node).is_some_and(|machine| machine.silent_secs.is_some());
    holder.overdue || is_silent
}

/// Returns the label and the address of `action`, unless the reader may not take it, or it would be refused.
pub(super) fn offer(
    snapshot: &FleetSnapshot,
    frame: &Frame,
    action: &str,
    pairs: &[(&str, &str)],
) -> Option<(&'static str, String)> {
    let login = frame.login.as_ref().filter(|login| login.is_administrator())?;
    let fields = [("do", action)].into_iter().chain(pairs.iter().copied());
    let fields = Fields(fields.map(|(key, value)| (key.to_owned(), value.to_owned())).collect());
    let proposal = Proposal::new(snapshot, &fields, login, frame.now).ok()?;
    let pairs: Vec<_> = pairs.iter().copied().filter(|(_, value)| !value.is_empty()).collect();
    Some((proposal.label, action_link(action, &pairs)))
}

pub(super) fn describe_order(order: &FleetOrder) -> String {
    match order.machine.as_ref().map(|machine| &machine.action) {
        Some(MachineAction::Apply) => "update one machine".to_owned(),
        Some(MachineAction::Reboot) => "reboot one machine".to_owned(),
        Some(MachineAction::Rollback(_)) => "roll back one machine".to_owned(),
        None if order.is_reboot() => "reboot".to_owned(),
        None => {
            format!("install {}", abbreviated_list(order.packages.iter().map(String::as_str), 50))
        }
    }
}

impl<'a> Proposal<'a> {
    /// The error says why there is nothing to confirm.
    pub(super) fn new(
        FleetSnapshot { fleet, settings, .. }: &'a FleetSnapshot,
        fields: &'a Fields,
        login: &Login,
        now: Timestamp,
    ) -> Result<Self, String> {
        let mut all = fleet.group_names();
        // Its members are in other groups, too.
        if fleet.groups.get(ETCD_MEMBERS_GROUP).is_some_and(|view| view.slots.halt.is_none()) {
            all.remove(ETCD_MEMBERS_GROUP);
        }
        let (groups, scope) = match fields.get("group") {
            "" => (all.into_iter().collect(), "the fleet".to_owned()),
            one if all.contains(one) => (vec![one], format!("group {one}")),
            other => return Err(format!("No machine is in group {other}.")),
        };
        let request =
            Request { fleet, settings, fields, groups, scope, by: login.signature(), now };
        let proposal = match fields.get("do") {
            "halt" => request.halt(),
            "resume" if request.halts().any(|(_, halt)| halt.by == Author::Hub) => {
                return Err("The hub lifts nothing until the machines have reported.".to_owned());
            }
            "resume" => request.resume(),
            "quarantine" => request.quarantine()?,
            "lift" => request.lift(),
            "install" => request.install()?,
            "reboot" => request.reboot()?,
            "withdraw" => request.withdraw(),
            "unlock" => request.unlock(),
            "forget" => request.forget(),
            "freeze" => request.freeze()?,
            "unfreeze" => request.unfreeze(),
            action @ ("apply" | "restart" | "rollback") => request.order_machine(action)?,
            _ => return Err("There is no such action.".to_owned()),
        };
        if proposal.changes.is_empty() {
            return Err(
                "There is nothing to change. Somebody else may have done it already.".to_owned()
            );
        }
        Ok(proposal)
    }

    /// Stands for what the person has read. If it differs when the form arrives, the page asks again.
    pub(super) fn digest(&self) -> String {
        short_digest(&format!("{:?}", (&self.title, &self.details)))
    }

    pub(super) fn into_changes(self, fields: &Fields) -> Result<ConfirmedChanges, String> {
        let reason = sanitize_to_one_line(fields.get("reason"));
        if self.needs_reason && reason.is_empty() {
            return Err("Give a reason.".to_owned());
        }
        Ok(ConfirmedChanges { changes: self.changes, reason })
    }
}

pub(super) struct ConfirmedChanges {
    changes: Vec<StoreWrite>,
    reason: String,
}

impl ConfirmedChanges {
    pub(super) async fn make(
        self,
        handler: &FleetLockRequestHandler,
        login: &Login,
    ) -> Result<(), String> {
        let total = self.changes.len();
        for (done, change) in self.changes.into_iter().enumerate() {
            Box::pin(apply(handler, change, login, &self.reason)).await.map_err(|refusal| {
                let before = if done == 0 {
                    String::new()
                } else {
                    format!(" Before that, {done} of {total} changes were made.")
                };
                format!(
                    "The hub has refused: {}.{before}",
                    refusal.problem_text().unwrap_or_default()
                )
            })?;
        }
        Ok(())
    }
}

impl<'a> Request<'a> {
    pub(super) fn reason(&self) -> String {
        sanitize_to_one_line(self.fields.get("reason"))
    }

    fn narrower(&self) -> Vec<&'a str> {
        if self.groups.len() > 1 { self.groups.clone() } else { Vec::new() }
    }

    fn in_each_group(&self, op: &SemaphoreAdminOp) -> Vec<StoreWrite> {
        self.groups.iter().map(|group| StoreWrite::Group((*group).to_owned(), op.clone())).collect()
    }

    fn halts(&self) -> impl Iterator<Item = (&'a str, &'a GroupHalt)> {
        let views =
            self.groups.iter().filter_map(|group| Some((*group, self.fleet.groups.get(*group)?)));
        views.flat_map(|(group, view)| view.slots.halts().map(move |halt| (group, halt)))
    }

    /// Returns the orders that may still make a machine begin.
    pub(super) fn orders(&self) -> impl Iterator<Item = (&'a str, &'a FleetOrder)> {
        let order = |group: &&'a str| {
            Some((*group, self.fleet.groups.get(*group)?.slots.order.as_deref()?))
        };
        self.groups.iter().filter_map(order).filter(|(_, order)| {
            let outcome = self.find_ordered_machine(order).and_then(|(_, status)| status?.outcome);
            order.expires > self.now && RequestOutcome::is_pending(outcome)
        })
    }

    /// Returns the machine of an order for one machine, and its report on that order.
    fn find_ordered_machine(
        &self,
        order: &FleetOrder,
    ) -> Option<(&'a FleetMachine, Option<&'a RequestStatus>)> {
        let machine = self.fleet.machines.get(&order.machine.as_ref()?.node)?;
        let status = machine.report().and_then(|report| report.order.as_ref());
        Some((machine, status.filter(|status| status.order == Some(order.id))))
    }

    fn name_order(&self, order: &FleetOrder) -> String {
        match self.find_ordered_machine(order) {
            Some((machine, _)) => format!("{} ({})", describe_order(order), machine.record.name),
            None => describe_order(order),
        }
    }

    /// A group holds only one order, so a new one withdraws the `old`.
    pub(super) fn describe_replaced(
        &self,
        old: impl Iterator<Item = (&'a str, &'a FleetOrder)>,
    ) -> impl Iterator<Item = String> {
        let names: BTreeSet<_> = old.map(|(_, order)| self.name_order(order)).collect();
        names.into_iter().map(|name| {
            format!("This replaces the order to {name}. A machine that has begun finishes.")
        })
    }

    fn halt(&self) -> Proposal<'a> {
        let halt = GroupHalt {
            reason: self.reason().into(),
            by: self.by.clone(),
            since: self.now,
            release: None,
            expires: None,
            node: None,
        };
        Proposal {
            label: "Halt",
            title: format!("Halt {}", self.scope),
            explanation: "No machine begins an update or a reboot until somebody resumes. One that has begun finishes.",
            narrower: self.narrower(),
            needs_reason: true,
            notice: "Halted.",
            changes: self.in_each_group(&SemaphoreAdminOp::Halt { halt, for_secs: None }),
            ..Proposal::default()
        }
    }

    fn resume(&self) -> Proposal<'a> {
        let describe = |(group, halt): (&str, &GroupHalt)| {
            format!("{group}, by {}: {}", halt.by, halt.reason.summary())
        };
        let end = |(group, halt): (&str, &GroupHalt)| {
            StoreWrite::Group(group.to_owned(), SemaphoreAdminOp::EndHalt(halt.clone()))
        };
        Proposal {
            label: "Resume",
            title: format!("Resume {}", self.scope),
            explanation: "These halts are lifted, and the machines take their turns again. Quarantined versions stay quarantined.",
            details: self.halts().map(describe).collect(),
            narrower: self.narrower(),
            notice: "Resumed.",
            changes: self.halts().map(end).collect(),
            ..Proposal::default()
        }
    }

    fn quarantine(&self) -> Result<Proposal<'a>, String> {
        let named = NamedVersion::new(self.fields.get("package"), self.fields.get("version"));
        let entry = QuarantineEntry::new(
            [named.clone()],
            None,
            (&self.by.to_string(), &self.reason()),
            self.now,
        );
        let is_new = self.fleet.quarantine.keep_back_reason(&named).is_none();
        let change = QuarantineChange::Add(entry);
        self.fleet
            .quarantine
            .with_change(&change)
            .map_err(|why| format!("Nothing was changed: {why}."))?;
        Ok(Proposal {
            label: "Quarantine",
            title: format!("Quarantine {named}"),
            explanation: "No machine installs this version, even if it is a security update. Machines that have it keep it, and a newer version is installed as usual.",
            needs_reason: true,
            notice: "Quarantined.",
            changes: is_new.then_some(StoreWrite::Quarantine(change)).into_iter().collect(),
            ..Proposal::default()
        })
    }

    fn lift(&self) -> Proposal<'a> {
        let entry =
            self.fleet.quarantine.entries.iter().find(|entry| entry.id == self.fields.get("entry"));
        let Some(entry) = entry else { return Proposal::default() };
        let lift = Lift::new(&entry.id, (&self.by.to_string(), &self.reason()), self.now);
        Proposal {
            label: "Lift the quarantine",
            title: "Lift the quarantine".to_owned(),
            explanation: "The machines install these versions in their next turn. If the cause remains, the first of them fails again.",
            details: entry.versions.iter().map(|version| version.named.to_string()).collect(),
            notice: "The quarantine is lifted.",
            changes: vec![StoreWrite::Quarantine(QuarantineChange::Lift(lift))],
            ..Proposal::default()
        }
    }

    fn install(&self) -> Result<Proposal<'a>, String> {
        let packages: Vec<_> =
            self.fields.get("package").split_whitespace().map(str::to_owned).collect();
        if !is_valid_package_list(&packages) {
            return Err("An order names 1 to 50 packages, without versions or patterns.".to_owned());
        }
        let entries = packages.iter().flat_map(|name| self.fleet.quarantine.selected_by(name));
        let skipped = entries
            .map(|entry| format!("{} is quarantined, and is not installed.", entry.summary()));
        let details = [packages.join(", ")].into_iter().chain(skipped).collect();
        Ok(Proposal {
            label: "Install now",
            title: format!("Install now in {}", self.scope),
            explanation: "Each machine that has these packages updates them in its turn, and reboots if it has to. Nobody waits for a window, a minimum age, or a freeze that is in effect now.",
            ..self.order(packages, details)?
        })
    }

    fn reboot(&self) -> Result<Proposal<'a>, String> {
        let is_affected = |machine: &&FleetMachine| {
            machine.report().is_some_and(|report| !report.reboot.is_empty())
                && machine.groups().iter().any(|group| self.groups.contains(&group.as_str()))
        };
        let names = self
            .fleet
            .machines
            .values()
            .filter(is_affected)
            .map(|machine| machine.record.name.as_str());
        let names = Vec::from_iter(names.collect::<BTreeSet<_>>()).join(", ");
        if names.is_empty() {
            return Err(format!("No machine of {} needs a reboot.", self.scope));
        }
        Ok(Proposal {
            label: "Reboot now",
            title: format!("Reboot now in {}", self.scope),
            explanation: "Each machine that needs a reboot, or holds an update back for one, installs its staged updates and reboots in its turn. Nobody waits for a window, or for a freeze that is in effect now.",
            ..self.order(Vec::new(), vec![names])?
        })
    }

    fn order(
        &self,
        packages: Vec<String>,
        mut details: Vec<String>,
    ) -> Result<Proposal<'a>, String> {
        if let Some((group, _)) = self.halts().next() {
            return Err(format!("Group {group} is halted. Resume it first."));
        }
        details.extend(self.describe_replaced(self.orders()));
        details.push("The order lapses after 24 hours, or if a freeze begins first.".to_owned());
        let expires = self.now.checked_add(ORDER_LIFETIME).unwrap_or(self.now);
        Ok(Proposal {
            details,
            narrower: self.narrower(),
            notice: "Ordered. The machines take the order within a minute.",
            changes: self.in_each_group(&SemaphoreAdminOp::Order(FleetOrder {
                id: self.now,
                packages,
                expires,
                machine: None,
            })),
            ..Proposal::default()
        })
    }

    fn withdraw(&self) -> Proposal<'a> {
        let orders =
            || self.orders().filter(|(_, order)| order.id.to_string() == self.fields.get("id"));
        let describe = |(_, order): (&str, &FleetOrder)| {
            let is_kept = self.find_ordered_machine(order).is_some_and(|(machine, status)| {
                status.is_some_and(|status| status.expires.is_none())
                    && machine.service() == SERVICE_STATUS_IN_SERVICE
            });
            let warning = "This machine has an older lockkeeper, which keeps an order that it has taken. Run `rebootctl cancel` on it, too.";
            [self.name_order(order)].into_iter().chain(is_kept.then(|| warning.to_owned()))
        };
        let withdraw = |(group, order): (&str, &FleetOrder)| {
            StoreWrite::Group(group.to_owned(), SemaphoreAdminOp::WithdrawOrder { id: order.id })
        };
        Proposal {
            label: "Withdraw",
            title: "Withdraw the order".to_owned(),
            explanation: if orders().any(|(_, order)| order.machine.is_some()) {
                "If the machine has begun, it finishes. Otherwise it does not carry out the order."
            } else {
                "Machines that have begun finish. The others wait for their windows again."
            },
            details: orders().take(1).flat_map(describe).collect(),
            notice: "The order is withdrawn.",
            changes: orders().map(withdraw).collect(),
            ..Proposal::default()
        }
    }

    pub(super) fn unlock(&self) -> Proposal<'a> {
        let holder = self.fleet.holders().remove(self.fields.get("id"));
        let Some((holder, groups)) = holder.filter(|(holder, _)| seems_dead(self.fleet, holder))
        else {
            return Proposal::default();
        };
        let unlock = |group: &&str| {
            StoreWrite::Group((*group).to_owned(), SemaphoreAdminOp::Unlock(holder.node.clone()))
        };
        Proposal {
            label: "Free its slot",
            title: format!("Free the slot of {}", holder.name),
            explanation: "Do this only if the machine is gone for good, or your service can do without it. The next machine then goes down while this one is still away.",
            details: vec![format!(
                "It has held a slot in {} since {}.",
                groups.join(" and "),
                holder.since
            )],
            notice: "The slot is free.",
            changes: groups.iter().map(unlock).collect(),
            ..Proposal::default()
        }
    }
}

async fn apply(
    handler: &FleetLockRequestHandler,
    change: StoreWrite,
    login: &Login,
    reason: &str,
) -> Result<(), HubResponse> {
    let (group, op) = match change {
        StoreWrite::Quarantine(change) => {
            return handler.change_quarantine(change, &login.caller).await.map(drop);
        }
        StoreWrite::Setting(setting) => {
            return handler.read_or_change_settings(Some(setting), &login.caller).await.map(drop);
        }
        // An ordinary change of the setting would keep a freeze that is in effect.
        StoreWrite::EndFreeze { old, rest } => {
            let shorten = |all: &mut SharedSettings| {
                if all.values.contains(&old) && all.apply(&rest).is_ok() {
                    return Ok(());
                }
                Err(LockStoreError::Unusable {
                    message: "the setting has changed meanwhile".to_owned(),
                })
            };
            let result = handler.store.update_value(shorten).await;
            handler.settings.note_change();
            return Ok(result.map(drop)?);
        }
        StoreWrite::Forget(id) => {
            let request = PublishNodeRecordRequest { id: id.clone(), record: None };
            handler
                .store_or_delete_node_record(request, &login.caller, HubContact::default())
                .await?;
            return Ok(handler.store.forget_machine(&id).await?);
        }
        StoreWrite::Group(group, op) => (group, op),
    };
    if matches!(op, SemaphoreAdminOp::EndHalt(_))
        && let Some(why) = handler.losses.reason_not_to_lift().await?
    {
        return Err(HubResponse::forbidden(why));
    }
    let reason = match &op {
        SemaphoreAdminOp::Order(order) if reason.is_empty() => describe_order(order),
        SemaphoreAdminOp::Order(order) => format!("{}: {reason}", describe_order(order)),
        _ => reason.to_owned(),
    };
    let change = SemaphoreChange { op, by: login.signature(), reason: reason.into() };
    handler
        .change_group(&group, handler.view_group(&group).await?, change, &login.caller)
        .await
        .map(drop)
}
