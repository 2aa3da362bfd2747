"""With checks that are hours apart, the fleet knows a machine's release as soon as its cycle ends. A machine that has staged a
release does not install it if it is recalled while the machine waits for its slot, nor while the channel cannot be read. A newer
release does not hold it up.
"""

from __future__ import annotations

import json

from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

from .channel_is_followed import CONFIG, ROOT, SERVE, SITE, admin, release, verdict

SET = {"lab-tool": Kind.PLAIN}
OTHER = "0123456789abcdef0123456789abcdef"


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["web-1"], members=1, with_workloads=False)
    [origin] = lab.boot(["origin"], members=0, with_workloads=False)
    lab.offer("1.0", SET)
    lab.install([node, origin], ["lockkeeper", *SET])
    origin.write("/etc/nginx/conf.d/site.conf", SITE.replace("limit_rate 1500;", ""))
    origin.script(SERVE)
    admin(origin, "init")
    add(lab, origin, "1.0")
    node.write(ROOT, origin.read("/root/fleet/public/metadata/1.root.json"))
    node.write("/etc/lockkeeper/conf.d/channel.toml", CONFIG.format(channel="alpha", origin=origin.address, mirror=origin.address))
    lab.configure(node, interval="6h")
    until("1.0.0 runs", lambda: published_release(node) == "1.0.0", 60, 0.3)

    stage_and_queue(lab, origin, node, "2.0")
    add(lab, origin, "3.0")
    node.rebootctl("unlock", OTHER)
    lab.wait_updated([node], "2.0", SET)
    until("the fleet knows of 2.0.0", lambda: published_release(node) == "2.0.0", 10, 0.3)
    assert verdict(node, "release") == "release 2.0.0 of alpha runs here", node.explain()

    stage_and_queue(lab, origin, node, "4.0")
    admin(origin, "recall", "4.0.0", "--reason", "it eats disks")
    admin(origin, "publish", "/srv/www/channel")
    assert_refused(lab, node, "4.0.0 was recalled: it eats disks")

    stage_and_queue(lab, origin, node, "5.0")
    origin.run("systemctl", "stop", "nginx.service")
    assert_refused(lab, node, "alpha cannot be read, so a recall would go unnoticed")
    node.rebootctl("apply", "--wait")
    lab.wait_updated([node], "5.0", SET)

    node.rebootctl("rollback", "--now", "--yes")
    lab.wait_updated([node], "2.0", SET)
    until("the fleet knows of the rollback", lambda: published_release(node) == "2.0.0", 10, 0.3)


def add(lab: Lab, origin: Node, version: str) -> None:
    lab.offer(version, SET)
    release(lab, origin, origin, f"{version}.0", version, publish=False, packages=SET)
    admin(origin, "publish", "/srv/www/channel")


def stage_and_queue(lab: Lab, origin: Node, node: Node, version: str) -> None:
    """Leaves the node waiting for the slot, with this version staged."""
    node.rebootctl("lock", OTHER)
    add(lab, origin, version)
    node.rebootctl("check")

    def is_waiting() -> bool:
        staged = node.state().get("staged")
        return bool(staged) and staged["plan"]["release"] == f"{version}.0" and node.phase() == "queued"

    until(f"{version} waits for the slot", is_waiting, 120, 0.3)


def assert_refused(lab: Lab, node: Node, why: str) -> None:
    node.rebootctl("unlock", OTHER)
    until("the slot is given back", lambda: lab.at_rest() and node.phase() == "steady", 120, 0.3)
    assert on(node, "2.0", SET), node.versions(SET)
    assert why in json.dumps(node.explain()), node.explain()
    lab.say(node.explain()["verdict"]["text"])


def published_release(node: Node) -> str | None:
    shown = json.loads(node.rebootctl("nodes", "--json").stdout)
    return next((name for name in ("1.0.0", "2.0.0", "5.0.0") if f'"release": "{name}"' in json.dumps(shown)), None)
