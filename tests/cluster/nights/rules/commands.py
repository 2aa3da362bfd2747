"""The rule `commands`."""

from __future__ import annotations

import re

from ..excuses import LOCK, Excuse, Excuses
from ..findings import Findings, Rule
from ..publisher import NGINX, REDIS, SHOP
from ..server import Server
from ..site import Site


def judge_command(site: Site, server: Server, command: str, last_night: Excuses, findings: Findings) -> None:
    """The advice has stood for a whole night, so that night must have a cause for it."""
    named = [service for service in (NGINX, REDIS, SHOP) if re.search(rf"\b{service}\b", command)]
    # These act on the whole group.
    servers = [server, *site.partners(server)] if command.startswith("rebootctl resume") else [server]

    def explains(excuse: Excuse) -> bool:
        is_here = excuse.service == LOCK or any(excuse.server == own.name for own in servers)
        return is_here and excuse.service in (named or [excuse.service]) and command.startswith(excuse.cause.commands)

    if excuse := next(filter(explains, last_night.all), None):
        site.note(f"  excused by {excuse}")
        findings.figures[f"commands for {excuse.cause.name.lower()}"] += 1
    else:
        findings.violation(Rule.COMMANDS, f"the administrator had to run `{command}` on {server.name}, without a cause for that")
