"""A channel that the shipped timer runs: its publisher, the machines that join it, and the served files as seen from outside."""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TypeVar

from .base import SUITE
from .failures import has_settled_on
from .fleet import Lab
from .node import Node
from .wait import PATIENCE, until

T = TypeVar("T")
DIRECTORY = "/srv/fleet"
SERVED = "/var/www/html/channel"
UNIT = "lockkeeper-channel@srv-fleet"
OFTEN = "[Timer]\nOnCalendar=\nOnActiveSec=1s\nOnUnitInactiveSec={seconds}s\nRandomizedDelaySec=0\nAccuracySec=1s\n"
# `join` writes the rest of the settings.
SHORT_TIMES = """
window = []
check = {{ first = "{interval}", interval = "{interval}", spread = "0s" }}
drain.wait = "0s"
verify = {{ grace = "2s", settle = "1s", timeout = "{timeout:.0f}s" }}
fleet_lock.interval = "1s"
"""
TIMEOUT = 300 * PATIENCE


@dataclasses.dataclass(frozen=True)
class Release:
    """A release, with the version of each of its packages."""

    version: str
    packages: dict[str, str]

    def has(self, versions: dict[str, str]) -> bool:
        return versions.items() <= self.packages.items()


class Publisher:
    """A booted node whose nginx serves the channel. `typed` has the commands of its setup."""

    def __init__(self, lab: Lab, node: Node) -> None:
        self.lab, self.node = lab, node
        self.url = f"http://{node.address}/channel"
        self.fingerprint = ""
        self.typed: list[str] = []
        node.write(f"/etc/systemd/system/{UNIT}.service.d/lab.conf", "[Unit]\nStartLimitIntervalSec=0\n")
        node.script("systemctl unmask --quiet nginx; systemctl start nginx")

    def type(self, command: str) -> str:
        """Runs one command of the setup, with a hardened server's umask, and returns its output."""
        assert not re.search(r"[;&|\n]", command), f"more than one command: {command}"
        self.typed.append(command)
        return self.node.script(f"umask 077; {command}", timeout=TIMEOUT)

    def init(self, soak: str, security_soak: str) -> str:
        said = self.type(f"rebootctl channel -C {DIRECTORY} init --publish {SERVED} --soak {soak} --security-soak {security_soak}")
        [self.fingerprint] = set(re.findall(r"sha256:[0-9a-f]{64}", said))
        return said

    def enable_timer(self, seconds: int) -> None:
        """The timer fires this long after each run, instead of hourly."""
        self.node.write(f"/etc/systemd/system/{UNIT}.timer.d/lab.conf", OFTEN.format(seconds=seconds))
        self.type(f"systemctl enable --now {UNIT}.timer")

    def stop_timer(self) -> None:
        """Returns when the last run has ended."""
        self.node.run("systemctl", "stop", f"{UNIT}.timer")
        state = ["systemctl", "show", "--property=ActiveState", "--value", f"{UNIT}.service"]
        until("the last run has ended", lambda: self.node.enter(*state).stdout.strip() in ("inactive", "failed"), 60, 0.3)

    def run_service(self) -> None:
        """Starts the timer's service once, and waits for its success."""
        done = self.node.run("systemctl", "start", f"{UNIT}.service", check=False, timeout=TIMEOUT)
        assert done.returncode == 0, self.journal()

    def join_command(self, lock: str, channel: str) -> str:
        """The one command that sets a machine up. `lock`: the arguments of `join` that name the lock."""
        return f"rebootctl join {lock} --channel {channel} --channel-url {self.url} --channel-root {self.fingerprint}"

    def command(self, *args: str) -> str:
        """Returns what `rebootctl channel` prints."""
        return self.node.run("rebootctl", "channel", "-C", DIRECTORY, *args, timeout=TIMEOUT).stdout

    def verify(self) -> None:
        """Verifies the channel through the web server, as a machine would."""
        self.command("verify", f"{self.url}/", "--root", f"{DIRECTORY}/public/metadata/1.root.json")

    def journal(self, lines: int = 12) -> str:
        """The end of the timer's output."""
        return self.node.journal("-u", f"{UNIT}.service", f"--lines={lines}")

    def releases(self, channel: str) -> list[Release]:
        """The releases that the served channel lists, the oldest first."""
        targets = self.targets()
        listed = (offer["version"] for offer in _read(targets[f"channel-{channel}.json"])["releases"])
        versions = sorted(listed, key=lambda version: [int(part) for part in version.split(".")])
        sets = {version: _read(targets[f"release-{version}.json"])["sets"] for version in versions}
        return [
            Release(version, {package["name"]: package["version"] for one in sets[version] for package in one["packages"]})
            for version in versions
        ]

    def offers(self, channel: str, versions: dict[str, str]) -> Release | None:
        """The channel's oldest release that has these versions."""
        return next((release for release in self.releases(channel) if release.has(versions)), None)

    def targets(self) -> dict[str, Path]:
        """The served files to which the newest metadata leads, by their names."""
        served = self.node.path(SERVED)
        number = _read(served / "metadata/timestamp.json")["signed"]["meta"]["snapshot.json"]["version"]
        number = _read(served / f"metadata/{number}.snapshot.json")["signed"]["meta"]["targets.json"]["version"]
        targets = _read(served / f"metadata/{number}.targets.json")["signed"]["targets"]
        return {name: served / f"targets/{target['hashes']['sha256']}.{name}" for name, target in targets.items()}

    def wait(self, what: str, condition: Callable[[], T], timeout: float = 60) -> T:
        """As `until`. A failure shows the channel, the timer's output, and the verdicts of all nodes."""

        def seen() -> str:
            verdicts = (f"{node.name}: {node.rebootctl('explain', check=False).stdout}" for node in self.lab.nodes if node.boot_id)
            return "\n".join(["", self.command("show"), self.journal(), *verdicts])

        answer = until(what, condition, timeout, 0.3, seen)
        self.lab.say(what)
        return answer

    def install(self, node: Node, versions: dict[str, str]) -> None:
        """Has the node check once, and waits until it runs these versions."""
        node.look()
        self.wait(f"{node.name} runs {versions}", lambda: runs(node, versions))


