"""What must hold for clones of a machine that has run, whichever lock they use."""

from __future__ import annotations

import json
import os
from collections.abc import Callable

from . import etcd, host, workloads
from .fleet import Lab, cycle_paused, each, wait_until_paused
from .node import Node
from .wait import until

AT_REST = {"steady", "probing", "queued", "leaving"}
COPIED = ("/etc/lockkeeper", "/var/lib/lockkeeper", "/var/lib/lockkeeper-executor")
DUPLICATE = "duplicate-machine-id"


class Clones:
    """A running, configured template, and two machines that get its disk: `twin` with its machine id, `sibling` without."""

    def __init__(self, lab: Lab, template: Node) -> None:
        self.lab = lab
        self.template = template
        self.twin, self.sibling = lab.node("web-2"), lab.node("web-3")
        for node in (self.twin, self.sibling):
            etcd.no_member(node)
            workloads.without_engines(node)
        self.twin.write("/etc/machine-id", template.read("/etc/machine-id"))

    def boot_copies(self, *clones: Node) -> None:
        """Boots the clones from the template's disk as it is now."""
        for clone in clones:
            clone.power_cut()
            for directory in COPIED:
                host.command("rm", "-rf", clone.path(directory))
                host.command("cp", "-a", self.template.path(directory), clone.path(directory))
            clone.start()
        each(clones, Node.wait_up)
        for clone in clones:
            until(f"the agent runs on {clone.name}", clone.status)

    def copied_in_the_queue(self) -> None:
        """The template and its twin want a reboot at the same moment."""
        template, twin = self.template, self.twin
        template.rebootctl("halt", "--reason", "cloning")
        template.rebootctl("reboot", "--now")
        until("the template waits for a slot", lambda: template.phase() == "queued")
        self.boot_copies(twin)
        twin.rebootctl("reboot", "--now")
        until("the twin has asked for a slot", lambda: "→ queued" in twin.journal("-u", "lockkeeperd") or twin.phase() == "queued")
        self.reboot_in_turn([template, twin], lambda: template.rebootctl("resume"))
        self.lab.say("copied in the queue: one after the other")

    def copied_with_the_slot(self) -> None:
        """The clones leave the template's slot alone. The template releases it, under another name and address."""
        template, clones = self.template, [self.twin, self.sibling]
        boot = template.boot_id
        with cycle_paused(template):
            template.rebootctl("reboot", "--now")
            wait_until_paused(template)
            self.boot_copies(*clones)
            for clone in clones:
                until(f"{clone.name} is at rest", lambda node=clone: node.phase() == "steady")
                assert holders(clone) == [template.name], f"{clone.name} has released the template's slot"
                found = {verdict["code"] for verdict in clone.verdicts()}
                assert "cycle-abandoned" in found and "down-without-slot" not in found, found
            self.duplicate_is_reported()
            network = "/etc/systemd/network/10-host0.network"
            moved = template.address.rsplit(".", 1)[0] + ".200"
            template.write(network, template.read(network).replace(template.address, moved))
            template.write("/etc/hostname", "shop-1\n")
        until("the template is back", lambda: template.boot_id not in (boot, None) and template.phase() == "steady", 90)
        assert template.status()["name"] == "shop-1" and moved in template.enter("ip", "address").stdout
        assert template.status()["last_cycle"]["ended"] == "done" and holders(template) == []
        self.lab.say("copied with the slot: only the template, renamed and moved, has released it")

    def duplicate_is_reported(self) -> None:
        """Every machine's `doctor` and `nodes` name the two that share an id, and only those."""
        for node in (self.template, self.twin, self.sibling):
            finding = until(f"doctor on {node.name} finds the duplicate", lambda node=node: findings(node).get(DUPLICATE))
            assert "web-1" in finding["text"] and "web-2" in finding["text"] and "web-3" not in finding["text"], finding
        assert "duplicate machine id" in self.sibling.rebootctl("nodes").stdout
        until("the twin's agent reports it too", lambda: DUPLICATE in {verdict["code"] for verdict in self.twin.verdicts()})

    def fixed_as_doctor_says(self) -> None:
        """With an id of its own the twin is a machine like any other, and the report ends."""
        self.twin.script(findings(self.twin)[DUPLICATE]["commands"][0])
        assert self.twin.status()["node"] != self.template.status()["node"]

        def cleared() -> bool:
            self.template.rebootctl("check")
            return DUPLICATE not in findings(self.template)

        until("the duplicate is no longer reported", cleared)
        assert len(json.loads(self.template.rebootctl("nodes", "--json").stdout)) == 3
        self.lab.say("the twin has its own machine id")

    def first_reboot_is_excused(self) -> None:
        """cloud-init installs lockkeeper on a new instance, and then reboots it."""
        node = self.sibling
        node.write("/var/lib/cloud/data/instance-id", f"i-{os.urandom(4).hex()}\n")
        node.script("systemctl stop lockkeeperd; rm /var/lib/lockkeeper/state.json; systemctl start lockkeeperd")
        boot = node.boot_id
        node.enter("reboot", check=False)
        until("the agent is back", lambda: node.status()["boot_id"] != boot)
        assert "down-without-slot" not in findings(node)

    @staticmethod
    def reboot_in_turn(nodes: list[Node], begin: Callable[[], object]) -> None:
        """After `begin`, each node reboots, and never two are out of service."""
        boots = {node.name: node.boot_id for node in nodes}
        begin()

        def done() -> bool:
            phases = {node.name: node.phase() for node in nodes}
            # A machine in the phase `releasing` may have released its slot already.
            assert sum(phase not in {*AT_REST, "releasing", ""} for phase in phases.values()) < 2, f"down together: {phases}"
            waiting = [node for node in nodes if node.boot_id == boots[node.name]]
            if len(waiting) == 1 and set(phases.values()) == {"steady"}:
                # Ends the pause of the machine that was refused.
                waiting[0].rebootctl("reboot", "--now")
            return not waiting and set(phases.values()) == {"steady"}

        until("all have rebooted", done, 120, 0.1, lambda: {node.name: node.phase() for node in nodes})


def findings(node: Node) -> dict[str, dict]:
    """The findings of `doctor`, by code."""
    report = json.loads(node.rebootctl("doctor", "--json", check=False).stdout)
    return {finding["code"]: finding for finding in report["findings"]}


def holders(node: Node) -> list[str]:
    """The host names of the slot holders, as this node reads them from the lock."""
    return [holder["name"] for holder in node.status()["locks"][0]["holders"]]
