//! Converts the configuration into the `Policy` that the state machine uses.

use lockkeeper_config::settings::{AfterRollback, ApplyMode, OnFailure, Settings, Strategy};
use lockkeeper_core::cycle::policy::{Mode, Policy};

/// Extracts the settings that the state machine's decisions depend on.
pub fn policy_from_settings(settings: &Settings, node: &str, name: &str) -> Policy {
    Policy {
        mode: if settings.strategy == Strategy::Off { Mode::Off } else { Mode::Active },
        schedule: settings.maintenance_schedule(),
        catches_up: settings.schedule.catch_up,
        unreadable_settings: settings.unreadable.clone(),
        reboots: settings.reboot.when.schedule(settings.maintenance_schedule()),
        reboot_overdue_after: settings.reboot.overdue_after,
        livepatch_limit: settings.reboot.livepatch_limit,
        first_check_delay: settings.check.first,
        check_interval: settings.check.interval,
        check_spread: settings.check.spread,
        reboot_timeout: settings.reboot.timeout,
        verify_settle: settings.verify.settle,
        verify_timeout: settings.verify.timeout,
        selection_rules_id: settings.package_selection_hash(),
        at_boot: settings.packages.apply == ApplyMode::Offline,
        roll_back: settings.packages.on_failure == OnFailure::RollBack,
        continues_after_rollback: settings.packages.after_rollback == AfterRollback::Continue,
        images_start_cycle: settings.containers.start_cycle,
        accepts_orders: settings.fleet.accept_orders,
        node: node.to_owned(),
        name: name.to_owned(),
    }
}
