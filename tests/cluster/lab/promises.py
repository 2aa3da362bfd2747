"""What a rolling update promises, judged from outside once it is over."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from .fleet import Lab
from .machine import Machine
from .observer import Observer


@dataclasses.dataclass(frozen=True)
class Promise:
    """One promise, and what was seen of it."""

    text: str
    kept: bool
    seen: str


def lock_is_open(text: str, slots: dict) -> Promise:
    """The group's lock has neither a holder nor a halt; otherwise its whole record is shown."""
    kept = not slots["holders"] and not slots.get("halt")
    return Promise(text, kept, "no holder, and no halt" if kept else str(slots))


def judge(lab: Lab, nodes: list[Machine], observer: Observer, version: str, packages: Iterable[str]) -> list[Promise]:
    """All promises of an update that needs one reboot a node."""
    packages = list(packages)
    versions = {n.name: n.versions(packages) if n.boot_id else {} for n in nodes}
    boots = {n.name: observer.boots(n) for n in nodes}
    missing = {n.name: lab.missing(n) for n in nodes}
    looks = sum(view.looks for view in observer.views.values())
    went_out = observer.went_out()
    slots, queue = lab.etcd.group("default")
    return [
        Promise(
            "every node runs the new set",
            all(found == dict.fromkeys(packages, version) for found in versions.values()),
            "; ".join(f"{name}: {', '.join(f'{p} {v}' for p, v in found.items())}" for name, found in versions.items()),
        ),
        Promise(
            "each node rebooted exactly once (boot id)",
            set(boots.values()) == {1},
            "; ".join(f"{name}: {count}" for name, count in boots.items()),
        ),
        Promise(
            "never two nodes down or draining at once",
            not observer.violations and looks > 0,
            f"{looks} looks from outside; {'; '.join(observer.violations) or 'one at a time'}",
        ),
        Promise("each node left service exactly once", sorted(went_out) == sorted(boots), ", ".join(went_out)),
        Promise(
            "every container and unit that ran before runs again",
            not any(missing.values()),
            "; ".join(f"{name}: not running: {', '.join(gone) or 'none'}" for name, gone in missing.items()),
        ),
        lock_is_open("the slot is free", slots),
        Promise("the queue is empty", not queue, f"{len(queue)} waiting"),
    ]


def judge_bad_version(lab: Lab, nodes: list[Machine], observer: Observer, package: str, versions: tuple[str, str]) -> list[Promise]:
    """All promises of an update from a good version to one whose service, of the package's name, does not start."""
    good, bad = versions
    tried = [n.name for n in nodes if f" upgrade {package}:all {good} {bad}" in (n.read("/var/log/dpkg.log") or "")]
    found = {n.name: (n.versions([package])[package], n.run("systemctl", "is-active", package, check=False).stdout.strip()) for n in nodes}
    slots, _ = lab.etcd.group("default")
    return [
        Promise("only one machine installed the bad version (dpkg.log)", len(tried) == 1, ", ".join(tried)),
        Promise("the others never left service", observer.went_out() == tried, f"out of service: {', '.join(observer.went_out())}"),
        Promise(
            "every machine runs the previous version",
            set(found.values()) == {(good, "active")},
            "; ".join(f"{name}: {version}, {state}" for name, (version, state) in found.items()),
        ),
        lock_is_open("the slot is free, and other updates can go on", slots),
    ]
