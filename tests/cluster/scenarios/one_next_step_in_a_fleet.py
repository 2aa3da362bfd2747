"""A fleet with etcd loses its machines in one way after another. Its administrator reads `rebootctl nodes` on a machine that
is well, and types the one step there literally. Each time, patching goes on.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from lab import terminal
from lab.fleet import Lab, each
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-tool": Kind.PLAIN}


def scenario(lab: Lab) -> None:
    desk, *others = nodes = lab.boot(["web-1", "web-2", "web-3", "web-4"], members=1, with_workloads=False)
    lab.offer("1.0", PACKAGES)
    lab.install(nodes, ["lockkeeper", *PACKAGES])
    each(nodes, lab.configure)
    cases: list[Callable[[Node], str]] = [slot_is_left_taken, dies_in_its_cycle, falls_silent]
    for version, (case, node) in enumerate(zip(cases, others, strict=True), start=2):
        type_the_step(lab, desk, case(node))
        lab.offer(f"{version}.0", PACKAGES)
        lab.wait_updated([one for one in nodes if one.powered], f"{version}.0", PACKAGES)


def steps(node: Node) -> list[str]:
    return re.findall(r"^ +\$ (.*?)\s*$", terminal.without_colour(terminal.run(node, "nodes")), re.MULTILINE)


def type_the_step(lab: Lab, desk: Node, expected: str) -> None:
    until(f"the only step is {expected}", lambda: steps(desk) == [expected], 180, 2, lambda: terminal.run(desk, "nodes"))
    lab.say(f"{expected}: {desk.script(expected).strip()}")
    until("no step is left", lambda: not steps(desk), 60, 2, lambda: terminal.run(desk, "nodes"))


def slot_is_left_taken(node: Node) -> str:
    node.write("/etc/lockkeeper/conf.d/messages.toml", 'notify.mail_to = "root"\n')
    node.script("systemctl restart lockkeeperd; rebootctl lock --expected 1s")
    return f"rebootctl unlock {node.id}"


def dies_in_its_cycle(node: Node) -> str:
    node.write("/etc/lockkeeper/conf.d/slow.toml", 'lock.expected = "1m"\ndrain.wait = "1h"\n')
    node.script("systemctl reload lockkeeperd; rebootctl reboot --now")
    until("it drains", lambda: node.phase() == "draining")
    node.power_cut()
    return f"rebootctl forget {node.id}"


def falls_silent(node: Node) -> str:
    node.power_cut()
    return f"rebootctl forget {node.id}"
