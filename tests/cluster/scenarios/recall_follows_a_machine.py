"""A machine that has moved from alpha to beta with a bad release goes back when that is recalled, although beta has never had it."""

from __future__ import annotations

from lab import channels
from lab.fleet import Lab

TOOL = "lab-tool"


def scenario(lab: Lab) -> None:
    publisher, node = channels.small_fleet(lab, [TOOL])
    publisher.init(soak="1h", security_soak="1h")
    channels.join_etcd(publisher, node, "alpha")
    channels.join_etcd(publisher, publisher.node, "stable")
    image = ("rebootctl", "channel", "-C", channels.DIRECTORY, "add", "1.0.0", "--to", "alpha", "--image", "/etc/passwd")
    assert "accept no system image" in publisher.node.run(*image, check=False).stderr
    releases = []
    for version in ("2.0", "3.0"):
        channels.offer(lab, {TOOL: version})
        publisher.wait("the timer has made a release", lambda v=version: publisher.run_service() or publisher.offers("alpha", {TOOL: v}))
        publisher.install(node, {TOOL: version})
        releases.append(publisher.releases("alpha")[-1].version)
    good, bad = releases
    publisher.command("promote", good, "--from", "alpha", "--to", "beta")
    publisher.command("publish")

    node.rebootctl("join", "--channel", "beta")
    recall = ("recall", bad, "--reason", "breaks the shop", "--back-to", good)
    expected = f"beta: machines that run {bad} (alpha-1) go back to {good}"
    publisher.wait("the recall names the machine", lambda: expected in publisher.command(*recall, "--dry-run"), 30)
    publisher.command(*recall)
    publisher.command("publish")
    publisher.install(node, {TOOL: "2.0"})
