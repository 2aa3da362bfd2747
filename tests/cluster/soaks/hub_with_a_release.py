"""An agent and a hub of the third baseline, commit 62f15bc3, work with those of this version, in both directions. The upgrade
keeps the hub's store and its machines' rights, and takes the administrator's token away from the agent that had it.
"""

import json

from lab import hubs
from lab.fleet import CONFIG, Lab, each
from lab.node import Node
from lab.repo import Kind
from lab.wait import until
from soaks.fleet_with_a_release import BUILT, install

PACKAGES = {"lab-app": Kind.SERVICE}


def scenario(lab: Lab) -> None:
    [released] = BUILT.glob("62f15bc/lockkeeper_*.deb")
    hub, old, new = nodes = lab.boot(["hub", "old", "new"], members=0, with_workloads=False, fresh=True)
    lab.offer("1.0", PACKAGES)
    each([hub, old], lambda node: install(node, released))
    install(new, lab.deb)
    lab.install(nodes, PACKAGES)
    hubs.install(hub, released)
    hub.write(CONFIG, hubs.SHORT_TIMES)
    printed = hubs.run(hub, "init", "--address", hub.address, "--join")
    hub.rebootctl("init", "--window", "any")
    each([old, new], lambda node: hubs.join(node, printed, "--window", "any"))
    assert not hubs.as_group_member(hub, "set-max", "1"), "the baseline has this fault"
    update(lab, nodes, "2.0", halts=new, resumes=old)

    old.rebootctl("halt", "--reason", "across the upgrade")
    install(hub, lab.deb)
    hubs.install(hub, lab.deb)
    assert "only an administrator" in hubs.as_group_member(hub, "set-max", "1000")
    hub.rebootctl("set-max", "1")
    assert "strict = true" in new.rebootctl("doctor", check=False).stdout
    assert "across the upgrade" in new.rebootctl("resume").stdout
    update(lab, nodes, "3.0", halts=old, resumes=new)

    hub.script("sed -i '/^.auth./a strict = true' /etc/lockkeeper-hub/hub.toml; systemctl restart lockkeeper-hub")
    hub.rebootctl("config", "set", "packages.deny", "another", "--fleet")
    update(lab, nodes, "4.0", halts=old, resumes=old)
    assert json.loads(old.rebootctl("history", "--json").stdout)
    assert len(json.loads(old.rebootctl("nodes", "--json").stdout)) == len(nodes)
    lab.say(hubs.run(hub, "status"))


def update(lab: Lab, nodes: list[Node], version: str, halts: Node, resumes: Node) -> None:
    halts.rebootctl("halt", "--reason", "not yet")
    lab.offer(version, PACKAGES)
    each(nodes, Node.look)
    until("all wait for the halt", lambda: all(node.explain()["verdict"]["code"] == "halted" for node in nodes), 90)
    resumes.rebootctl("resume")
    hubs.one_at_a_time(nodes, version, PACKAGES)
    lab.say(f"all run {version}")
