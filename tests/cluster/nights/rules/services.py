"""The rules `services`, `majority` and `data`, which judge by what the users see."""

from __future__ import annotations

import contextlib
import time

from lab.wait import Timeout, until

from ..clients import Client, Outage
from ..excuses import Effect, Excuses
from ..findings import Findings, Rule
from ..publisher import NGINX
from ..server import Server
from ..site import Site

# A machine that has been down for less may not have been missed when its partner began.
NOTICE_SECONDS = 20


class ServiceRules:
    def __init__(self, site: Site, clients: dict[str, Client], findings: Findings) -> None:
        self._site, self._clients, self._findings = site, clients, findings
        self._judged = time.monotonic()
        self._dead: dict[str, list[str]] = {server.name: [] for server in site.servers}
        self._changed: set[str] = set()

    def judge_morning(self, excuses: Excuses) -> None:
        """What has worked on the previous morning still does."""
        for server in self._site.running():
            self._judge_services(server, excuses)
        self._changed = set()

    def _judge_services(self, server: Server, excuses: Excuses) -> None:
        client, before = self._clients[server.name], self._dead[server.name]
        owed = [name for name in client.services() if name not in before and not excuses.allow(Effect.DOWN, server.name, name)]

        def work() -> bool:
            self._dead[server.name] = client.dead_services()
            return not set(owed) & set(self._dead[server.name])

        # A boot or a kill may be only seconds old.
        with contextlib.suppress(Timeout):
            until("the services work", work, 15, 1)
        for name in owed:
            self._findings.chance(Rule.SERVICES, server.name in self._changed)
            if name in self._dead[server.name]:
                self._findings.violation(Rule.SERVICES, f"{name} no longer works on {server.name}, and no event has broken it")
        if not self._dead[server.name]:
            self._site.accepted.discard(server.name)

    def missed(self, server: Server, excuses: Excuses) -> list[str]:
        """Returns the services that are down, and that lockkeeper must report."""
        if server.name in self._site.accepted or not self._dead[server.name]:
            return []
        return [name for name in self._clients[server.name].dead_services() if not excuses.allow(Effect.SILENCE, server.name, name)]

    def judge_data(self, changed: set[str]) -> None:
        for name, client in self._clients.items():
            self._findings.chance(Rule.DATA, name in changed)
            while client.lost_writes:
                self._findings.violation(Rule.DATA, f"on {name}, {client.lost_writes.pop()}")

    def judge_outages(self, excuses: Excuses, changed: set[str]) -> None:
        """`changed`: the servers that were updated or booted since the last call."""
        since, self._judged = self._judged, time.monotonic()
        self._changed |= changed
        for server in (own for own in self._site.servers if not excuses.allow(Effect.OUTAGE, own.name, NGINX)):
            outages = [own for own in self._clients[server.name].outages if own.began > since]
            for group in server.groups:
                partners = [own.name for own in self._site.partners(server) if group in own.groups]
                was_away = any(own.ended > since for name in partners for own in self._clients[name].outages)
                self._findings.chance(Rule.MAJORITY, was_away and (outages or self._site.lacks_update(server)))
                for outage in outages:
                    self._judge_outage(server, outage, partners, excuses)

    def _judge_outage(self, server: Server, outage: Outage, partners: list[str], excuses: Excuses) -> None:
        def is_down(name: str, notice: float) -> bool:
            return any(other.began + notice < outage.began < other.ended for other in self._clients[name].outages)

        broken = {name for name in partners if excuses.allow(Effect.OUTAGE, name, NGINX)}
        taken = [name for name in partners if name not in broken and is_down(name, 0)]
        missed = (name for name in broken - self._site.accepted if not excuses.allow(Effect.SILENCE, name, NGINX))
        out_of_service = [name for name in missed if is_down(name, NOTICE_SECONDS)]
        is_majority_left = 2 * (len(partners) - len(taken + out_of_service)) > len(partners) + 1
        # A machine on which a service has failed takes its turn regardless.
        has_failed = any(Effect.FAILURE in own.cause.effects for own in excuses.all if own.server == server.name)
        if len(taken) >= self._site.setup.slots or (out_of_service and not is_majority_left and not has_failed):
            self._findings.violation(Rule.MAJORITY, f"{server.name} was taken down while {' and '.join(taken + out_of_service)} was down")
