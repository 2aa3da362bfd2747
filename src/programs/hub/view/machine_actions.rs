//! The [actions](super::actions) on one machine.

use jiff::SignedDuration;
use lockkeeper_core::lock::{
    change::SemaphoreAdminOp,
    order::{FleetOrder, MachineAction, MachineOrder},
};
use lockkeeper_fleet::{overview::FleetMachine, record::NodeUpdateStatus};

use super::actions::{Proposal, Request, StoreWrite};

/// The actions that a machine's page offers, if they are possible.
pub(super) const MACHINE_ACTIONS: [&str; 4] = ["apply", "restart", "rollback", "forget"];
/// A machine that begins later would surprise whoever gave the order.
const ORDER_LIFETIME: SignedDuration = SignedDuration::from_hours(1);
const LAPSE_NOTE: &str =
    "The order lapses if the machine has not begun within an hour, or if a freeze begins first.";

impl<'a> Request<'a> {
    /// Returns the machine `node`, its report and the group that stores its orders, if it would take one.
    fn find_orderable_machine(
        &self,
        node: &str,
    ) -> Option<(&'a FleetMachine, &'a NodeUpdateStatus, &'a String)> {
        let machine = self.fleet.machines.get(node)?;
        let report = machine.report()?;
        let group = report.groups.first()?;
        (machine.silent_secs.is_none() && report.takes_orders).then_some((machine, report, group))
    }

    pub(super) fn order_machine(&self, action: &str) -> Result<Proposal<'a>, String> {
        let node = self.fields.get("id");
        let Some((machine, report, group)) = self.find_orderable_machine(node) else {
            return Err("This machine does not report, or takes no orders.".to_owned());
        };
        let (name, phase) = (&machine.record.name, &*machine.record.phase);
        let views = || report.groups.iter().filter_map(|group| self.fleet.groups.get(group));
        // A failed machine has its slot already.
        let may_begin = if phase == "failed" {
            action == "rollback"
        } else {
            phase == "steady" && views().all(|view| view.slots.halt.is_none())
        };
        if !may_begin {
            return Err(format!("{name} is busy, or its group is halted."));
        }
        let has_updates = (report.staged.all > 0 || !report.container_updates.is_empty())
            && report.recovery.is_none();
        let rollback = report.rollback.clone().filter(|(_, until)| *until > self.now);
        let (action, label, verb, explanation) = match (action, rollback) {
            ("apply", _) if has_updates => (
                MachineAction::Apply,
                "Update now",
                "Update",
                "It installs its updates in its turn, and reboots if it has to. It waits for no window, and overrides a freeze that is in effect now.",
            ),
            ("restart", _) => (
                MachineAction::Reboot,
                "Reboot now",
                "Reboot",
                "It installs its staged updates and reboots in its turn. It waits for no window, and overrides a freeze that is in effect now.",
            ),
            ("rollback", Some((plan, _))) => (
                MachineAction::Rollback(plan),
                "Roll back",
                "Roll back",
                "It returns to the versions before its last update, in its turn. It waits for no window, and overrides a freeze that is in effect now.",
            ),
            _ => return Err(format!("{name} has no such update.")),
        };
        let replaced = self.orders().filter(|(other, _)| other == group);
        let expires = self.now.checked_add(ORDER_LIFETIME).unwrap_or(self.now);
        let order = FleetOrder::for_machine(
            MachineOrder { node: node.to_owned(), action },
            self.now,
            expires,
        );
        Ok(Proposal {
            label,
            title: format!("{verb} {name}"),
            explanation,
            details: self.describe_replaced(replaced).chain([LAPSE_NOTE.to_owned()]).collect(),
            notice: "Ordered. The machine takes the order within a minute.",
            changes: vec![StoreWrite::Group(group.clone(), SemaphoreAdminOp::Order(order))],
            ..Proposal::default()
        })
    }

    pub(super) fn forget(&self) -> Proposal<'a> {
        let id = self.fields.get("id");
        let machine = self.fleet.machines.get(id).filter(|machine| machine.silent_secs.is_some());
        let Some(machine) = machine else { return Proposal::default() };
        let mut unlock = self.unlock();
        unlock.changes.push(StoreWrite::Forget(id.to_owned()));
        Proposal {
            label: "Forget it",
            title: format!("Forget {}", machine.record.name),
            explanation: "Do this only if the machine is gone for good. Nobody waits for it any more, or watches its updates. It comes back if it reports again.",
            notice: "The machine is forgotten.",
            ..unlock
        }
    }
}
