"""Reads what lockkeeper says of a server, on each of its surfaces. Each function returns the statements that deny something."""

from __future__ import annotations

import json
import re

from lab import terminal

from .server import Server
from .site import Site


def login_line(server: Server) -> str:
    return server.ask("rebootctl", "status", "--brief")


def denials_of_missing_fix(server: Server, could_know: bool) -> list[str]:
    """`could_know`: nothing has kept its check from finding the fix."""
    metrics = server.ask("rebootctl", "metrics")
    return _true(
        {
            "`explain` says up-to-date": server.node.explain()["verdict"]["code"] == "up-to-date",
            "its metrics say up-to-date": 'verdict{code="up-to-date"} 1' in metrics,
            "its metrics have no security update": could_know and _gauge(metrics, "security_pending_timestamp_seconds") == 0,
        }
    )


def denials_of_outage(server: Server) -> list[str]:
    line = login_line(server)
    return _true(
        {
            f"the login line is {line!r}": not line or "Nothing to do" in line,
            "`healthy` says healthy": server.ask("rebootctl", "healthy") == "healthy",
            "its metrics have no problem": _gauge(server.ask("rebootctl", "metrics"), "problems") == 0,
        }
    )


def denials_by_fleet(site: Site, lacking: list[Server], down: list[Server], known_to_lack: int) -> list[str]:
    """Some servers are `lacking` a fix, and on some a service is `down`."""
    unpatched = {server.node.id: server.name for server in lacking + down}
    patched = json.loads(site.page("/machines.json?state=patched"))["machines"]
    in_list = re.search(r"(\d+) patched", terminal.without_colour(terminal.run(site.running()[0].node, "nodes")))
    in_metrics = _gauge(site.page("/metrics"), "nodes_security_pending")
    # The list also has machines that are off, or have been reinstalled.
    most_patched = sum(node is not site.store for node in site.lab.nodes) - len(unpatched)
    return _true(
        {
            **{f"the page says that {name} is patched": own in patched for own, name in unpatched.items()},
            "the page says that nothing needs attention": bool(down) and "Nothing needs attention" in site.page("/"),
            f"`nodes` says {in_list and in_list[0]}": bool(in_list) and int(in_list[1]) > most_patched,
            f"the hub's metrics have {in_metrics} machines with security updates": in_metrics is None or in_metrics < known_to_lack,
        }
    )


def _gauge(metrics: str, name: str) -> float | None:
    found = re.search(rf"^lockkeeper_{name} (\S+)$", metrics, re.MULTILINE)
    return float(found[1]) if found else None


def _true(statements: dict[str, bool]) -> list[str]:
    return [statement for statement, holds in statements.items() if holds]
