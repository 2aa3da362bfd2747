"""Takes a site through the days and nights of a history."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from lab.fleet import Lab
from lab.wait import PATIENCE, NoAnswer

from .administrator import Administrator
from .checker import Checker
from .clients import Client
from .events import EVENTS, Blocks, Event, Target
from .events.event import Steps
from .excuses import INSTALLER, LOCK, Cause, Excuses
from .findings import Findings, Rule
from .history import DAY, Entry, History
from .publisher import CRASH_SECONDS, NGINX, REDIS, Fault
from .rules.commands import judge_command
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


class Result:
    def __init__(self, say: Callable[[str], None]) -> None:
        self._say = say
        self.nights = 0
        self.timeline: list[str] = []
        self.findings = Findings(self.note)

    def note(self, line: str) -> None:
        self.timeline.append(line)
        self._say(line)


class Run:
    """It reads lockkeeper's state only to know when to strike, and when a night is over."""

    def __init__(self, lab: Lab, history: History, result: Result, closers: contextlib.ExitStack) -> None:
        self._history, self._result, self._findings, self._note = history, result, result.findings, result.note
        self._site = site = closers.enter_context(contextlib.closing(Site(lab, history.setup, history.seed, self._note)))
        self._clients = {server.name: closers.enter_context(contextlib.closing(Client(lab.net, server))) for server in site.servers}
        self._checker, self._administrator = Checker(site, self._clients, self._findings), Administrator(site)
        self._ongoing: list[Ongoing] = []
        self._by_day = self._excuses = Excuses()

    def run(self, keeps_going: bool) -> None:
        for night in range(1, self._history.nights + 1):
            self._result.nights = night
            self._note(f"night {night}")
            entries = [entry for entry in self._history.entries if entry.night == night]
            self._pass_day(night, [entry for entry in entries if entry.when == DAY])
            self._pass_night([entry for entry in entries if entry.when != DAY])
            self._findings.figures["messages"] = len(self._site.messages())
            if self._findings.violations and not keeps_going:
                return

    def _pass_day(self, night: int, entries: list[Entry]) -> None:
        last_night, self._excuses = Excuses(self._by_day.all + self._excuses.all), Excuses()
        ongoing = len(self._ongoing)
        self._end_events(night)
        for own in self._ongoing:
            self._mark(own.event, own.server)
        self._findings.chance(Rule.COMMANDS)
        for server, command in self._administrator.works(has_repaired=len(self._ongoing) < ongoing):
            judge_command(self._site, server, command, last_night, self._findings)
            if "rollback" in command or "reboot " in f"{command} " or "dpkg" in command:
                self._excuse(server, Cause.UNDONE)
            if command == f"rebootctl allow {REDIS}":
                self._site.approved.add(server.name)
            if "accept" in command:
                self._site.accepted.add(server.name)
            if "forget" in command:
                self._site.accepted |= {own.name for own in self._site.servers if not own.node.powered}
            if "resume" in command:
                self._site.forbidden.discard("a halt")
        for entry in entries:
            self._begin(entry)
        if self._excuses.has(Cause.UNREACHABLE):
            # The machines cannot learn that the lock's earlier trouble has ended.
            self._excuses.all += {own for own in last_night.all if own.service == LOCK}
        self._site.check()
        self._wait_until_quiet([], hurry=True)
        self._checker.judge_changes(self._excuses, "the day")

    def _pass_night(self, strikes: list[Entry]) -> None:
        site, self._by_day = self._site, self._excuses
        # What has ended by day excuses nothing at night, but a person's rollback may wait for the window.
        self._excuses = Excuses([own for own in self._by_day.all if own.cause is Cause.UNDONE], self._by_day.blocked)
        for own in self._ongoing:
            self._mark(own.event, own.server)
        wanted, fixes = site.wanted(), [site.publisher.newest(name, only_fixes=True, served=True) for name in site.publisher.packages]
        forbidden = ", ".join(site.forbidden)
        site.set_window(is_open=True)
        self._wait_until_quiet(strikes)
        site.set_window(is_open=False)
        for entry in strikes:
            self._begin(entry)
        self._wait_until_quiet([], hurry=True)
        self._checker.judge_changes(self._excuses, forbidden)
        self._checker.judge_morning(self._excuses, wanted, fixes)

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
            self._excuse(own.server, own.event.cause, own.event.service)
            if not _advance(own.steps):
                self._ongoing.remove(own)

    def _excuse(self, server: Server, cause: Cause | None, service: str | None = None) -> None:
        """Without a `service`, the cause strikes the whole machine."""
        for name in [service] if service else [INSTALLER, *self._clients[server.name].services()]:
            if cause:
                self._excuses.add(server.name, name, cause)

    def _mark(self, event: Event, server: Server) -> None:
        self._excuse(server, event.cause, event.service)
        group = [server, *self._site.partners(server)]
        reach = {Blocks.NOBODY: [], Blocks.SERVER: [server], Blocks.GROUP: group, Blocks.ALL: self._site.servers}
        self._excuses.blocked |= self._site.held_up_by(reach[event.blocks])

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
        self._findings.violation(Rule.PROGRESS, f"the servers do not come to rest: {phases}")

    def _expects_more(self, verdicts: set[str], hurry: bool) -> bool:
        releases = (self._site.publisher.all[NGINX, server.packages().get(NGINX, 0)] for server in self._site.running())
        return (not hurry and bool(verdicts & WAITING_VERDICTS)) or any(release.fault is Fault.LATER for release in releases)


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
