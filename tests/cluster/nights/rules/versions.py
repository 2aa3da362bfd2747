"""The rules `schedule`, `bad version`, `good version` and `progress`, which judge by dpkg's log and by the shop's."""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict
from dataclasses import dataclass

from ..excuses import INSTALLER, Cause, Effect, Excuses
from ..findings import Findings, Rule
from ..publisher import JEMALLOC, NGINX, REDIS, SHOP, Fault, Release, number_of
from ..server import Change, Server
from ..site import Site

WINDOWS_FOR_A_FIX = 3
# The administrator reads of a step after one night, and takes it after another.
NIGHTS_FOR_A_COMMAND = 2
# A release goes to alpha on one day, and to beta on the next.
NIGHTS_FOR_A_PROMOTION = 2
# The service that a bad version of each package breaks. The others break only their installation.
VICTIMS = {NGINX: NGINX, REDIS: REDIS, JEMALLOC: REDIS, SHOP: SHOP}


@dataclass(frozen=True)
class Progress:
    """How far a node's logs had been read."""

    packages: int = 0
    images: int = 0
    boots: int = 0


class VersionRules:
    def __init__(self, site: Site, findings: Findings) -> None:
        self._site, self._findings, self._publisher = site, findings, site.publisher
        self._progress: dict[str, Progress] = {}
        # The servers on which each bad version has failed.
        self._failed: dict[str, set[str]] = defaultdict(set)
        # The bad versions that were in the quarantine on the last morning.
        self._listed: set[str] = set()
        # The bad versions that a server has an excuse to have, with its name.
        self._stranded: set[tuple[str, str]] = set()
        # The servers that have had a suspect of an exempt service, since the quarantine was last without good versions.
        self._unproven: set[str] = set()
        # By server and package: the windows without an obstacle, and all windows, for which a good version has waited.
        self._free_windows: Counter[tuple[str, str]] = Counter()
        self._windows: Counter[tuple[str, str]] = Counter()
        self._quarantined_windows: Counter[str] = Counter()

    def judge_changes(self, excuses: Excuses, forbidden: str) -> set[str]:
        """Returns the servers that were updated or booted. Adds the excuses that follow from the installed versions."""
        changed, known = set(), {release: set(servers) for release, servers in self._failed.items()}
        for server in self._site.servers:
            changes, boots = self._read_news(server)
            if changes or boots:
                changed.add(server.name)
                listed = ", ".join([f"{own.name} {own.old}→{own.new}" for own in changes] + ["a boot"] * boots)
                self._site.note(f"  {server.name}: {listed}")
            self._excuse_bad_versions(server, changes, excuses)
            if forbidden and not excuses.allow(Effect.CHANGE, server.name):
                self._judge_schedule(server, changes, boots, forbidden)
            self._judge_rollbacks(server, changes, excuses)
            self._judge_spread(server, changes, known, excuses)
        return changed

    def judge_waits(self, excuses: Excuses, wanted: dict[str, Release], quarantine: list[dict]) -> None:
        """`quarantine` has the versions that lockkeeper lists there."""
        good = {name: own for name, own in wanted.items() if not own.fault and not self._publisher.newest(name).fault}
        quarantined = {name for name, own in good.items() if any(_is_listed(own, listed) for listed in quarantine)}
        if not quarantined:
            self._unproven.clear()
        for name, release in wanted.items():
            is_free = not excuses.blocked and not any(self._site.held[own.name, name] for own in self._site.servers)
            is_free &= name in quarantined and not self._stranded
            self._quarantined_windows[name] = windows = self._quarantined_windows[name] + 1 if is_free else 0
            self._findings.chance(Rule.GOOD_VERSION, is_free)
            if windows >= WINDOWS_FOR_A_FIX + NIGHTS_FOR_A_COMMAND * bool(self._unproven or release.series):
                self._findings.violation(Rule.GOOD_VERSION, f"{release} is still quarantined after {windows} windows without an obstacle")
        for server in self._site.running():
            self._judge_progress(server, good, quarantined, excuses)

    def judge_lifts(self, excuses: Excuses, wanted: dict[str, Release], quarantine: list[dict]) -> None:
        """A bad version stays quarantined for as long as it is offered, unless a person lifts it or accepts its damage."""
        if excuses.has(Cause.UNREACHABLE):
            return
        before = self._listed
        self._listed = {str(own) for own in wanted.values() if own.fault and any(_is_listed(own, listed) for listed in quarantine)}
        if self._site.accepted or excuses.has(Cause.UNDONE):
            return
        for release in before & set(map(str, wanted.values())):
            self._findings.chance(Rule.BAD_VERSION)
            if release not in self._listed:
                self._findings.violation(Rule.BAD_VERSION, f"{release} has left the quarantine")

    def _read_news(self, server: Server) -> tuple[list[Change], int]:
        packages, images = server.changes()
        before = self._progress.get(server.node.name, Progress(boots=server.boots_of_setup))
        self._progress[server.node.name] = Progress(len(packages), len(images), server.node.boots)
        return packages[before.packages :] + images[before.images :], server.node.boots - before.boots

    def _release(self, name: str, number: int) -> Release:
        return self._publisher.all[name, number]

    def _is_latent(self, release: Release) -> bool:
        """Whether it can pass its health check. lockkeeper does not restart an exempt service for a library."""
        return release.fault is Fault.LATER or (release.fault is Fault.LIBRARY and self._site.setup.exempt)

    def _excuse_bad_versions(self, server: Server, changes: list[Change], excuses: Excuses) -> None:
        installed = [self._release(*own) for own in (server.installed() | server.packages(also_unfinished=True)).items()]
        replaced = [self._release(own.name, own.old) for own in changes]
        converted = {own.new for own in changes if own.name == REDIS and self._converts(own)}
        # A channel's release comes as a whole, so none of it is rolled back if it has an approved data step.
        one_way = {(own.name, own.new) for own in changes if own.name != SHOP and server.name in self._site.approved}
        if one_way:
            self._site.approved.remove(server.name)
        for release in (own for own in installed + replaced if own.fault):
            victim, key = VICTIMS.get(release.name, INSTALLER), (server.name, str(release))
            has_converted = release.name == REDIS and release.number in converted
            has_converted |= self._site.setup.has_channel and (release.name, release.number) in one_way
            is_unchecked = self._is_latent(release) or excuses.allow(Effect.DOWN, server.name, victim)
            if is_unchecked or has_converted or excuses.has(Cause.NO_ROOM, server.name):
                self._stranded.add(key)
            if key in self._stranded:
                excuses.add(server.name, victim, Cause.STRANDED)
                excuses.blocked |= self._site.held_up_by([server, *self._site.partners(server)])
            if victim == REDIS and self._site.setup.exempt:
                self._unproven.add(server.name)
        if server.node.powered:
            self._stranded -= {key for key in self._stranded if key[0] == server.name and key[1] not in map(str, installed)}
        if server.name in self._unproven:
            excuses.add(server.name, REDIS, Cause.EXEMPT)
        if any(own.name == REDIS and own.series < self._publisher.redis_series for own in installed):
            excuses.add(server.name, REDIS, Cause.DATA_STEP)

    def _converts(self, change: Change) -> bool:
        return self._release(change.name, change.new).series > self._release(change.name, change.old).series

    def _judge_schedule(self, server: Server, changes: list[Change], boots: int, forbidden: str) -> None:
        """A version that fails later is rolled back at any time."""
        is_updated, is_undone = any(own.new > own.old for own in changes), any(own.new < own.old for own in changes)
        self._findings.chance(Rule.SCHEDULE, is_updated or self._site.lacks_update(server))
        if is_updated or (boots and not is_undone):
            self._findings.violation(Rule.SCHEDULE, f"{server.name} was updated or rebooted during {forbidden}")

    def _judge_rollbacks(self, server: Server, changes: list[Change], excuses: Excuses) -> None:
        """A rollback takes a whole update back, so one bad version in it is enough."""
        is_excused = excuses.allow(Effect.ROLLBACK, server.name)
        for is_rollback, run in itertools.groupby(changes, lambda own: own.new < own.old):
            releases = [self._release(own.name, max(own.old, own.new)) for own in run]
            if any(own.fault for own in releases):
                continue
            self._findings.chance(Rule.GOOD_VERSION, not is_rollback and not is_excused)
            self._findings.chance(Rule.PROGRESS, not is_rollback and server.name not in excuses.blocked)
            self._findings.figures["excused rollbacks of good versions"] += is_rollback and is_excused
            if is_rollback and not is_excused:
                self._findings.violation(
                    Rule.GOOD_VERSION, f"{server.name} has rolled back {', '.join(map(str, releases))}, without a cause"
                )

    def _judge_spread(self, server: Server, changes: list[Change], known: dict[str, set[str]], excuses: Excuses) -> None:
        """Nobody can keep a version that passes its health check from the next machine, until its failure is `known`."""
        for change in changes:
            release = self._release(change.name, max(change.old, change.new))
            if not release.fault or release.fault is Fault.LATER:
                continue
            failed = self._failed[str(release)]
            earlier = known.get(str(release), set()) if self._is_latent(release) else failed
            if change.new > change.old and earlier - {server.name}:
                self._findings.violation(Rule.BAD_VERSION, f"{release} has reached {server.name} after {', '.join(failed)}")
            is_unclear = excuses.allow(Effect.DOWN, server.name, VICTIMS.get(release.name, INSTALLER))
            is_evident = change.new < change.old if self._is_latent(release) else not is_unclear
            if is_evident and not failed:
                self._findings.chance(Rule.BAD_VERSION, len(self._site.servers) > 1)
                failed.add(server.name)

    def _judge_progress(self, server: Server, good: dict[str, Release], quarantined: set[str], excuses: Excuses) -> None:
        """The rule `good version` judges those that are `quarantined`."""
        installed, figures = server.installed(), self._findings.figures
        for name in self._publisher.names:
            key = (server.name, name)
            is_missing = name in good and installed.get(name, -1) < good[name].number
            is_free = is_missing and name not in quarantined and server.name not in excuses.blocked and not self._site.held[key]
            self._findings.chance(Rule.PROGRESS, is_free)
            self._free_windows[key] = windows = self._free_windows[key] + 1 if is_free else 0
            self._windows[key] = self._windows[key] + 1 if is_missing else 0
            figures["longest wait"] = max(figures["longest wait"], self._windows[key])
            needs_command = (name == REDIS and excuses.has(Cause.DATA_STEP, server.name)) or bool(self._unproven)
            allowed = WINDOWS_FOR_A_FIX + NIGHTS_FOR_A_COMMAND * needs_command + NIGHTS_FOR_A_PROMOTION * self._site.setup.has_channel
            if windows >= allowed:
                self._findings.violation(Rule.PROGRESS, f"{server.name} lacks {good[name]} after {windows} windows without an obstacle")


def _is_listed(release: Release, listed: dict) -> bool:
    if release.name == SHOP:
        return listed["version"].removeprefix("sha256:") in release.digests
    return release.name in listed["packages"] and number_of(listed["version"]) == release.number