def shorten_times(node: Node, interval: str = "1h") -> None:
    """Before `join`: the node has no window, and checks for updates every `interval`."""
    node.write("/etc/lockkeeper/conf.d/50-short.toml", SHORT_TIMES.format(interval=interval, timeout=6 * PATIENCE))


def small_fleet(lab: Lab, packages: Iterable[str], follower_deb: Path | None = None) -> tuple[Publisher, Node]:
    """A publisher, and a node `alpha-1` with etcd. Both have version 1.0 of these packages, and neither has joined.

    `follower_deb`: another lockkeeper for `alpha-1`.
    """
    packages = list(packages)
    lab.repo.pose_as_debian(SUITE)
    [follower] = lab.boot(["alpha-1"], members=1, with_workloads=False, fresh=follower_deb is not None)
    [node] = lab.boot(["publisher"], members=0, with_workloads=False)
    if follower_deb:
        follower.write("/root/lockkeeper.deb", follower_deb.read_bytes())
        follower.script("dpkg -i /root/lockkeeper.deb")
    offer(lab, dict.fromkeys(packages, "1.0"))
    lab.install([follower, node], packages)
    for one in (follower, node):
        shorten_times(one)
    return Publisher(lab, node), follower


def join_etcd(publisher: Publisher, node: Node, channel: str) -> None:
    """Joins the lab's etcd, in a group that is named after the channel."""
    node.script(publisher.join_command(f"--endpoint {publisher.lab.etcd.endpoints[0]} --group {channel}", channel))


def offer(lab: Lab, versions: dict[str, str], security: Iterable[str] = ()) -> None:
    """The archive drops everything, and offers the lab's plain packages in these versions. Those in `security` are fixes."""
    lab.repo.replace_all([])
    for name, version in versions.items():
        lab.repo.package(name, version)
    lab.repo.security_fixes = {f"{name}_{versions[name]}_all.deb" for name in security}
    lab.repo.publish()


def runs(node: Node, versions: dict[str, str]) -> bool:
    """Whether the node has these versions outside a cycle."""
    return all(has_settled_on(node, name, version) for name, version in versions.items())


def shows_wait(text: str, release: Release, channel: str) -> bool:
    """Whether a line of the text says that the release waits for its promotion to this channel."""
    return any(re.search(rf"\b{re.escape(release.version)}\b", line) and channel in line and "wait" in line for line in text.splitlines())


def shows_left_out(text: str, name: str, version: str) -> bool:
    """Whether a line of the text says that releases leave this version out."""
    return any(name in line and version in line and re.search("(left|leaves?) out", line) for line in text.splitlines())


def is_logged_as_security(node: Node, name: str, version: str) -> bool:
    """Whether the node's log has the installation of this version as a security update."""
    entries = json.loads(node.rebootctl("log", "--json", "--package", name).stdout)["entries"]
    logged = (package for entry in entries if entry["outcome"] == "done" for package in entry["packages"])
    return any((package["name"], package["to"], package.get("security")) == (name, version, True) for package in logged)


def _read(file: Path) -> dict:
    return json.loads(file.read_bytes())
