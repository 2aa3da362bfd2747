"""Judges the nights. It takes the truth from the publisher, the events, dpkg, Docker and the clients, and only claims from lockkeeper."""

from __future__ import annotations

from .clients import Client
from .excuses import Excuses
from .findings import Findings
from .publisher import Release
from .rules.answers import judge_answers
from .rules.claims import judge_claims
from .rules.resources import judge_growth, judge_reserve
from .rules.services import ServiceRules
from .rules.versions import VersionRules
from .site import Site


class Checker:
    def __init__(self, site: Site, clients: dict[str, Client], findings: Findings) -> None:
        self._site, self._findings = site, findings
        self._versions, self._services = VersionRules(site, findings), ServiceRules(site, clients, findings)

    def judge_changes(self, excuses: Excuses, forbidden: str) -> None:
        """Judges what has happened since the last call.

        `forbidden`: why no cycle could begin in all that time, if there is a reason.
        """
        changed = self._versions.judge_changes(excuses, forbidden)
        self._services.judge_outages(excuses, changed)
        self._services.judge_data(changed)
        for server in self._site.running():
            judge_reserve(self._site, server, self._findings)

    def judge_morning(self, excuses: Excuses, wanted: dict[str, Release], fixes: list[Release]) -> None:
        """`wanted` has what the archive had at the last check, and `fixes` its newest security fixes."""
        site, findings = self._site, self._findings
        quarantine = judge_answers(site, excuses, findings)
        self._services.judge_morning(excuses)
        self._versions.judge_waits(excuses, wanted, quarantine)
        self._versions.judge_lifts(excuses, wanted, quarantine)
        judge_claims(site, excuses, fixes, lambda server: self._services.missed(server, excuses), findings)
        for server in site.running():
            judge_growth(server, findings)
