"""Has agents check for updates when a scenario needs it. Checks by a short timer cost more than all else in a fleet."""

from __future__ import annotations

import contextlib
import subprocess
import threading
import time

from . import host
from .machine import Machine

# The agents' own timer, for a prompt that finds its machine down or busy.
INTERVAL = "1m"
# Between two checks of a machine that is being watched.
PAUSE = 4.0


class Prompter:
    """Types `rebootctl check` on the machines that it knows, without waiting for the answer."""

    def __init__(self) -> None:
        self._last: dict[Machine, float] = {}

    def add(self, node: Machine) -> None:
        """Its agent has been configured."""
        self._last[node] = 0.0

    def all(self) -> None:
        """There is something new."""
        for node in list(self._last):
            self._prompt(node)

    def now_and_then(self, node: Machine) -> None:
        """A scenario counts this machine's checks."""
        if time.monotonic() - self._last[node] > PAUSE:
            self._prompt(node)

    def _prompt(self, node: Machine) -> None:
        def check() -> None:
            with contextlib.suppress(host.CommandFailed, subprocess.TimeoutExpired):
                for _ in range(node.checks_needed()):
                    node.enter("rebootctl", "check", check=False)

        self._last[node] = time.monotonic()
        threading.Thread(target=check, daemon=True).start()
