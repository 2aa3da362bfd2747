"""Sets up hubs on nodes, and machines that join them, with the commands of the manual."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterable
from pathlib import Path

from .cli import hub_of
from .fleet import CONFIG, on
from .node import Node
from .wait import PATIENCE, until

OUT_OF_SERVICE = {"draining", "recording", "applying", "deciding", "rebooting", "restoring", "verifying", "undoing", "failed"}
# `join` writes the rest of the settings.
SHORT_TIMES = f"""
check = {{ first = "1h", interval = "1h" }}
drain.wait = "0s"
verify = {{ grace = "2s", settle = "1s", timeout = "{10 * PATIENCE:.0f}s" }}
schedule = {{ spread = "0s", min_remaining = "0s" }}
packages = {{ origins = "all" }}
fleet_lock.interval = "1s"
"""


def install(node: Node, deb: Path) -> None:
    """Installs or upgrades the hub that was built together with `deb`."""
    shutil.copy(hub_of(deb), node.path("/root/hub.deb"))
    node.script("dpkg -i /root/hub.deb")


def run(node: Node, *args: str) -> str:
    """Returns what `lockkeeper-hub` prints."""
    return node.enter("/usr/bin/env", "PATH=/usr/sbin:/usr/bin", "lockkeeper-hub", *args, timeout=240).stdout


def status(node: Node) -> dict:
    return json.loads(run(node, "status", "--json"))


def join(node: Node, printed: str, *options: str) -> str:
    """Runs the `rebootctl join` command that a command of the hub has `printed`."""
    [string] = re.findall(r"^rebootctl join (\S+)$", printed, re.MULTILINE)
    node.write(CONFIG, SHORT_TIMES)
    return node.rebootctl("join", string, *options).stdout


def as_group_member(node: Node, *args: str) -> str:
    """Returns the error with which `rebootctl` fails for a member of the group `lockkeeper`, or nothing."""
    done = node.run("setpriv", "--reuid=nobody", "--regid=lockkeeper", "--clear-groups", "rebootctl", *args, check=False)
    return done.stderr if done.returncode else ""


def one_at_a_time(nodes: list[Node], version: str, packages: Iterable[str]) -> None:
    """All take this version, and never two at once."""

    def done() -> bool:
        # A machine may end its turn while the others are looked at, so only a second look counts.
        out = [node for node in nodes if node.phase() in OUT_OF_SERVICE]
        assert len(out) < 2 or out[0].phase() not in OUT_OF_SERVICE, f"out of service together: {[node.name for node in out]}"
        return not out and all(node.phase() == "steady" and on(node, version, packages) for node in nodes)

    until(f"all are on {version}", done, 240, 0.2, lambda: {node.name: node.explain() for node in nodes})
