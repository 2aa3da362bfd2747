"""Without a quorum in etcd nothing reboots and nothing is installed; `status` and `explain` say why and since when.
With one of three members dead nothing reboots either, since one more would cost the quorum; `explain` names the member.
When all are back, the update goes on by itself, and keeps all promises of a rolling update.
"""

from lab.fleet import Lab, each, on
from lab.node import Node
from lab.promises import judge
from lab.wait import always, until

TIMEOUT = 150


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    nodes = lab.fleet()
    assert not any(lab.missing(node) for node in nodes)
    *others, dead = nodes
    before = {node.name: node.boot_id for node in nodes}

    with lab.observe(nodes) as observer:
        each(nodes[1:], lambda node: node.run("systemctl", "stop", "etcd.service"))
        lab.offer("2.0", lab.SET)
        without_quorum(lab, nodes, before)

        nodes[1].run("systemctl", "start", "etcd.service")
        for node in others:
            until(f"{node.name} names the dead member", lambda n=node: names(n, dead), 60, 0.05, node.explain)
        nothing_changes(lab, others, before)
        assert dead.boot_id == before[dead.name], "the dead member's node has rebooted"
        lab.say(f"with one dead member all stay: {others[0].rebootctl('explain').stdout.strip()}")

        dead.run("systemctl", "start", "etcd.service")
        lab.wait_updated(nodes, "2.0", lab.SET, TIMEOUT)
        promises = judge(lab, nodes, observer, "2.0", lab.SET)

    observer.check()
    broken = [f"{p.text}: {p.seen}" for p in promises if not p.kept]
    assert not broken, broken


def without_quorum(lab: Lab, nodes: list[Node], before: dict[str, str | None]) -> None:
    """All stage the update, wait, and say why."""
    each(nodes, Node.look)
    for node in nodes:
        until(f"{node.name} says why it waits", lambda n=node: store_problem(n), 60, seen=node.explain)
    nothing_changes(lab, nodes, before)
    for node in nodes:
        assert node.status()["staged"], "staging goes on without etcd"
        for said in (node.rebootctl("status", check=False).stdout, node.rebootctl("explain").stdout):
            assert "lock store" in said and "since" in said, said
    lab.say(f"without a quorum all wait: {nodes[0].rebootctl('explain').stdout.strip()}")


def nothing_changes(lab: Lab, nodes: list[Node], before: dict[str, str | None]) -> None:
    """They are in the boot from `before` and on the old set, though each has checked twice more."""
    seen = {node.name: lab.checks(node) for node in nodes}
    always(
        "no node reboots or installs anything",
        lambda: all(node.boot_id == before[node.name] and on(node, "1.0", lab.SET) for node in nodes),
        lambda: all(lab.checks(node) >= seen[node.name] + 2 for node in nodes),
    )


def store_problem(node: Node) -> bool:
    """Does `explain` name the lock store, with a time?"""
    return any(v.get("code") == "lock-store-unreachable" and v.get("since") for v in node.verdicts())


def names(node: Node, dead: Node) -> bool:
    """Does `explain` say that this member of etcd is why?"""
    return any(dead.name in v["text"] and "etcd" in v["text"] for v in node.verdicts())
