//! Tests clone detection: a copy of the disk boots on another machine, in every situation of the
//! transition table.

use std::{collections::BTreeSet, fs, path::Path};

use lockkeeper_core::{
    cycle::{
        adopt::{
            AgentStartupFacts, adopt_state, renew_slot_request_nonce, starts_new_slot_request,
        },
        effect::Effect,
        explain::explain_agent_state,
        identity::{MachineFingerprint, StateFileOrigin},
        resume::resume_from_stored_state,
        state::{Phase, State},
    },
    lock::semaphore::LockSlotHolder,
};
use lockkeeper_host::hardware::stable_mac_addresses;
use support::{
    builders::{NOON, boot, idle_state, job, now},
    claims,
};

use super::situations::{self, Situation};

const TEMPLATE_NONCE: &str = "nonce of the template";

fn word_set(words: &str) -> BTreeSet<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

fn new_fingerprint(node: &str, hardware: &str, name: &str, addresses: &str) -> MachineFingerprint {
    MachineFingerprint {
        node: node.into(),
        hardware: word_set(hardware),
        name: name.into(),
        addresses: word_set(addresses),
    }
}

/// Returns the fingerprint of the original machine, from which the clones are copied.
fn template_fingerprint() -> MachineFingerprint {
    new_fingerprint("id", "mac-1", "web-1", "ip-1")
}

fn startup_facts(
    fingerprint: MachineFingerprint,
    in_boot: u32,
    wall_secs: i64,
) -> AgentStartupFacts {
    AgentStartupFacts {
        fingerprint,
        boot: boot(in_boot),
        random: format!("random of boot {in_boot}"),
        cloud_instance: false,
        in_fleet: true,
        now: now(wall_secs, 1000),
    }
}

/// Returns every situation of the transition table, as stored by the machine `writer`.
fn situations_stored_by(writer: &MachineFingerprint) -> Vec<Situation> {
    let mut rows = situations::all_situations();
    for row in &mut rows {
        renew_slot_request_nonce(&mut row.state, TEMPLATE_NONCE.to_owned(), writer.clone());
    }
    rows
}

fn is_in_queue(state: &State) -> bool {
    matches!(state.phase, Phase::Queued { .. } | Phase::Leaving)
}

#[test]
fn clone_is_detected_by_hardware_or_else_by_a_new_name_and_address() {
    use StateFileOrigin::{AnotherMachine, ThisMachine, Unproven};
    for (case, hardware_before, current, expected) in [
        ("a reboot", "a", new_fingerprint("id", "a", "web-1", "ip-1"), ThisMachine),
        ("renamed and moved", "a", new_fingerprint("id", "a", "web-9", "ip-9"), ThisMachine),
        ("a card is late", "a b", new_fingerprint("id", "a", "web-9", ""), ThisMachine),
        ("a card was added", "a", new_fingerprint("id", "a b", "web-9", "ip-9"), ThisMachine),
        (
            "a clone in everything but hardware",
            "a",
            new_fingerprint("id", "b", "web-1", "ip-1"),
            AnotherMachine,
        ),
        ("a new machine id", "a", new_fingerprint("new", "a", "web-1", "ip-1"), AnotherMachine),
        (
            "one of two cards replaced",
            "a b",
            new_fingerprint("id", "a c", "web-1", "ip-2"),
            Unproven,
        ),
        (
            "a clone with a shared NAT card",
            "a b",
            new_fingerprint("id", "a c", "web-2", "ip-2"),
            AnotherMachine,
        ),
        ("no card yet", "a", new_fingerprint("id", "", "web-1", ""), Unproven),
        ("no hardware, renamed", "", new_fingerprint("id", "", "web-9", "ip-1"), Unproven),
        (
            "no hardware, renamed, no address yet",
            "",
            new_fingerprint("id", "", "web-9", ""),
            Unproven,
        ),
        ("no hardware, moved", "", new_fingerprint("id", "", "web-1", "ip-9"), Unproven),
        ("no hardware, a clone", "", new_fingerprint("id", "", "web-2", "ip-2"), AnotherMachine),
    ] {
        let recorded = new_fingerprint("id", hardware_before, "web-1", "ip-1");
        assert_eq!(recorded.same_machine_or_clone(&current), expected, "{case}");
    }
}

