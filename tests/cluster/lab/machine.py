"""What the scenarios ask of a machine, however it is run and reached: a node of the lab, or a virtual machine."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterable

from . import host
from .wait import NoAnswer


class Machine:
    """A machine of a fleet. Whoever runs it says how it starts, ends, and is reached."""

    name: str
    address: str
    id: str  # lockkeeper's node id, once it is installed

    # ---- of whoever runs it ----

    @property
    def powered(self) -> bool:
        """Is there power? (Also true while it reboots.)"""
        raise NotImplementedError

    @property
    def boot_id(self) -> str | None:
        """The running boot's id; `None` while the machine is off or between two boots."""
        raise NotImplementedError

    def start(self) -> None:
        """Power on."""
        raise NotImplementedError

    def wait_up(self, timeout: float = 60.0) -> None:
        """Waits until the machine's systemd has finished booting."""
        raise NotImplementedError

    def power_cut(self) -> None:
        """The plug is pulled. It stays off."""
        raise NotImplementedError

    def run(self, *args: str, check: bool = True, timeout: float = 120.0) -> subprocess.CompletedProcess:
        """Runs a command as root; what it leaves running goes on when it ends."""
        raise NotImplementedError

    def enter(self, *args: str, check: bool = True, timeout: float = 60.0) -> subprocess.CompletedProcess:
        """Runs a command that only asks, the quickest way there is."""
        raise NotImplementedError

    def read(self, inside: str) -> str | None:
        """The text of a file; `None` when there is none."""
        raise NotImplementedError

    def write(self, inside: str, content: str | bytes, mode: int = 0o644) -> None:
        """Writes a file, and the directories above it."""
        raise NotImplementedError

    def journal(self, *args: str) -> str:
        """The machine's journal, of every boot."""
        raise NotImplementedError

    # ---- of every machine ----

    def script(self, text: str, **options) -> str:
        """Runs a shell script in the machine, stopping at its first error; returns what it printed."""
        return self.run("/bin/sh", "-ec", text, **options).stdout

    def rebootctl(self, *args: str, check: bool = True) -> subprocess.CompletedProcess:
        """Runs rebootctl as root."""
        return self.run("/usr/bin/rebootctl", *args, check=check)

    def look(self) -> None:
        """Has it look for updates now. A machine that is in the middle of a cycle has done so by itself."""
        done = self.rebootctl("check", check=False)
        assert done.returncode == 0 or "a cycle is under way" in done.stderr, f"{self.name}: {done.stderr}"

    def status(self) -> dict:
        """`rebootctl status --json`; `NoAnswer` when that is no document."""
        return self._document("status")

    def explain(self) -> dict:
        """`rebootctl explain --json`; `NoAnswer` when that is no document."""
        return self._document("explain")

    def verdicts(self) -> list[dict]:
        """All that `explain` says, the main verdict first."""
        document = self.explain()
        return [document["verdict"], *document["also"]]

    def _document(self, verb: str) -> dict:
        try:
            return json.loads(self.enter("/usr/bin/rebootctl", verb, "--json", check=False).stdout)
        except (host.CommandFailed, subprocess.TimeoutExpired, json.JSONDecodeError) as error:
            raise NoAnswer(f"{self.name}: {error}") from error

    def state(self) -> dict:
        """The agent's durable state; empty when it has none."""
        try:
            return json.loads(self.read("/var/lib/lockkeeper/state.json") or "{}")
        except json.JSONDecodeError:
            return {}

    def phase(self) -> str:
        """The phase in the agent's durable state; empty when there is none."""
        phase = self.state().get("phase")
        return phase.get("is", "") if isinstance(phase, dict) else (phase or "")

    def versions(self, packages: Iterable[str]) -> dict[str, str]:
        """Installed version of each package; one that is not wholly installed shows dpkg's state too."""
        listed = self.enter("dpkg-query", "-W", "-f=${Package} ${Version} ${db:Status-Status}\n", *packages, check=False)
        rows = [line.split() for line in listed.stdout.splitlines()]
        return {r[0]: r[1] if r[2] == "installed" else f"{r[1]} ({r[2]})" for r in rows if len(r) == 3}
