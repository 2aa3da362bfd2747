"""The rules `reserve` and `growth`."""

from __future__ import annotations

import re
from pathlib import Path

from ..findings import Findings, Rule
from ..server import SMALL_DISK, Server
from ..site import Site

OWN_DIRECTORIES = (SMALL_DISK, "/var/lib/lockkeeper", "/var/cache/lockkeeper", "/var/cache/apt/archives")
LIMITS = {"MB on disk": 100, "files": 2000, "images": 6, "MB of the agent's memory": 60}
# lockkeeper's state and its package lists may grow on any disk.
ALLOWANCE = {"bytes": 400_000, "inodes": 30}


def judge_reserve(site: Site, server: Server, findings: Findings) -> None:
    """Another program may take the reserve. lockkeeper must not add to that."""
    free, is_wanted = server.disk.free(), site.lacks_update(server)
    findings.chance(Rule.RESERVE, is_wanted and server.disk.left)
    for unit, left in server.disk.left.items():
        if free[unit] < min(left, server.disk.RESERVE[unit]) - ALLOWANCE[unit]:
            text = f"{left} {unit} were free on {server.name}, and lockkeeper has left {free[unit]}"
            findings.violation(Rule.RESERVE, f"{text}, of a reserve of {server.disk.RESERVE[unit]}")


def judge_growth(server: Server, findings: Findings) -> None:
    sizes = server.ask("find", *OWN_DIRECTORIES, "-name", "ballast", "-prune", "-o", "-type", "f", "-printf", "%s\n").split()
    agent = server.node.main_process("lockkeeperd.service")
    memory = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{agent}/status").read_text()) if agent else None
    images = set(server.ask("docker", "images", "--all", "--quiet").split())
    found = [sum(map(int, sizes)) >> 20, len(sizes), len(images), int(memory[1]) >> 10 if memory else 0]
    findings.chance(Rule.GROWTH, sizes)
    for (what, limit), amount in zip(LIMITS.items(), found, strict=True):
        if amount > limit:
            findings.violation(Rule.GROWTH, f"{server.name} has {amount} {what}")