#[test]
fn clone_inherits_neither_the_cycle_nor_the_slot_in_any_phase() {
    let template_holder =
        LockSlotHolder { nonce: TEMPLATE_NONCE.to_owned(), ..claims::holder("id") };
    for clone in [
        new_fingerprint("id", "mac-2", "web-2", "ip-2"),
        new_fingerprint("new", "mac-2", "web-2", "ip-2"),
    ] {
        for Situation { name, state: copied, policy, now, .. } in
            situations_stored_by(&template_fingerprint())
        {
            let state = adopt_state(
                Some(copied.clone()),
                &AgentStartupFacts { now, ..startup_facts(clone.clone(), 2, 0) },
            );
            let step = resume_from_stored_state(state, &boot(2), &policy, now);
            let state = &step.state;
            assert!(matches!(state.phase, Phase::Steady | Phase::Probing { .. }), "{name}");
            let harmless = |effect: &Effect| matches!(effect, Effect::Check | Effect::Probe);
            assert!(step.effects.iter().all(|(_, effect)| harmless(effect)), "{name}");
            assert_ne!(state.nonce, TEMPLATE_NONCE, "{name}");
            assert_eq!(
                state.identity.as_ref().unwrap().nonce_matching_holder(&template_holder),
                None,
                "{name}"
            );
            assert_eq!((state.outage, &state.request), (None, &None), "{name}");
            assert_eq!(state.denied, copied.denied, "{name}");
            assert_eq!(state.staged.is_some(), copied.phase.name() == "applying", "{name}");
            let also = explain_agent_state(state, &policy, now).also;
            let reported = also.iter().any(|verdict| verdict.code == "cycle-abandoned");
            assert_eq!(reported, copied.phase.job_holding_slot().is_some(), "{name}");
        }
    }
}

#[test]
fn original_machine_keeps_its_cycle_and_nonce_in_any_phase() {
    let moved = new_fingerprint("id", "mac-1", "web-9", "ip-9");
    let hot_swapped = new_fingerprint("id", "mac-9", "web-1", "ip-1");
    for (case, rows, current, in_boot) in [
        (
            "renamed and moved across a reboot",
            situations_stored_by(&template_fingerprint()),
            &moved,
            2,
        ),
        (
            "new hardware without a reboot",
            situations_stored_by(&template_fingerprint()),
            &hot_swapped,
            1,
        ),
        ("stored by version 0.1", situations::all_situations(), &moved, 2),
    ] {
        for Situation { name, state: stored, .. } in rows {
            let state =
                adopt_state(Some(stored.clone()), &startup_facts(current.clone(), in_boot, NOON));
            assert_eq!(state.identity.as_ref().unwrap().fingerprint, *current, "{case}: {name}");
            let rest = State { identity: stored.identity.clone(), outage: stored.outage, ..state };
            assert_eq!(rest, stored, "{case}: {name}");
        }
    }
}

#[test]
fn machine_of_unproven_identity_continues_its_cycle_but_queues_with_a_new_nonce() {
    let no_hardware = new_fingerprint("id", "", "web-1", "ip-1");
    let template_holder =
        LockSlotHolder { nonce: TEMPLATE_NONCE.to_owned(), ..claims::holder("id") };
    for Situation { name, state: stored, .. } in situations_stored_by(&no_hardware) {
        let state = adopt_state(Some(stored.clone()), &startup_facts(no_hardware.clone(), 2, NOON));
        assert_eq!(state.phase, stored.phase, "{name}");
        assert_eq!(state.nonce != TEMPLATE_NONCE, is_in_queue(&stored), "{name}");
        let forgotten = state.identity.unwrap().nonce_matching_holder(&template_holder).is_none();
        assert_eq!(forgotten, is_in_queue(&stored), "{name}");
    }
}

