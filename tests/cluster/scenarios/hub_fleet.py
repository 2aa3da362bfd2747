"""Machines whose lock is a hub: two that were cloned with one machine id never go together, a halt from any of
them keeps all from an update until any of them resumes, and an update that fails stops at the first, also after `resume`.
"""

import shutil

from lab import etcd, machine_state, workloads
from lab.cli import hub_of
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import always, until

OUT_OF_SERVICE = {"draining", "recording", "applying", "deciding", "rebooting", "restoring", "verifying", "undoing", "failed"}
SET = {"lab-kernel": Kind.REBOOT, "lab-app": Kind.SERVICE}
BAD = {"lab-app": Kind.BAD_SERVICE}
HUB = """
listen = "0.0.0.0:3333"
store = "embedded"
"""
SETTINGS = """
strategy = "fleet-lock"
[fleet_lock]
url = "http://{hub}:3333"
interval = "1s"
[check]
first = "1s"
interval = "1m"
spread = "0s"
[drain]
wait = "1s"
[verify]
grace = "3s"
settle = "2s"
timeout = "15s"
[schedule]
min_remaining = "0s"
[packages]
origins = "all"
"""


def scenario(lab: Lab) -> None:
    nodes = [lab.node(name, fresh=name == "hub") for name in ("web-1", "web-2", "web-3", "hub")]
    *webs, hub = nodes
    nodes[1].write("/etc/machine-id", nodes[0].read("/etc/machine-id"))
    for node in nodes:
        etcd.no_member(node)
        workloads.without_engines(node)
        node.start()
    each(nodes, Node.wait_up)
    lab.offer("1.0", SET)
    with_hub(lab, hub)
    lab.install(webs, ["lockkeeper", *SET])
    assert webs[0].id == webs[1].id != webs[2].id
    for node in webs:
        node.write("/etc/lockkeeper/lockkeeper.toml", SETTINGS.format(hub=hub.address))
    each(webs, lambda node: node.run("systemctl", "restart", "lockkeeperd.service"))
    lab.prompt_checks(webs)

    webs[0].rebootctl("halt", "--reason", "the shop has a sale")
    lab.offer("1.1", SET)
    nobody_begins(lab, webs, "1.0")
    for node in webs:
        said = node.rebootctl("status").stdout
        assert "HALTED" in said and "the shop has a sale" in said, said
        assert node.explain()["verdict"]["code"] == "halted", node.explain()
    webs[2].rebootctl("resume")
    order = one_at_a_time(webs, "1.1")
    lab.say(f"one after another, two of them clones: {', '.join(order)}")

    before = {node.name: machine_state.capture(node) for node in webs}
    lab.offer("2.0", BAD)
    halt = until("the group is halted", lambda: webs[0].status()["locks"][0]["halt"], 90, 0.3)
    lab.say(f"halted by {halt['by']}: {halt['reason']}")
    first = next(node for node in webs if node.name == halt["by"])
    others = [node for node in webs if node is not first]
    until("it is back on 1.1", lambda: first.phase() == "steady" and on(first, "1.1", SET), 90)
    before[first.name].assert_restored()
    assert "lab-app 2.0 stays quarantined" in others[0].rebootctl("resume").stdout
    nobody_begins(lab, webs, "1.1")
    assert {node.explain()["verdict"]["code"] for node in others} <= {"quarantined", "checking"}
    lab.offer("2.1", SET)
    each(others, Node.look)
    one_at_a_time(webs, "2.1")
    until("the entry ends", lambda: "nothing is quarantined" in first.rebootctl("quarantine").stdout, 30, 0.5)


def with_hub(lab: Lab, node: Node) -> None:
    """The hub's package alone, on a machine that has nothing else of ours."""
    shutil.copy2(hub_of(lab.deb), node.path("/root/hub.deb"))
    node.script("apt-get -q update && apt-get -qy install /root/hub.deb", timeout=180)
    node.write("/etc/lockkeeper-hub/hub.toml", HUB)
    node.run("systemctl", "restart", "lockkeeper-hub.service")


def nobody_begins(lab: Lab, nodes: list[Node], version: str) -> None:
    """They stay as they are, though each has looked for updates twice more."""
    seen = {node.name: lab.checks(node) for node in nodes}
    always(
        f"nobody leaves {version}",
        lambda: all(node.phase() not in OUT_OF_SERVICE and on(node, version, SET) for node in nodes),
        lambda: all(lab.checks(node) >= seen[node.name] + 2 for node in nodes),
    )


def one_at_a_time(nodes: list[Node], version: str) -> list[str]:
    """All take this version, never two at once; the order."""
    order: list[str] = []

    def done() -> bool:
        out = [node.name for node in nodes if node.phase() in OUT_OF_SERVICE]
        assert len(out) < 2, f"out of service together: {out}"
        order.extend(name for name in out if name not in order)
        return all(node.phase() == "steady" and on(node, version, SET) for node in nodes)

    until(f"all are on {version}", done, 240, 0.2, lambda: {node.name: node.phase() for node in nodes})
    return order
