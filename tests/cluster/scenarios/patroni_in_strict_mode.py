"""With Patroni's synchronous_mode_strict, no machine goes down if the cluster would have no synchronous standby without
it. The others reboot, and the writes go on.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator

from lab.cases import run_cases
from lab.clusters import BASE, Patroni
from lab.fleet import Lab
from lab.node import Node
from lab.wait import until

REASON = "writes would stop without .*synchronous_mode_strict.*Add a replica"
# Patroni 3.0 has no quorum mode.
MODES = ("true",) if BASE == "clusters" else ("true", "quorum")


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    cluster = Patroni(lab)
    # Patroni notices a lost standby, and applies new settings, once in each loop.
    configure(cluster, loop_wait="2", synchronous_mode="true", synchronous_mode_strict="true")
    for node in cluster.nodes:
        node.rebootctl("hooks", "enable", "patroni")
    cases = [one_standby_is_enough, tags_decide_who_is_a_standby, lagging_replica_is_no_standby, pair_waits]
    run_cases(lab, cases, lambda case: case(cluster))


def configure(cluster: Patroni, **settings: str) -> None:
    options = [f"--set={key}={value}" for key, value in settings.items()]
    cluster.nodes[0].run("patronictl", "-c", Patroni.CONFIG, "edit-config", "--force", *options)


def by_role(cluster: Patroni) -> list[Node]:
    """The leader comes first."""
    return sorted(cluster.nodes, key=lambda node: not cluster.leads(node))


def wait_for_standbys(cluster: Patroni, count: int) -> None:
    leader = cluster.leader()

    def roles() -> list[str]:
        return [member["role"] for member in json.loads(cluster.lab.net.http(leader.address, 8008, "/cluster")[1])["members"]]

    until(f"{count} replicas are synchronous", lambda: sum(role.endswith("_standby") for role in roles()) == count, 60, 1, roles)


def wait_until_free(cluster: Patroni, node: Node) -> None:
    until(f"{node.name} may go", lambda: not cluster.objection(node), 30, 1, lambda: cluster.objection(node))


def has_rebooted(node: Node, boots: int) -> bool:
    return node.boots > boots and node.phase() == "steady"


@contextlib.contextmanager
def tagged(node: Node, **tags: object) -> Iterator[None]:
    node.script(f"echo 'tags: {json.dumps(tags)}' >> {Patroni.CONFIG}; systemctl reload patroni")
    try:
        yield
    finally:
        node.script(f"sed -i '$d' {Patroni.CONFIG}; systemctl reload patroni")


def one_standby_is_enough(cluster: Patroni) -> None:
    """Even if synchronous_node_count asks for two. A reboot takes more than 15 seconds."""
    for mode in MODES:
        configure(cluster, synchronous_mode=mode, synchronous_node_count="2")
        wait_for_standbys(cluster, 2)
        leader = cluster.leader()
        with cluster.writing() as writes:
            boots = leader.boots
            leader.rebootctl("send-need-reboot")
            until("the leader has rebooted", lambda node=leader, boots=boots: has_rebooted(node, boots), 120, 1, leader.explain)
        cluster.lab.say(f"  synchronous_mode {mode}: the longest pause {writes.longest_pause:.1f} s")
        assert not writes.lost and writes.longest_pause < 15, writes
        cluster.wait_well()
    configure(cluster, synchronous_node_count="1")


def tags_decide_who_is_a_standby(cluster: Patroni) -> None:
    leader, standby, other = by_role(cluster)
    for mode in MODES:
        configure(cluster, synchronous_mode=mode)
        for tags in ({"nosync": True}, {"replicatefrom": standby.name}):
            with tagged(other, **tags):
                for node in (leader, standby):
                    cluster.wait_for_objection(node, REASON)
                wait_until_free(cluster, other)
            cluster.wait_well()
    with tagged(standby, nofailover=True), tagged(other, nosync=True):
        cluster.wait_for_objection(leader, "no replica may take over")
    cluster.wait_well()


def lagging_replica_is_no_standby(cluster: Patroni) -> None:
    """A replica with the tag nofailover may lag, and is a standby while it does not."""
    leader, standby, other = by_role(cluster)
    with tagged(other, nofailover=True):
        until("the tag is published", lambda: "nofailover" in leader.run("patronictl", "-c", Patroni.CONFIG, "list").stdout, 30, 1)
        cluster.wait_well()
        with cluster.behind(other):
            cluster.wait_for_objection(standby, REASON)
    cluster.wait_well()


def pair_waits(cluster: Patroni) -> None:
    leader, standby, other = by_role(cluster)
    other.run("systemctl", "disable", "--now", "patroni")
    for node in (leader, standby):
        node.script(f"sed -i '/^{other.name}$/d' /var/lib/lockkeeper-hooks/patroni.service.members")
    until("it is a pair", lambda: other.name not in leader.run("patronictl", "-c", Patroni.CONFIG, "list").stdout, 60, 1)
    wait_for_standbys(cluster, 1)
    boots = standby.boots

    def refuses() -> bool:
        return any(verdict["code"] == "hook-failed" and "patronictl edit-config" in verdict["text"] for verdict in standby.verdicts())

    with cluster.writing() as writes:
        standby.rebootctl("send-need-reboot")
        until("the standby decides", lambda: standby.boots > boots or refuses(), 60, 1, standby.explain)
    assert standby.boots == boots, f"the standby has rebooted, and the writes have stopped for {writes.longest_pause:.1f} s"
    cluster.wait_for_objection(leader, REASON)

    configure(cluster, synchronous_mode_strict="false")
    until("the standby has rebooted", lambda: has_rebooted(standby, boots), 120, 1, standby.explain)
