"""Takes a site through the days and nights of a history."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from dataclasses import dataclass, field

from lab.fleet import Lab
from lab.wait import PATIENCE, NoAnswer

from .administrator import Administrator
from .checker import Checker, Excuses, Violation
from .clients import Client
from .events import EVENTS, Blocks, Event, Target
from .events.event import Steps
from .history import DAY, Entry, History
from .publisher import CRASH_SECONDS, NGINX, PACKAGES, SHOP, Fault
from .server import Server
from .site import Site

# A night ends when no agent has done anything for so long. The phases with more time wait for the store, or for other machines.
QUIET_SECONDS = {"steady": 4, "failed": 10, "queued": 16, "leaving": 16, "releasing": 16}
# A waiting agent repeats these, so they are no work. But a night does not end in them.
CHECKING_PHASES = {"probing", "preflight"}
BUSY_VERDICTS = {"", "checking", "staging", "ready"}
WAITING_VERDICTS = {"first-trial", "group-degraded"}
LONGEST_NIGHT = 900
# A waiting agent tries again, and a late crash is noticed, within half a minute.
RETRY_SECONDS = CRASH_SECONDS + 30


@dataclass
class Ongoing:
    event: Event
    server: Server
    ends: int
    steps: Steps
    has_switched_off: bool


@dataclass
class Result:
    nights: int = 0
    violations: list[Violation] = field(default_factory=list)
    timeline: list[str] = field(default_factory=list)
    figures: dict[str, int] = field(default_factory=dict)


class Run:
    """It reads lockkeeper's state only to know when to strike, and when a night is over."""

    def __init__(self, lab: Lab, history: History, result: Result, closers: contextlib.ExitStack) -> None:
        self._lab, self._history, self._result = lab, history, result
        self._site = closers.enter_context(contextlib.closing(Site(lab, history.setup, self._note)))
        clients = {server.name: closers.enter_context(contextlib.closing(Client(lab.net, server))) for server in self._site.servers}
        self._checker, self._administrator = Checker(self._site, clients), Administrator(self._site)
        self._ongoing: list[Ongoing] = []
        self._excuses = Excuses()

    def run(self, keeps_going: bool) -> None:
        for night in range(1, self._history.nights + 1):
            self._result.nights = night
            self._note(f"night {night}")
            entries = [entry for entry in self._history.entries if entry.night == night]
            self._pass_day(night, [entry for entry in entries if entry.when == DAY])
            self._pass_night([entry for entry in entries if entry.when != DAY])
            self._result.figures = {
                **self._checker.commands,
                "messages": len(self._site.messages()),
                "needless rollbacks": self._checker.needless_rollbacks,
                "longest wait": self._checker.longest_wait,
            }
            if self._result.violations and not keeps_going:
                return

    def _pass_day(self, night: int, entries: list[Entry]) -> None:
        last_night, self._excuses = self._excuses, Excuses()
        ongoing = len(self._ongoing)
        self._end_events(night)
        for own in self._ongoing:
            self._mark(own.event, own.server)
        for server, command in self._administrator.works(has_repaired=len(self._ongoing) < ongoing):
            self._report(self._checker.judge_command(server, command, last_night))
            if "rollback" in command or "reboot " in f"{command} " or "dpkg" in command:
                self._touch(Target.SYSTEM, server)
            if "accept" in command:
                self._checker.accepted.add(server.name)
            if "forget" in command:
                self._checker.accepted |= {own.name for own in self._site.servers if not own.node.powered}
            if "resume" in command:
                self._site.forbidden.discard("a halt")
        for entry in entries:
            self._begin(entry)
        self._site.check()
        self._wait_until_quiet([], hurry=True)
        self._report(self._checker.judge_changes(self._excuses, "the day"))

    def _pass_night(self, strikes: list[Entry]) -> None:
        site, only_fixes = self._site, self._history.setup.updates == "security"
        wanted = {name: site.publisher.newest(name, only_fixes, served=True) for name in (*PACKAGES, SHOP)}
        fixes = [site.publisher.newest(name, only_fixes=True, served=True) for name in PACKAGES]
        forbidden = ", ".join(site.forbidden)
        site.set_window(is_open=True)
        self._wait_until_quiet(strikes)
        site.set_window(is_open=False)
        for entry in strikes:
            self._begin(entry)
        self._wait_until_quiet([], hurry=True)
        self._report(self._checker.judge_changes(self._excuses, forbidden))
        self._report(self._checker.judge_morning(self._excuses, wanted, fixes))

    def _begin(self, entry: Entry) -> None:
        event, [server] = EVENTS[entry.event], [own for own in self._site.servers if own.name == entry.server]
        is_on_server = event.target is not Target.PUBLISHER
        if any(own.event is event for own in self._ongoing) or (is_on_server and not server.node.powered):
            return
        self._note(f"  {entry.event}" + f" on {server.name}" * is_on_server + f" ({server.node.phase()})" * (entry.when != DAY))
        self._mark(event, server)
        was_on, steps = server.node.powered, event.action(self._site, server)
        if steps and _advance(steps):
            self._ongoing.append(Ongoing(event, server, entry.night + entry.lasts, steps, was_on and not server.node.powered))

    def _end_events(self, night: int) -> None:
        for own in list(self._ongoing):
            can_end = own.server.node.powered or own.has_switched_off or own.event.target is Target.PUBLISHER
            if own.ends > night or not can_end:
                continue
            self._note(f"  the end of {own.event.name}")
            self._touch(own.event.target, own.server)
            if not _advance(own.steps):
                self._ongoing.remove(own)

    def _touch(self, target: Target, server: Server) -> None:
        if target is Target.SERVER:
            self._excuses.broken.add(server.name)
        elif target is Target.SYSTEM:
            self._excuses.changed.add(server.name)

    def _mark(self, event: Event, server: Server) -> None:
        self._touch(event.target, server)
        self._excuses.has_store_failed |= event.target is Target.STORE
        for other in self._site.servers:
            reach = {Blocks.NOBODY: False, Blocks.SERVER: other is server, Blocks.GROUP: other.group == server.group, Blocks.ALL: True}
            if reach[event.blocks]:
                self._excuses.blocked.add(other.name)

    def _wait_until_quiet(self, strikes: list[Entry], hurry: bool = False) -> None:
        """Begins, and removes, each of the `strikes` when its server has reached its phase."""
        began = worked = asked = time.monotonic()
        while (now := time.monotonic()) < began + LONGEST_NIGHT * PATIENCE:
            phases = {server.name: server.node.phase() for server in self._site.running()}
            for entry in [own for own in strikes if phases.get(own.server) == own.when]:
                strikes.remove(entry)
                self._begin(entry)
            if set(phases.values()) - {*QUIET_SECONDS, *CHECKING_PHASES}:
                worked = time.monotonic()
            elif not CHECKING_PHASES & {*phases.values()} and now > max(worked + _quiet_seconds(phases.values(), hurry), asked + 2):
                verdicts, asked = set(map(_verdict, self._site.running())), now
                if verdicts & BUSY_VERDICTS:
                    worked = time.monotonic()
                elif now > worked + RETRY_SECONDS or not self._expects_more(verdicts, hurry):
                    return
            time.sleep(0.1)
        self._report([Violation("progress", f"the servers do not come to rest: {phases}")])

    def _expects_more(self, verdicts: set[str], hurry: bool) -> bool:
        releases = (self._site.publisher.all[NGINX, server.packages().get(NGINX, 0)] for server in self._site.running())
        return (not hurry and bool(verdicts & WAITING_VERDICTS)) or any(release.fault is Fault.LATER for release in releases)

    def _report(self, violations: Iterable[Violation]) -> None:
        for violation in violations:
            self._result.violations.append(violation)
            self._note(f"  VIOLATION ({violation.rule}): {violation.text}")

    def _note(self, line: str) -> None:
        self._result.timeline.append(line)
        self._lab.say(line)


def _quiet_seconds(phases: Iterable[str], hurry: bool) -> int:
    return 1 if hurry else max((QUIET_SECONDS[phase] for phase in phases), default=0)


def _verdict(server: Server) -> str:
    try:
        return server.node.explain()["verdict"]["code"]
    except NoAnswer:
        return ""


def _advance(steps: Steps) -> bool:
    """Returns whether the event goes on."""
    return next(steps, False) is None
