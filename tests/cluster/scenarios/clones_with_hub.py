"""With a hub, too, clones of a machine that has run never go down together and leave their template's slot alone, and
`doctor` names a duplicate machine id. A slot that a restored hub brings back is released by its machine.
"""

import shutil

from lab import etcd, workloads
from lab.cli import hub_of
from lab.clones import Clones, holders
from lab.fleet import CONFIG, Lab, cycle_paused, each, wait_until_paused
from lab.node import Node
from lab.wait import until

TOKEN = "a-token-of-the-clones-scenario\n"
HUB = """
listen = "0.0.0.0:3333"
store = "embedded"
auth.token_file = "/etc/lockkeeper-hub/token"
"""
SETTINGS = """
strategy = "fleet-lock"
fleet_lock = {{ url = "http://{hub}:3333", interval = "1s", token_file = "/etc/lockkeeper/token" }}
check = {{ first = "1s", interval = "1h", spread = "0s" }}
drain.wait = "1s"
verify.settle = "1s"
packages.origins = "all"
"""
STORE = "/var/lib/lockkeeper-hub/slots.redb"


def scenario(lab: Lab) -> None:
    nodes = hub, template = [lab.node("hub", fresh=True), lab.node("web-1")]
    for node in nodes:
        etcd.no_member(node)
        workloads.without_engines(node)
        node.start()
    each(nodes, Node.wait_up)
    shutil.copy2(hub_of(lab.deb), hub.path("/root/hub.deb"))
    hub.script("apt-get -q update && apt-get -qy install /root/hub.deb", timeout=180)
    hub.write("/etc/lockkeeper-hub/hub.toml", HUB)
    hub.write("/etc/lockkeeper-hub/token", TOKEN, 0o640)
    hub.script("chgrp lockkeeper-hub /etc/lockkeeper-hub/token; systemctl restart lockkeeper-hub")
    lab.install([template])
    template.write(CONFIG, SETTINGS.format(hub=hub.address))
    template.write("/etc/lockkeeper/token", TOKEN, 0o640)
    template.script("chgrp lockkeeper /etc/lockkeeper/token; systemctl restart lockkeeperd")

    clones = Clones(lab, template)
    clones.copied_in_the_queue()
    clones.copied_with_the_slot()
    clones.fixed_as_doctor_says()
    slot_comes_back(hub, template)


def slot_comes_back(hub: Node, node: Node) -> None:
    """The hub's store is restored from a backup in which the node holds the slot."""
    with cycle_paused(node):
        node.rebootctl("reboot", "--now")
        wait_until_paused(node)
        hub.script(f"systemctl stop lockkeeper-hub; cp -a {STORE} /root/backup; systemctl start lockkeeper-hub")
        node.rebootctl("cancel")
    until("it has released the slot", lambda: node.phase() == "steady")
    hub.script(f"systemctl stop lockkeeper-hub; cp -a /root/backup {STORE}; systemctl start lockkeeper-hub")
    # No `status` meanwhile: the agent must learn of the slot from the hub's refusal.
    node.rebootctl("reboot", "--now")
    until("the agent finds its old slot", lambda: "which it no longer needs" in node.journal("-u", "lockkeeperd"))
    node.rebootctl("cancel")
    until("the slot is free", lambda: holders(node) == [])
