"""The rule `answers`, and the parsers of what lockkeeper says. Each raises `NoAnswer` for anything but a well-formed answer."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from lab import host
from lab.wait import NoAnswer, Timeout, until

from ..excuses import Cause, Excuses
from ..findings import Findings, Rule
from ..server import Server
from ..site import Site

T = TypeVar("T")
SAMPLE = re.compile(r'(\w+(?:\{(?:\w+="(?:[^"\\]|\\.)*",?)*\})?) (-?[\d.]+(?:e[-+]?\d+)?)')


def judge_answers(site: Site, excuses: Excuses, findings: Findings) -> list[dict]:
    """Asks every surface. Returns the quarantined versions, as far as they can be read."""
    has_store = not excuses.has(Cause.UNREACHABLE)
    found: list[dict] = []

    def expect(what: str, ask: Callable[[], object]) -> None:
        findings.chance(Rule.ANSWERS)
        try:
            # An agent that was killed a moment ago is back within seconds.
            until(what, lambda: [ask()], 15, 1)
        except Timeout as error:
            findings.violation(Rule.ANSWERS, str(error))

    for server in site.running():
        for ask in (verdict, is_healthy, login_line, metrics):
            expect(f"{server.name} answers", lambda ask=ask, server=server: ask(server))
    if has_store and (running := site.running()):
        expect("the quarantine is listed", lambda: found.extend(quarantined(running[0])))
        if site.setup.store:
            expect("the fleet is listed", lambda: _document(running[0], ["nodes"], lambda nodes: [own["phase"] for own in nodes.values()]))
            expect("the page answers", lambda: (patched_on_page(site), hub_metrics(site)))
    return found


def verdict(server: Server) -> str:
    return _document(server, ["explain"], lambda document: document["verdict"]["code"])


def quarantined(server: Server) -> list[dict]:
    return _document(server, ["quarantine"], lambda document: [own for entry in document["entries"] for own in entry["versions"]])


def is_healthy(server: Server) -> bool:
    done = _run(server, ["healthy"], (0, 1))
    if (done.returncode == 0) != (done.stdout.strip() == "healthy") or not (done.stdout + done.stderr).strip():
        raise NoAnswer(f"`healthy` exits with {done.returncode}, and says {done.stdout + done.stderr!r}")
    return done.returncode == 0


def login_line(server: Server) -> str:
    return _run(server, ["status", "--brief"]).stdout.strip()


def metrics(server: Server) -> dict[str, float]:
    return _samples(_run(server, ["metrics"]).stdout, "problems")


def hub_metrics(site: Site) -> dict[str, float]:
    return _samples(page(site, "/metrics"), "nodes_security_pending")


def patched_on_page(site: Site) -> list[str]:
    return _parsed(page(site, "/machines.json?state=patched"), lambda document: list(document["machines"]))


def page(site: Site, path: str) -> str:
    try:
        return site.page(path)
    except OSError as error:
        raise NoAnswer(str(error)) from error


def _run(server: Server, arguments: Sequence[str], codes: Sequence[int] = (0,)) -> subprocess.CompletedProcess:
    try:
        done = server.node.enter("rebootctl", *arguments, check=False)
    except (host.CommandFailed, subprocess.TimeoutExpired) as error:
        raise NoAnswer(str(error)) from error
    if done.returncode not in codes:
        raise NoAnswer(f"`{' '.join(arguments)}` exits with {done.returncode}: {done.stderr.strip()}")
    return done


def _document(server: Server, arguments: list[str], read: Callable[[Any], T]) -> T:
    return _parsed(_run(server, [*arguments, "--json"]).stdout, read)


def _parsed(text: str, read: Callable[[Any], T]) -> T:
    try:
        return read(json.loads(text))
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise NoAnswer(f"{error!r} in {text[:200]!r}") from error


def _samples(text: str, required: str) -> dict[str, float]:
    """The names are without their prefix."""
    samples = {}
    for line in (own for own in text.splitlines() if own and not own.startswith("#")):
        if not (found := SAMPLE.fullmatch(line)):
            raise NoAnswer(f"the metrics have the line {line!r}")
        samples[found[1].removeprefix("lockkeeper_")] = float(found[2])
    if required not in samples:
        raise NoAnswer(f"the metrics lack {required}")
    return samples
