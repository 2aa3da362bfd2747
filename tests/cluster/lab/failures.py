"""Independent cases of failed updates, on machines that `rebootctl init` or `join` has set up."""

from __future__ import annotations

import contextlib
import json
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from . import archives, terminal
from .cases import run_cases
from .fleet import Lab, each, on
from .hubs import OUT_OF_SERVICE
from .node import Node
from .real_packages import Deb, raise_versions
from .repo import SERVICE_UNIT, START_SERVICE, Kind
from .wait import NoAnswer, until

SETTINGS = "/etc/lockkeeper/conf.d/90-case.toml"
# A package that is unrelated to every failure.
UNRELATED = "lab-tool"
SECONDS_BETWEEN_CHECKS = 4


class Machines:
    """Booted nodes without windows, which check for updates only on request. Each case leaves them as it has found them."""

    def __init__(self, lab: Lab, nodes: list[Node]) -> None:
        self.lab, self.nodes = lab, nodes
        self._unrelated_version = 1
        self._packages: set[str] = set()
        self._clean_up_scripts: list[str] = []
        lab.offer("1.0", {UNRELATED: Kind.PLAIN})
        lab.install(nodes, [UNRELATED])

    def run(self, *cases: Callable[..., None]) -> None:
        """Calls each case with this object and the nodes."""
        run_cases(self.lab, cases, lambda case: case(self, *self.nodes), self._clean_up)

    def defer(self, script: str) -> None:
        """Runs the shell commands on every node after the case, also if that has failed."""
        self._clean_up_scripts.append(script)

    def configure(self, settings: str) -> None:
        """Adds settings until the end of the case."""
        self.defer(f"rm {SETTINGS}; systemctl reload lockkeeperd")
        for node in self.nodes:
            node.write(SETTINGS, settings)
            node.script("systemctl reload lockkeeperd")

    def build_service(self, name: str, version: str, program: str = "", unit: str = "", depends: str = "") -> None:
        """Builds a package whose service runs the shell commands `program`, and then idles. `unit`: more lines for `[Service]`."""
        files = {
            f"/usr/bin/{name}": f"#!/bin/sh -e\n# {version}\n{program}\nexec sleep infinity\n".encode(),
            f"/lib/systemd/system/{name}.service": SERVICE_UNIT.format(name=name, start=f"/usr/bin/{name}\n{unit}").encode(),
        }
        self.defer(f"systemctl disable --now {name}")
        self.lab.repo.files(name, version, files, f"Depends: {depends}\n" if depends else "", postinst=START_SERVICE.format(name=name))

    def build_library(self, name: str, version: str, is_broken: bool = False) -> str:
        """Returns the line with which a unit loads the library. The loader's error for a broken one does not name it."""
        [zlib] = self.nodes[0].path("/usr/lib").glob("*-linux-gnu/libz.so.1")
        content, path = zlib.read_bytes(), f"/usr/lib/{name}/{name}.so"
        self.lab.repo.files(name, version, {path: content.replace(b"libc.so.6", b"libx.so.6") if is_broken else content})
        return f"Environment=LD_PRELOAD={path}"

    def add_raised(self, suite: str, *names: str) -> str:
        """Installs the distribution's packages of one source, and adds a good update to the archive. Returns its version."""
        with tempfile.TemporaryDirectory() as work:
            debs = [Deb.read(archives.download(suite, name, Path(work))) for name in names]
            for deb in debs:
                self.lab.repo.add(deb.file)
            self.lab.publish()
            self.lab.install(self.nodes, names)
            for file in raise_versions(debs, Path(work)):
                self.lab.repo.add(file)
        return f"{debs[0].version}+lab1"

    def install(self, nodes: list[Node], *names: str) -> None:
        """Installs the packages with apt. They are purged after the case."""
        self._packages.update(names)
        self.lab.publish()
        self.lab.install(nodes, names)

    def offer(self, node: Node) -> None:
        """Publishes the archive, and has only this node check for updates."""
        self.lab.publish()
        node.look()

    def quarantined(self) -> set[str]:
        """The names of the source packages in the quarantine."""
        return {version["name"] for entry in self._entries() for version in entry["versions"]}

    def wait(self, what: str, condition: Callable[[], object], timeout: float = 45, checking: Iterable[Node] = ()) -> None:
        """As `until`. Meanwhile, `rebootctl check` runs on the idle nodes of `checking`, which ends their pause after a failure."""
        next_check = 0.0

        def poll() -> object:
            nonlocal next_check
            if result := condition():
                return result
            if time.monotonic() >= next_check:
                for node in checking:
                    if node.phase() == "steady":
                        node.rebootctl("check", check=False)
                next_check = time.monotonic() + SECONDS_BETWEEN_CHECKS
            return None

        until(what, poll, timeout, 0.3, self.describe)

    def await_rollback(self, node: Node, name: str, count: int = 1) -> None:
        """Waits until the node has gone from version 2.0 of the package back to 1.0 `count` times, and has ended that cycle."""
        self.wait(f"{name} is rolled back", lambda: count_unpacked(node, name, "1.0") >= count and node.phase() == "steady")

    def install_unrelated_update(self, nodes: list[Node], invariant: Callable[[], None] = lambda: None) -> None:
        """Gives each node in turn a chance to install whatever it may, and waits for the result. `invariant` raises if it is broken."""
        self._unrelated_version += 1
        version = f"{self._unrelated_version}.0"
        self.lab.offer(version, {UNRELATED: Kind.PLAIN})
        for node in nodes:

            def is_updated(node: Node = node) -> bool:
                invariant()
                return has_settled_on(node, UNRELATED, version)

            self.wait(f"{node.name} installs an unrelated update", is_updated, checking=[node])
            node.look()
            invariant()

    def describe(self) -> str:
        """The status of every running node, for the message of a failure."""
        return "".join(f"\n[{node.phase()}] {status_text(node)}" for node in self.nodes if node.boot_id)

    def _entries(self) -> list[dict]:
        answer = self.nodes[0].enter("rebootctl", "quarantine", "--json", check=False)
        if answer.returncode:
            raise NoAnswer(answer.stderr)
        return json.loads(answer.stdout)["entries"]

    def _clean_up(self) -> None:
        """A failed case may have left a node in the middle of a cycle, or about to begin one."""
        first = self.nodes[0]
        self.lab.repo.replace_all([])
        self.lab.publish()
        self.wait("the halt is set", lambda: first.rebootctl("halt", "--reason", "the case has ended", check=False).returncode == 0)

        def end_cycle(node: Node) -> bool:
            if node.phase() == "failed":
                node.rebootctl("accept", "--reason", "the case has ended", check=False)
            return node.phase() not in OUT_OF_SERVICE

        self.wait("no cycle is under way", lambda: all([end_cycle(node) for node in self.nodes]), 90)
        purge = [f"dpkg --purge {' '.join(sorted(self._packages))}"] if self._packages else []
        steps = [*dict.fromkeys(reversed(self._clean_up_scripts)), *purge, "systemctl daemon-reload", "systemctl reset-failed"]
        script = "\n".join([*steps, "rebootctl check", "rebootctl accept --reason 'the case has ended'"])
        each(self.nodes, lambda node: node.run("sh", "-c", script, check=False))
        self._packages, self._clean_up_scripts = set(), []
        for entry in self._entries():
            first.rebootctl("quarantine", "lift", entry["id"], check=False)
        first.rebootctl("resume")
        self.wait("all nodes are idle", lambda: all(node.phase() == "steady" for node in self.nodes))


