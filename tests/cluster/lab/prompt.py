"""Has agents check for updates when a scenario needs it. Checks by a short timer cost more than all else in a fleet."""

from __future__ import annotations

import contextlib
import subprocess
import threading
import time
from collections.abc import Callable, Iterable

from . import host
from .machine import Machine

# The agents' own timer.
INTERVAL = "1m"
# Between two prompts to one machine.
PAUSE = 4.0


class Prompter:
    """Types `rebootctl check` on the machines that it knows, without waiting for the answer."""

    def __init__(self, checks: Callable[[Machine], int], nodes: Iterable[Machine]) -> None:
        """`checks`: how often a machine has fetched the archive's index."""
        self._checks = checks
        self._last = dict.fromkeys(nodes, 0.0)
        self._end = threading.Event()

    def close(self) -> None:
        """Gives up on the machines that have not checked yet."""
        self._end.set()

    def add(self, node: Machine) -> None:
        """Its agent has been configured."""
        self._last[node] = 0.0

    def all(self) -> None:
        """There is something new. A machine that is down or busy is prompted again until it has seen it."""
        for node in list(self._last):
            threading.Thread(target=self._insist, args=(node, self._checks(node)), daemon=True).start()

    def now_and_then(self, node: Machine) -> None:
        """A scenario counts this machine's checks."""
        if time.monotonic() - self._last[node] > PAUSE:
            threading.Thread(target=self._prompt, args=(node,), daemon=True).start()

    def _insist(self, node: Machine, checks: int) -> None:
        while self._checks(node) == checks and not self._end.is_set():
            self._prompt(node)
            self._end.wait(PAUSE)

    def _prompt(self, node: Machine) -> None:
        self._last[node] = time.monotonic()
        with contextlib.suppress(host.CommandFailed, subprocess.TimeoutExpired):
            node.enter("rebootctl", "check", check=False)
