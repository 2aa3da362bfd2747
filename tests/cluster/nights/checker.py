"""Judges the nights. It takes the truth from the publisher, the events, dpkg, Docker and the clients, and only claims from lockkeeper."""

from __future__ import annotations

import re
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from lab import terminal
from lab.wait import Timeout, until

from .administrator import login_line
from .clients import Client, Outage
from .publisher import NGINX, PACKAGES, SHOP, Fault, Release
from .server import FULL_DISK, Change, Server
from .site import Site

WINDOWS_FOR_A_FIX = 3
# The administrator reads of a data step after one night, and approves it after another.
NIGHTS_TO_APPROVE = 2
# A machine that has been down for less may not have been missed when its partner began.
NOTICE_SECONDS = 20
# lockkeeper looks at containers every two minutes.
REPORT_SECONDS = 150
OWN_DIRECTORIES = (FULL_DISK, "/var/lib/lockkeeper", "/var/cache/lockkeeper", "/var/cache/apt/archives")
LIMITS = {"MB on disk": 100, "files": 2000, "images": 6, "MB of the agent's memory": 60}


@dataclass(frozen=True)
class Violation:
    rule: str
    text: str


@dataclass(frozen=True)
class Progress:
    """How far a node's logs had been read."""

    packages: int = 0
    images: int = 0
    boots: int = 1


