"""A machine and its hub go back to 0.4, commit 43d63fe9, between cycles. They keep the log, the quarantine and a halt, roll back
what this version has installed, take the next update, and can be upgraded again.

`scripts/released-package` builds the old package.
"""

import json
from pathlib import Path

from lab import hubs
from lab.fleet import Lab
from lab.node import Node
from lab.server import CYCLE_TIMEOUT, Server
from lab.wait import until
from soaks.fleet_with_a_release import BUILT, install, is_new, switch


def scenario(lab: Lab) -> None:
    [released] = BUILT.glob("43d63fe/lockkeeper_*.deb")
    single_machine(lab, released)
    hub(lab, released)


def stored(node: Node) -> tuple[object, ...]:
    """The data that must outlast a change of version."""
    log, quarantine = (json.loads(node.rebootctl(command, "--json").stdout) for command in ("log", "quarantine"))
    assert not log["unreadable"], log
    halts = [lock["halt"] and lock["halt"]["reason"] for lock in node.status()["locks"]]
    return len(log["entries"]), [entry["id"] for entry in quarantine["entries"]], halts


def single_machine(lab: Lab, released: Path) -> None:
    server = Server(lab, "web-server", fresh=True)
    node, packages = server.node, server.packages
    install(node, lab.deb)
    server.offer(packages.updates_of(["redis-server"]))
    assert not server.roll_back()
    server.offer(packages.updates_of(["nginx"]))
    before = server.capture()
    server.update()
    server.offer(packages.updates_of(["openssh-server"]))
    node.rebootctl("halt", "--reason", "going back")
    server.stage()
    data, updated = stored(node), server.capture()
    assert all(data), data

    switch(node, released)
    of_lockkeeper = updated.differences()
    assert not is_new(node) and stored(node) == data, (stored(node), data)
    lab.say("0.4 has the log, the quarantine and the halt")

    last = node.state()["last"]
    node.rebootctl("rollback", "--yes", "--now")
    server.offer({})
    node.rebootctl("resume")
    until("it is rolled back", lambda: node.state()["last"] != last and node.phase() == "steady", CYCLE_TIMEOUT, 0.3, node.explain)
    before.assert_restored(*of_lockkeeper)
    lab.say("0.4 has rolled back the update that this version had installed")

    server.offer(packages.updates_of(["openssh-server"]))
    server.update()
    data = stored(node)
    switch(node, lab.deb)
    assert is_new(node) and stored(node) == data, (stored(node), data)
    node.stop()


def hub(lab: Lab, released: Path) -> None:
    [node] = lab.boot(["hub"], members=0, with_workloads=False, fresh=True)
    install(node, lab.deb)
    hubs.install(node, lab.deb)
    hubs.run(node, "init", "--address", node.address, "--join")
    node.rebootctl("quarantine", "add", "nginx=9.9", "--reason", "it is bad")
    node.rebootctl("halt", "--reason", "going back")
    until("the machine knows of the halt", lambda: node.status()["locks"][0]["halt"], 30)
    data = stored(node)
    for package in (released, lab.deb):
        switch(node, package)
        hubs.install(node, package)
        until("the hub answers", lambda: node.rebootctl("history", check=False).returncode == 0, 60, 1, node.explain)
        until("the hub has its data", lambda: stored(node) == data, 60, 1, node.explain)
        node.rebootctl("set-max", "2" if package == released else "1")