#[test]
fn identical_clones_queue_with_different_nonces_and_recognise_only_their_own_slots() {
    let steady = idle_state(now(NOON, 0));
    let queued = State { phase: Phase::Queued { job: job(None) }, ..steady.clone() };
    assert!(
        starts_new_slot_request(&steady, &queued) && !starts_new_slot_request(&queued, &queued)
    );
    let mut state = queued;
    renew_slot_request_nonce(&mut state, "first".to_owned(), template_fingerprint());
    renew_slot_request_nonce(&mut state, "second".to_owned(), template_fingerprint());
    assert_eq!(state.nonce, "second");
    let identity = state.identity.unwrap();
    for (nonce, boot_id, own) in [
        ("first", "a boot", true),
        ("fleet-lock", "first", true),
        ("of a copy", "a boot", false),
        ("fleet-lock", "of a copy", false),
        // Clones made under version 0.1 share the initial nonce, so it does not identify a machine.
        (&steady.nonce, "a boot", false),
    ] {
        let holder =
            LockSlotHolder { nonce: nonce.into(), boot_id: boot_id.into(), ..claims::holder("id") };
        assert_eq!(identity.nonce_matching_holder(&holder).is_some(), own, "{nonce}, {boot_id}");
    }
}

#[test]
fn only_the_provisioning_reboot_is_not_reported_as_an_outage() {
    let first = || startup_facts(template_fingerprint(), 1, NOON);
    let installed = adopt_state(None, &first());
    let cloud = adopt_state(None, &AgentStartupFacts { cloud_instance: true, ..first() });
    let other = startup_facts(new_fingerprint("id", "mac-0", "web-0", "ip-0"), 9, NOON - 86_400);
    let clone = adopt_state(Some(adopt_state(None, &other)), &first());
    let mut after_a_cycle = cloud.clone();
    renew_slot_request_nonce(&mut after_a_cycle, "nonce".to_owned(), template_fingerprint());
    let rebooted = |state: &State, in_boot, minutes: i64| {
        let state = adopt_state(
            Some(state.clone()),
            &startup_facts(template_fingerprint(), in_boot, NOON + 60 * minutes),
        );
        State { boot_id: boot(in_boot), ..state }
    };
    for (case, state, minutes, reported) in [
        ("cloud-init's first reboot", &cloud, 5, false),
        ("the same after a restart of the agent", &rebooted(&cloud, 1, 1), 5, false),
        ("a clone's first reboot", &clone, 5, false),
        ("an hour later", &cloud, 60, true),
        ("the second reboot", &rebooted(&cloud, 2, 1), 5, true),
        ("after a cycle", &after_a_cycle, 5, true),
        ("neither a clone nor a cloud instance", &installed, 5, true),
    ] {
        assert_eq!(rebooted(state, 3, minutes).outage.is_some(), reported, "{case}");
    }
}

#[test]
fn fingerprint_uses_only_persistent_mac_addresses() {
    const LOCAL: &str = "52:54:00:00:00:01";
    const VENDOR: &str = "00:1b:21:00:00:01";
    let nspawn = Some("systemd-nspawn");
    for (case, address, assigned, files, container, expected) in [
        ("a virtual machine", LOCAL, "0", "device/x", None, LOCAL),
        ("random by the kernel", LOCAL, "1", "device/x", None, ""),
        ("set by configuration", LOCAL, "3", "device/x", None, ""),
        ("all zero", "00:00:00:00:00:00", "0", "device/x", None, ""),
        ("in a bond", LOCAL, "3", "device/x bonding_slave/perm_hwaddr", None, VENDOR),
        ("a board with an address of its own", VENDOR, "0", "device/of_node", None, VENDOR),
        ("a board without", LOCAL, "0", "device/of_node", None, ""),
        ("an SR-IOV function", LOCAL, "0", "device/physfn", None, ""),
        ("a veth on a host", LOCAL, "3", "", None, ""),
        ("a container's uplink", LOCAL, "3", "", nspawn, LOCAL),
        ("a random uplink", LOCAL, "1", "", Some("lxc"), ""),
        ("a nested container's veth", LOCAL, "3", "master", nspawn, ""),
        ("in Podman", LOCAL, "3", "", Some("podman"), ""),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let file = dir.path().join("eth0").join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{text}\n")).unwrap();
        };
        let attributes = [
            ("address", address),
            ("addr_assign_type", assigned),
            ("ifindex", "2"),
            ("iflink", "7"),
        ];
        for (name, text) in
            attributes.into_iter().chain(files.split_whitespace().map(|name| (name, VENDOR)))
        {
            write(name, text);
        }
        assert_eq!(stable_mac_addresses(dir.path(), container), word_set(expected), "{case}");
    }
    assert_eq!(stable_mac_addresses(Path::new("/nonexistent"), None), word_set(""));
}