class Checker:
    def __init__(self, site: Site, clients: dict[str, Client]) -> None:
        self._site, self._clients = site, clients
        self._progress: dict[str, Progress] = defaultdict(Progress)
        self._judged = time.monotonic()
        self._reached: dict[str, set[str]] = defaultdict(set)
        # By server and package: the windows without an obstacle, and all windows, for which a good version has waited.
        self._free_windows: Counter[tuple[str, str]] = Counter()
        self._windows: Counter[tuple[str, str]] = Counter()
        # The servers whose outage the administrator has accepted.
        self.accepted: set[str] = set()
        self.longest_wait = 0
        self.needless_rollbacks = 0

    def judge_changes(self, touched: set[str], forbidden: str) -> Iterator[Violation]:
        """Judges what has happened since the last call. Events or people have `touched` some servers.

        `forbidden`: why no cycle could begin in all that time, if there is a reason.
        """
        crashing: set[str] = set()
        for server in self._site.servers:
            changes, boots = self._read_news(server)
            bad = [release for release in map(self._release_of, changes) if release.fault]
            upgrades, undone = [own for own in changes if own.new > own.old], [own for own in changes if own.new < own.old]
            if changes or boots:
                listed = ", ".join([f"{own.name} {own.old}→{own.new}" for own in changes] + ["a boot"] * boots)
                self._site.note(f"  {server.name}: {listed}")
            versions = [own.old for own in changes if own.name == NGINX] + [server.packages().get(NGINX, 0)]
            if any(self._site.publisher.all[NGINX, number].fault is Fault.LATER for number in versions):
                crashing.add(server.name)
            if server.name in touched:
                continue
            # A version that fails later is rolled back at any time.
            if forbidden and (upgrades or (boots and not undone)):
                yield Violation("schedule", f"{server.name} was updated or rebooted during {forbidden}")
            self.needless_rollbacks += bool(undone) and not any(self._site.publisher.all[own.name, own.old].fault for own in undone)
            for release in bad:
                yield from self._judge_spread(server, release)
        yield from self._judge_outages(touched | crashing)
        for name, client in self._clients.items():
            while client.lost_writes:
                yield Violation("data", f"on {name}, {client.lost_writes.pop()}")

    def judge_morning(self, blocked: set[str], touched: set[str], wanted: dict[str, Release]) -> Iterator[Violation]:
        """`blocked`: the servers that had an obstacle tonight. `wanted`: what the archive had at the last check."""
        patched = 0
        for server in self._site.running():
            installed = server.installed()
            missing = [own for name, own in wanted.items() if installed.get(name, -1) < own.number]
            lacks_fix = [own for own in missing if own.is_fix and own.name != SHOP]
            patched += not lacks_fix
            yield from self._judge_waits(server, installed, missing, server.name in blocked)
            if lacks_fix and server.name not in touched and server.node.explain()["verdict"]["code"] == "up-to-date":
                yield Violation("claims", f"{server.name} says that it is up to date, and lacks {lacks_fix[0]}")
            yield from self._judge_health(server)
            yield from self._judge_growth(server)
        for server in self._site.running()[:1] if self._site.setup.store and not touched else []:
            claim = re.search(r"(\d+) patched", terminal.without_colour(terminal.run(server.node, "nodes")))
            if claim and int(claim[1]) > patched:
                yield Violation("claims", f"`nodes` says {claim[0]}, but {patched} are")

    def _read_news(self, server: Server) -> tuple[list[Change], int]:
        (packages, images), before = server.changes(), self._progress[server.node.name]
        self._progress[server.node.name] = Progress(len(packages), len(images), server.node.boots)
        return packages[before.packages :] + images[before.images :], server.node.boots - before.boots

    def _release_of(self, change: Change) -> Release:
        return self._site.publisher.all[change.name, change.new]

    def _judge_spread(self, server: Server, release: Release) -> Iterator[Violation]:
        """Nobody can keep a version that passes its health check from the next machine."""
        reached = self._reached[str(release)]
        if reached - {server.node.name}:
            yield Violation("bad version", f"{release} has reached {server.node.name} after {', '.join(reached)}")
        if release.fault is not Fault.LATER:
            reached.add(server.node.name)

    def _judge_outages(self, excused: set[str]) -> Iterator[Violation]:
        since, self._judged = self._judged, time.monotonic()
        for server in (own for own in self._site.servers if own.name not in excused):
            partners = [own.name for own in self._site.servers if own.group == server.group and own is not server]
            for partner in (name for name in partners if name not in self.accepted and (name, NGINX) not in self._site.stopped):
                notice = NOTICE_SECONDS if partner in excused else 0
                for outage in (own for own in self._clients[server.name].outages if own.began > since):
                    if any(_covers(other, outage, notice) for other in self._clients[partner].outages):
                        yield Violation("majority", f"{server.name} was taken down while {partner} was down")

    def _judge_waits(self, server: Server, installed: dict[str, int], missing: list[Release], is_blocked: bool) -> Iterator[Violation]:
        waiting = {own.name: own for own in missing if not self._site.publisher.newest(own.name).fault and not own.fault}
        for name in (*PACKAGES, SHOP):
            key = (server.name, name)
            is_free = name in waiting and not is_blocked and not self._site.held[key]
            self._free_windows[key] = self._free_windows[key] + 1 if is_free else 0
            self._windows[key] = self._windows[key] + 1 if name in waiting else 0
            self.longest_wait = max(self.longest_wait, self._windows[key])
            converts = name in waiting and waiting[name].series > self._site.publisher.all[name, installed.get(name, 0)].series
            if (windows := self._free_windows[key]) == WINDOWS_FOR_A_FIX + converts * NIGHTS_TO_APPROVE:
                yield Violation("progress", f"{server.name} lacks {waiting[name]} after {windows} windows without an obstacle")

    def _judge_health(self, server: Server) -> Iterator[Violation]:
        def dead() -> list[str]:
            return [name for name in self._clients[server.name].dead_services() if (server.name, name) not in self._site.stopped]

        def is_reported() -> bool:
            line = login_line(server)
            return not dead() or (bool(line) and "Nothing to do" not in line and server.ask("rebootctl", "healthy") != "healthy")

        if not dead():
            self.accepted.discard(server.name)
        elif server.name not in self.accepted:
            try:
                until("the outage is reported", is_reported, REPORT_SECONDS / 2, 2)
            except Timeout:
                claims = f"`healthy` says {server.ask('rebootctl', 'healthy')!r}, and the login line {login_line(server)!r}"
                yield Violation("claims", f"{', '.join(dead())} is down on {server.name}, but {claims}")

    def _judge_growth(self, server: Server) -> Iterator[Violation]:
        sizes = server.ask("find", *OWN_DIRECTORIES, "-type", "f", "!", "-name", "ballast", "-printf", "%s\n").split()
        agent = server.node.main_process("lockkeeperd.service")
        memory = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{agent}/status").read_text()) if agent else None
        images = set(server.ask("docker", "images", "--all", "--quiet").split())
        found = [sum(map(int, sizes)) >> 20, len(sizes), len(images), int(memory[1]) >> 10 if memory else 0]
        for (what, limit), amount in zip(LIMITS.items(), found, strict=True):
            if amount > limit:
                yield Violation("growth", f"{server.name} has {amount} {what}")


def _covers(other: Outage, outage: Outage, notice: float) -> bool:
    return other.began + notice < outage.began < other.ended
