//! Contract tests that every store of the reboot lock must pass, and fault tests for the etcd
//! store.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod bench;
mod canary;
mod etcd_access;
mod etcd_errors;
mod etcd_faults;
mod etcd_missing_nodes;
mod etcd_paging;
mod etcd_quorum;
mod etcd_restricted;
mod fleetlock;
mod groups;
mod halts;
mod history;
mod polling;
mod promises;
mod quarantine;

/// Generates a test for each listed contract function on each kind of store.
macro_rules! contract {
    ($($promises:ident::$promise:ident)*) => {
        mod with_etcd {
            $(
                #[tokio::test]
                async fn $promise() {
                    super::$promises::$promise(super::bench::Bench::etcd().await).await;
                }
            )*
        }
        mod with_tls_etcd {
            $(
                #[tokio::test]
                async fn $promise() {
                    super::$promises::$promise(super::bench::Bench::tls_etcd().await).await;
                }
            )*
        }
        mod with_restricted_etcd {
            $(
                #[tokio::test]
                async fn $promise() {
                    super::$promises::$promise(super::bench::Bench::restricted_etcd().await).await;
                }
            )*
        }
        mod with_a_file {
            $(
                #[tokio::test]
                async fn $promise() {
                    super::$promises::$promise(super::bench::Bench::local()).await;
                }
            )*
        }
        mod with_a_database {
            $(
                #[tokio::test]
                async fn $promise() {
                    super::$promises::$promise(super::bench::Bench::database()).await;
                }
            )*
        }
    };
}

/// Generates tests that run each listed contract function through a hub, on both of the hub's
/// stores. Only operations that FleetLock supports can be tested this way.
macro_rules! fleetlock_contract {
    ($($promises:ident::$promise:ident)*) => {
        mod with_a_hub_over_etcd {
            $(
                #[tokio::test]
                async fn $promise() {
                    let backend = super::bench::Bench::etcd().await;
                    super::$promises::$promise(super::bench::Bench::hub(backend).await).await;
                }
            )*
        }
        mod with_a_hub_over_a_database {
            $(
                #[tokio::test]
                async fn $promise() {
                    let backend = super::bench::Bench::database();
                    super::$promises::$promise(super::bench::Bench::hub(backend).await).await;
                }
            )*
        }
    };
}

contract! {
    promises::holders_never_exceed_max
    promises::first_come_first_served
    promises::acquiring_again_returns_the_same_token
    promises::a_second_machine_with_the_same_node_id_is_refused
    promises::releasing_an_unheld_slot_writes_nothing
    promises::a_halted_group_admits_no_node_until_resumed
    promises::raising_max_admits_the_next_waiter_immediately
    promises::lowering_max_keeps_the_holders_and_admits_no_new_node
    promises::releasing_after_a_forced_unlock_succeeds
    promises::a_node_waits_for_a_manual_lock_on_its_id
    promises::a_redundant_admin_change_writes_nothing
    promises::a_waiter_that_leaves_does_not_block_the_queue
    promises::a_cancelled_acquire_keeps_no_slot_after_leaving
    promises::no_node_is_admitted_during_the_settle_time
    promises::published_records_are_visible_to_other_nodes
    groups::a_node_in_several_groups_gets_all_slots_at_once_or_none
    groups::nodes_in_overlapping_groups_never_deadlock
    groups::a_partial_holder_releases_its_slots_before_it_waits
    groups::the_settle_time_applies_to_every_released_group
    groups::a_timed_halt_expires
    groups::a_timed_halt_blocks_a_node_that_is_already_queued
    groups::the_history_lists_changes_in_order
    groups::the_overdue_mark_is_set_once_and_only_on_the_matching_holder
    groups::every_used_group_is_listed
    halts::each_resume_lifts_one_halt_and_failure_halts_last
    halts::each_time_limit_ends_only_its_own_halt
    polling::polling_again_while_queued_writes_nothing
    polling::a_client_that_stops_polling_leaves_the_queue
    polling::pollers_and_waiters_share_one_queue
    polling::any_text_can_be_the_id_of_a_poller
    quarantine::concurrent_entries_are_all_kept_up_to_the_limit
    quarantine::an_entry_ends_when_every_machine_has_passed_it
}

fleetlock_contract! {
    promises::holders_never_exceed_max
    promises::first_come_first_served
    promises::acquiring_again_returns_the_same_token
    promises::a_halted_group_admits_no_node_until_resumed
    promises::raising_max_admits_the_next_waiter_immediately
    promises::lowering_max_keeps_the_holders_and_admits_no_new_node
    promises::releasing_after_a_forced_unlock_succeeds
    promises::a_node_waits_for_a_manual_lock_on_its_id
    promises::a_redundant_admin_change_writes_nothing
    halts::each_resume_lifts_one_halt_and_failure_halts_last
    halts::each_time_limit_ends_only_its_own_halt
    fleetlock::an_id_used_by_a_direct_agent_is_refused
    fleetlock::releasing_an_unheld_slot_writes_nothing
    fleetlock::a_waiter_that_leaves_does_not_block_the_queue
    fleetlock::a_cancelled_acquire_keeps_no_slot_after_leaving
    fleetlock::no_node_is_admitted_during_the_settle_time
    fleetlock::agents_and_fleetlock_clients_wait_in_one_queue
    fleetlock::operations_that_fleetlock_lacks_return_errors
    quarantine::concurrent_entries_are_all_kept_up_to_the_limit
    quarantine::an_entry_ends_when_every_machine_has_passed_it
}
