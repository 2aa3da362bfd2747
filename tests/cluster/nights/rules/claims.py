"""The rule `claims`: no surface of lockkeeper denies that a fix is missing, or that a service is down."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial

from lab import terminal
from lab.wait import NoAnswer, Timeout, until

from ..excuses import Cause, Excuses
from ..findings import Findings, Rule
from ..publisher import Release
from ..server import Server
from ..site import Site
from . import answers

# lockkeeper looks at containers every two minutes.
REPORT_SECONDS = 150
# Statements, and whether lockkeeper makes them.
Denials = dict[str, bool]


def judge_claims(site: Site, excuses: Excuses, fixes: list[Release], missed: Callable[[Server], list[str]], findings: Findings) -> None:
    """`missed` returns the services of a server that are down, and must be reported."""
    lacking, down = [], []
    for server in site.running():
        installed = server.installed()
        if fix := next((own for own in fixes if installed.get(own.name, -1) < own.number), None):
            lacking.append(server)
            _judge(f"{server.name} lacks {fix}", partial(_of_missing_fix, server, server.name not in excuses.blocked), findings)
        if dead := missed(server):
            down.append(server)
            _judge(f"{', '.join(dead)} is down on {server.name}", lambda own=server: _of_outage(own) if missed(own) else {}, findings)
    # A report that cannot reach the store looks recent, because no time passes.
    if site.setup.store and not excuses.has(Cause.UNREACHABLE) and (lacking or down):
        truth = f"{[own.name for own in lacking]} lack a fix, and {[own.name for own in down]} are down"
        known = sum(server.name not in excuses.blocked for server in lacking)
        _judge(truth, lambda: _by_fleet(site, lacking, list(filter(missed, down)), known), findings)


def _judge(truth: str, read: Callable[[], Denials], findings: Findings) -> None:
    denials = ["there is no answer"]

    def is_admitted() -> bool:
        denials[:] = [statement for statement, is_made in read().items() if is_made]
        return not denials

    findings.chance(Rule.CLAIMS)
    try:
        until("the truth is told", is_admitted, REPORT_SECONDS / 2, 2)
    except Timeout:
        findings.violation(Rule.CLAIMS, f"{truth}, but {', and '.join(denials)}")


def _of_missing_fix(server: Server, could_know: bool) -> Denials:
    """`could_know`: nothing has kept its check from finding the fix."""
    metrics = answers.metrics(server)
    return {
        "`explain` says up-to-date": answers.verdict(server) == "up-to-date",
        "its metrics say up-to-date": bool(metrics.get('verdict{code="up-to-date"}')),
        "its metrics have no security update": could_know and not metrics.get("security_pending_timestamp_seconds"),
    }


def _of_outage(server: Server) -> Denials:
    line = answers.login_line(server)
    return {
        f"the login line is {line!r}": not line or "Nothing to do" in line,
        "`healthy` says healthy": answers.is_healthy(server),
        "its metrics have no problem": not answers.metrics(server)["problems"],
    }


def _by_fleet(site: Site, lacking: list[Server], down: list[Server], known_to_lack: int) -> Denials:
    """Some servers are `lacking` a fix, and on some a service is `down`."""
    unpatched = {server.node.id: server.name for server in lacking + down}
    patched = answers.patched_on_page(site)
    listing = terminal.without_colour(terminal.run(site.running()[0].node, "nodes"))
    if not re.search(r"\d+ machines?", listing):
        raise NoAnswer(f"`nodes` says {listing!r}")
    in_list = re.search(r"(\d+) patched", listing)
    in_metrics = answers.hub_metrics(site)["nodes_security_pending"]
    # The list also has machines that are off, or have been reinstalled.
    most_patched = sum(bool(node.id) for node in site.lab.nodes) - len(unpatched)
    return {
        **{f"the page says that {name} is patched": own in patched for own, name in unpatched.items()},
        "the page says that nothing needs attention": bool(down) and "Nothing needs attention" in answers.page(site, "/"),
        f"`nodes` says {in_list and in_list[0]}": bool(in_list) and int(in_list[1]) > most_patched,
        f"the hub's metrics have {in_metrics} machines with security updates": in_metrics < known_to_lack,
    }
