"""Two hundred updates with a reboot on four machines full of harmless noise: not one alarm. Then twenty bad updates
among the same noise: each is found, named and undone. LOCKKEEPER_LAB_UPDATES=GOOD,BAD sets other numbers.
"""

import os

from lab import machine_state, workloads
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until
from scenarios import harmless_noise as noise

NODES = ("web-1", "web-2", "web-3", "web-4")
GOOD, BAD = (int(number) // len(NODES) for number in os.environ.get("LOCKKEEPER_LAB_UPDATES", "200,20").split(","))
SET = noise.KERNEL | {noise.APP: Kind.SERVICE}


def scenario(lab: Lab) -> None:
    # Each on its own: a fleet would take its turns.
    nodes = lab.boot(NODES, members=1, with_workloads=False, engines=True, suite="trixie")
    each(nodes, workloads.configure_podman)
    lab.offer("1.0", SET)
    lab.install(nodes, ["lockkeeper", *SET])
    for node in nodes:
        noise.start(node)
        # Nobody does anything by hand after these boots, so what comes late waits for nobody.
        node.write("/srv/once/people", "")
    each(nodes, lambda node: lab.configure(node, strategy="reboot", interval="1h", verify_timeout="60s"))
    for number in range(2, GOOD + 2):
        lab.offer(f"{number}.0", noise.KERNEL)
        each(nodes, lambda node, version=f"{number}.0": good(node, version))
        lab.say(f"{(number - 1) * len(nodes)} updates, no alarm")
    each(nodes, lambda node: lab.configure(node, strategy="reboot", interval="1h", verify_timeout="30s"))
    for number in range(GOOD + 2, GOOD + BAD + 2):
        captures = each(nodes, machine_state.capture)
        lab.offer(f"{number}.0", noise.KERNEL | {noise.APP: Kind.BAD_SERVICE})
        each(nodes, lambda node: bad(node, f"{GOOD + 1}.0"))
        for capture in captures:
            capture.assert_restored()
        lab.say(f"{(number - GOOD - 1) * len(nodes)} bad updates, all undone")


def halt(node: Node) -> str:
    """Why the node has halted itself, if it has."""
    return (node.status()["locks"][0]["halt"] or {}).get("reason", "")


def good(node: Node, version: str) -> None:
    """The update is installed and kept."""
    node.look()

    def done() -> bool:
        return on(node, version, noise.KERNEL) and node.phase() == "steady"

    until(f"{node.name} is at {version}", done, 300, 1, lambda: (node.phase(), node.explain()))
    assert not halt(node), f"{node.name} at {version}: {halt(node)}"


def bad(node: Node, before: str) -> None:
    """The update is undone, and the halt names what failed and nothing else."""
    node.look()

    def done() -> bool:
        return node.boot_id is not None and node.phase() == "steady" and bool(halt(node))

    until(f"{node.name} has undone it", done, 300, 1, lambda: (node.phase(), node.explain()))
    assert on(node, before, noise.KERNEL) and on(node, "1.0", [noise.APP]), node.versions([*SET])
    assert halt(node).startswith(f"{noise.APP}.service is failed (exit-code)"), halt(node)
    node.rebootctl("resume")
