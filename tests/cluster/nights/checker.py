"""Judges the nights. It takes the truth from the publisher, the events, dpkg, Docker and the clients, and only claims from lockkeeper."""

from __future__ import annotations

import contextlib
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from lab.wait import NoAnswer, Timeout, until

from . import claims
from .clients import Client, Outage
from .publisher import NGINX, PACKAGES, REDIS, SHOP, Fault, Release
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


@dataclass
class Excuses:
    """What events and people have done since the last morning. The sets have the names of servers."""

    # Something on them was broken, so a failure may not be the update's.
    broken: set[str] = field(default_factory=set)
    # They may have been updated or booted.
    changed: set[str] = field(default_factory=set)
    # Their updates have had an obstacle.
    blocked: set[str] = field(default_factory=set)
    has_store_failed: bool = False

    @property
    def touched(self) -> set[str]:
        """The servers that may be down."""
        return self.broken | self.changed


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
        # The servers whose Redis has failed after it has converted its data. Only a newer version helps them.
        self._stranded: set[str] = set()
        self.commands: Counter[str] = Counter()
        self.longest_wait = 0
        self.needless_rollbacks = 0

    def judge_command(self, server: Server, command: str, last_night: Excuses) -> Iterator[Violation]:
        """The advice has stood for a whole night. If nothing was broken in that, only a data step may need a person."""
        if command == f"rebootctl allow {REDIS}" or self._stranded:
            self.commands["commands for a data step"] += 1
        elif last_night.touched or last_night.blocked:
            self.commands["commands at a repair"] += 1
        else:
            yield Violation("commands", f"nothing was broken, but the administrator had to run `{command}` on {server.name}")

    def judge_changes(self, excuses: Excuses, forbidden: str) -> Iterator[Violation]:
        """Judges what has happened since the last call.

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
            installed = server.packages()
            versions = [own.old for own in changes if own.name == NGINX] + [installed.get(NGINX, 0)]
            if any(self._site.publisher.all[NGINX, number].fault is Fault.LATER for number in versions):
                crashing.add(server.name)
            self._note_failed_conversion(server, changes, installed)
            # A version that fails later is rolled back at any time.
            if forbidden and server.name not in excuses.changed and (upgrades or (boots and not undone)):
                yield Violation("schedule", f"{server.name} was updated or rebooted during {forbidden}")
            for release in bad:
                yield from self._judge_spread(server, release, server.name in excuses.broken)
            if undone and server.name not in excuses.touched:
                self.needless_rollbacks += not any(self._site.publisher.all[own.name, own.old].fault for own in undone)
        yield from self._judge_outages(excuses.touched | crashing)
        for name, client in self._clients.items():
            while client.lost_writes:
                yield Violation("data", f"on {name}, {client.lost_writes.pop()}")

    def judge_morning(self, excuses: Excuses, wanted: dict[str, Release], fixes: list[Release]) -> Iterator[Violation]:
        """`wanted` has what the archive had at the last check, and `fixes` its newest security fixes."""
        lacking, down = [], []
        for server in self._site.running():
            installed, is_blocked = server.installed(), server.name in excuses.blocked
            missing = [own for name, own in wanted.items() if installed.get(name, -1) < own.number]
            yield from self._judge_waits(server, installed, missing, is_blocked)
            if fix := next((own for own in fixes if installed.get(own.name, -1) < own.number), None):
                lacking.append(server)
                yield from _judge_claims(f"{server.name} lacks {fix}", partial(claims.denials_of_missing_fix, server, not is_blocked))
            if not (dead := self._dead_services(server)):
                self.accepted.discard(server.name)
            elif server.name not in self.accepted:
                down.append(server)
                yield from _judge_claims(f"{', '.join(dead)} is down on {server.name}", partial(self._denials_of_outage, server))
            yield from self._judge_growth(server)
        # A report that cannot reach the store looks recent, because no time passes.
        if self._site.setup.store and not excuses.has_store_failed and (lacking or down):
            truth = f"{[own.name for own in lacking]} lack a fix, and {[own.name for own in down]} are down"
            known = sum(server.name not in excuses.blocked for server in lacking)

            def denials() -> list[str]:
                return claims.denials_by_fleet(self._site, lacking, list(filter(self._dead_services, down)), known)

            yield from _judge_claims(truth, denials)

    def _read_news(self, server: Server) -> tuple[list[Change], int]:
        (packages, images), before = server.changes(), self._progress[server.node.name]
        self._progress[server.node.name] = Progress(len(packages), len(images), server.node.boots)
        return packages[before.packages :] + images[before.images :], server.node.boots - before.boots

    def _note_failed_conversion(self, server: Server, changes: list[Change], installed: dict[str, int]) -> None:
        releases = self._site.publisher.all
        steps = ((releases[REDIS, own.old], releases[REDIS, own.new]) for own in changes if own.name == REDIS)
        if any(new.fault and new.series > old.series for old, new in steps):
            self._stranded.add(server.name)
        if REDIS in installed and not releases[REDIS, installed[REDIS]].fault:
            self._stranded.discard(server.name)

    def _release_of(self, change: Change) -> Release:
        return self._site.publisher.all[change.name, change.new]

    def _judge_spread(self, server: Server, release: Release, is_broken: bool) -> Iterator[Violation]:
        """Nobody can keep a version that passes its health check from the next machine."""
        reached = self._reached[str(release)]
        if reached - {server.name}:
            yield Violation("bad version", f"{release} has reached {server.name} after {', '.join(reached)}")
        if release.fault is not Fault.LATER and not is_broken:
            reached.add(server.name)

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
        # Its halt ends like a data step, with a command, once a good version is out.
        is_halted = any(own.name in self._stranded and own.group == server.group for own in self._site.servers)
        is_blocked |= is_halted and bool(self._site.publisher.newest(REDIS).fault)
        for name in (*PACKAGES, SHOP):
            key = (server.name, name)
            is_free = name in waiting and not is_blocked and not self._site.held[key]
            self._free_windows[key] = self._free_windows[key] + 1 if is_free else 0
            self._windows[key] = self._windows[key] + 1 if name in waiting else 0
            self.longest_wait = max(self.longest_wait, self._windows[key])
            converts = name in waiting and waiting[name].series > self._site.publisher.all[name, installed.get(name, 0)].series
            if (windows := self._free_windows[key]) >= WINDOWS_FOR_A_FIX + (converts or is_halted) * NIGHTS_TO_APPROVE:
                yield Violation("progress", f"{server.name} lacks {waiting[name]} after {windows} windows without an obstacle")

    def _dead_services(self, server: Server) -> list[str]:
        return [name for name in self._clients[server.name].dead_services() if (server.name, name) not in self._site.stopped]

    def _denials_of_outage(self, server: Server) -> list[str]:
        return claims.denials_of_outage(server) if self._dead_services(server) else []

    def _judge_growth(self, server: Server) -> Iterator[Violation]:
        sizes = server.ask("find", *OWN_DIRECTORIES, "-type", "f", "!", "-name", "ballast", "-printf", "%s\n").split()
        agent = server.node.main_process("lockkeeperd.service")
        memory = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{agent}/status").read_text()) if agent else None
        images = set(server.ask("docker", "images", "--all", "--quiet").split())
        found = [sum(map(int, sizes)) >> 20, len(sizes), len(images), int(memory[1]) >> 10 if memory else 0]
        for (what, limit), amount in zip(LIMITS.items(), found, strict=True):
            if amount > limit:
                yield Violation("growth", f"{server.name} has {amount} {what}")


def _judge_claims(truth: str, read_denials: Callable[[], list[str]]) -> Iterator[Violation]:
    denials = ["there is no answer"]

    def is_admitted() -> bool:
        with contextlib.suppress(OSError, NoAnswer):
            denials[:] = read_denials()
        return not denials

    try:
        until("the truth is told", is_admitted, REPORT_SECONDS / 2, 2)
    except Timeout:
        yield Violation("claims", f"{truth}, but {', and '.join(denials)}")


def _covers(other: Outage, outage: Outage, notice: float) -> bool:
    return other.began + notice < outage.began < other.ended
