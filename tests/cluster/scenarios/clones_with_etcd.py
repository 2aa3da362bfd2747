"""Clones of a machine that has run never go down together and leave their template's slot alone, and `doctor` names a
duplicate machine id. A `leave` that fails leaves the agent running.
"""

from lab.clones import Clones
from lab.fleet import Lab
from lab.node import Node


def scenario(lab: Lab) -> None:
    store, template = lab.boot(["etcd-1", "web-1"], members=1, with_workloads=False)
    store.run("systemctl", "stop", "lockkeeperd")
    lab.install([template])
    lab.configure(template, interval="1h", settle="1s")
    clones = Clones(lab, template)
    clones.copied_in_the_queue()
    clones.copied_with_the_slot()
    clones.fixed_as_doctor_says()
    clones.first_reboot_is_excused()
    leave_fails(store, template)


def leave_fails(store: Node, node: Node) -> None:
    store.power_cut()
    done = node.rebootctl("leave", check=False)
    assert done.returncode != 0, done
    assert node.enter("systemctl", "is-active", "lockkeeperd", check=False).stdout == "active\n", done
    assert "has not left" in done.stderr, done