def count_unpacked(node: Node, name: str, version: str) -> int:
    """How often dpkg has begun to replace another version of the package with this one."""
    lines = (line.split()[2:] for line in (node.read("/var/log/dpkg.log") or "").splitlines())
    return sum(words[0] == "upgrade" and words[1].startswith(f"{name}:") and words[2] != words[3] == version for words in lines if words)


def has_settled_on(node: Node, name: str, version: str) -> bool:
    """Whether the node has this version outside a cycle."""
    return node.phase() == "steady" and on(node, version, [name]) and node.phase() == "steady"


def status_text(node: Node) -> str:
    """What `rebootctl status` shows in a terminal, on one line."""
    return " ".join(terminal.without_colour(terminal.run(node, "status")).split())


def login_text(node: Node) -> str:
    """The login line. If that is shortened, the status follows, to which its ellipsis points."""
    line = node.rebootctl("status", "--brief", check=False).stdout
    return f"{line}{status_text(node)}" if "…" in line else line


def unit_state(node: Node, unit: str) -> str:
    """What `systemctl is-active` prints."""
    return node.enter("systemctl", "is-active", unit, check=False).stdout.strip()


@contextlib.contextmanager
def power_cut_before_dpkg(node: Node) -> Iterator[None]:
    """The block begins an update. The power fails just before dpkg runs, and the node boots again."""
    halted, hook = "/var/lib/lab-halted", "/etc/apt/apt.conf.d/99halt"
    node.write(hook, f'DPkg::Pre-Invoke {{ "test -e {halted} || {{ touch {halted}; sleep 600; }}"; }};\n')
    yield
    until("apt is about to run dpkg", lambda: node.read(halted) is not None, 120, 0.1)
    node.power_cut()
    node.start()
    node.wait_up()
