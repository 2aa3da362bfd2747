"""What must hold for each cluster with a shipped hook."""

from __future__ import annotations

import json
import re
import tempfile
from pathlib import Path

from . import archives, base, real_packages
from .cases import Case, run_cases
from .clusters import PASSWORD, Cluster
from .fleet import on
from .manual import Page
from .node import Node
from .repo import Kind
from .wait import until

# For three machines to take their turns.
ROUND = 600


def run_all(cluster: Cluster, *own_cases: Case) -> None:
    """Enables the hook, and runs the common cases and then these."""
    hook_is_suggested(cluster)
    common = (update_waits_for_a_stopped_member, update_waits_for_a_member_that_is_behind, power_fails_in_the_hand_over)
    run_cases(cluster.lab, (*common, *own_cases), lambda case: case(cluster))
    for node in cluster.nodes:
        assert PASSWORD not in node.journal("-u", "lockkeeper*")


def hook_is_suggested(cluster: Cluster) -> None:
    def suggested(node: Node) -> list[str]:
        findings = json.loads(node.rebootctl("doctor", "--json", check=False).stdout)["findings"]
        return [command for finding in findings if finding["code"] == "cluster-without-hook" for command in finding["commands"]]

    first = cluster.nodes[0]
    assert suggested(first) == [f"rebootctl hooks enable {cluster.hook}"], suggested(first)
    for node in cluster.nodes:
        page = Page(node, "docs/clusters.md", {"patroni": cluster.hook})
        for said in (page.type("rebootctl hooks enable"), page.type("/usr/share/lockkeeper")):
            assert "All members are there" in said, said
    assert not suggested(first)


def update_waits_for_a_stopped_member(cluster: Cluster) -> None:
    """Then the cluster's own packages are updated, and each machine reboots."""
    lab, leader = cluster.lab, cluster.leader()
    stopped = next(node for node in reversed(cluster.nodes) if node is not leader)
    with tempfile.TemporaryDirectory() as work:
        debs = [real_packages.Deb.read(archives.download(base.SUITES[cluster.base], name, Path(work))) for name in cluster.packages]
        for file in real_packages.raise_versions(debs, Path(work)):
            lab.repo.add(file)
    with cluster.writing() as writes:
        stopped.run("systemctl", "stop", cluster.units[0])
        lab.offer("2.0", {"lab-kernel": Kind.REBOOT})
        wait_for_refusals(cluster, stopped, f"{stopped.name}|{stopped.address}")
        assert all(on(node, "1.0", ["lab-kernel"]) for node in cluster.nodes)
        stopped.run("systemctl", "start", cluster.units[0], timeout=300)
        lab.wait_updated(cluster.nodes, "2.0", ["lab-kernel"], ROUND)
    lab.say(f"{writes.acknowledged} writes, the longest pause {writes.longest_pause:.1f} s")
    assert not writes.lost, len(writes.lost)
    for node in cluster.nodes:
        assert node.boots == 2, f"{node.name} was booted {node.boots} times"
        assert all(version.endswith("+lab1") for version in node.versions(cluster.packages).values()), node.versions(cluster.packages)
    assert_nothing_is_left(cluster)


def update_waits_for_a_member_that_is_behind(cluster: Cluster) -> None:
    """This update restarts another service, so the leader stays."""
    lab, leader = cluster.lab, cluster.leader()
    follower = next(node for node in reversed(cluster.nodes) if node is not leader)
    with cluster.writing() as writes:
        with cluster.behind(follower) as reason:
            cluster.wait_for_objection(leader, reason)
            lab.offer("2.0", {"lab-app": Kind.SERVICE})
            wait_for_refusals(cluster, follower, reason)
            assert all(on(node, "1.0", ["lab-app"]) for node in cluster.nodes)
        lab.wait_updated(cluster.nodes, "2.0", ["lab-app"], ROUND)
    assert cluster.leader() is leader and not writes.lost, len(writes.lost)


def power_fails_in_the_hand_over(cluster: Cluster) -> None:
    """The machine then begins its reboot again, as soon as its member has caught up."""
    leader = cluster.leader()
    with cluster.writing() as writes:
        leader.rebootctl("send-need-reboot")
        until("the hand-over has begun", lambda: cluster.is_handing_over(leader), 120, 0.02, leader.explain)
        leader.power_cut()
        leader.start()
        leader.wait_up(300)
        until("it has rebooted as requested", lambda: is_idle(leader) and cluster.lab.at_rest(), ROUND, 1, leader.explain)
    assert not writes.lost, len(writes.lost)
    assert_nothing_is_left(cluster)


def is_idle(node: Node) -> bool:
    state = node.state()
    return state.get("phase") == {"is": "steady"} and not state.get("request")


def wait_for_refusals(cluster: Cluster, culprit: Node, reason: str) -> None:
    """Waits until each machine says why it does not go. The others must give this reason."""
    for node in cluster.nodes:

        def refuses(node: Node = node) -> bool:
            texts = [verdict["text"] for verdict in node.verdicts() if verdict["code"] == "hook-failed"]
            return any(node is culprit or re.search(reason, text) for text in texts)

        until(f"{node.name} says why it waits", refuses, 120, 1, node.verdicts)


def assert_nothing_is_left(cluster: Cluster) -> None:
    """The hook's own check finds a drained node or a paused cluster, and the client has found a paused Redis."""
    cluster.wait_well()
    assert sum(map(cluster.leads, cluster.nodes)) == 1
    for node in cluster.nodes:
        assert node.read(f"/var/lib/lockkeeper-hooks/{cluster.hook}") is None, node.name
        assert node.rebootctl("healthy").stdout == "healthy\n"
