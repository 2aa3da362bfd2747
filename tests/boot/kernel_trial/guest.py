"""Controls a running virtual machine: runs commands in it, reads its console, and cuts its power."""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import re
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from lab.wait import PATIENCE, NoAnswer, Timeout

from . import run
from .disk import Kernels, Variant

T = TypeVar("T")
TIMEOUT = 15 * 60 * PATIENCE
# Set when the program is interrupted, so that all threads end their machines.
interrupted = threading.Event()


@dataclass(frozen=True)
class Boot:
    """One start of a kernel, as the console shows it."""

    release: str
    arguments: str

    @property
    def is_trial(self) -> bool:
        return "lockkeeper.deadline=" in self.arguments


class Shell:
    """Runs commands in a machine that has lab-agent."""

    def __init__(self, machine: run.Machine, say: Callable[[str], None], restored: bool = False) -> None:
        """`restored`: the machine was loaded from a snapshot, so lab-agent is already listening."""
        self.machine, self.say = machine, say
        self._request_ids = itertools.count()
        self._starts, self._previous_boot_id, self._listening = machine.starts, None, restored

    def _poll(self) -> dict[str, str]:
        """Returns lab-agent's last response. `run.Machine` starts QEMU again here after a reboot."""
        if interrupted.is_set():
            raise InterruptedError
        response = self.machine.last()
        if self.machine.starts != self._starts:
            self._starts, self._previous_boot_id, self._listening = self.machine.starts, response.get("boot"), False
        elif response.get("boot") != self._previous_boot_id:
            self._listening = True
        return response

    def _wait(self, what: str, condition: Callable[[], T], pause: float = 0.0) -> T:
        """Like `lab.wait.until`, but keeps the machine running during the pauses."""
        deadline, due = time.monotonic() + TIMEOUT, 0.0
        while time.monotonic() < deadline:
            self._poll()
            if time.monotonic() >= due:
                if result := condition():
                    return result
                due = time.monotonic() + pause
            time.sleep(0.2)
        raise Timeout(f"not within {TIMEOUT:g} s: {what}")

    def wait_until(self, what: str, condition: Callable[[], T], pause: float = 4.0) -> T:
        """Waits for a condition, also across reboots. The long pause leaves the emulated processor to lockkeeper."""

        def attempt() -> T | None:
            with contextlib.suppress(NoAnswer):
                return condition()
            return None

        result = self._wait(what, attempt, pause)
        self.say(what)
        return result

    def attempt(self, command: str) -> tuple[int, str]:
        """Runs one line of shell as soon as the machine is up. Raises `NoAnswer` if it reboots before the command ends."""
        self._wait("the machine is up", lambda: self._listening)
        request_id, starts = str(next(self._request_ids)), self._starts
        with contextlib.suppress(ConnectionError):
            self.machine.order(f"{request_id} {command}")

        def read_response() -> dict[str, str] | None:
            if (response := self._poll()).get("id") == request_id:
                return response
            if self._starts != starts:
                raise NoAnswer(f"the machine rebooted during: {command}")
            return None

        response = self._wait(command, read_response)
        return int(response["status"]), base64.b64decode(response["output"]).decode(errors="replace").strip()

    def run(self, command: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        status, output = self.attempt(command)
        assert status == 0, f"{command}: exit status {status}: {output}"
        return output

    def start_reboot(self, command: str) -> None:
        """Runs a command after which the machine may go down before it can respond."""
        with contextlib.suppress(NoAnswer):
            self.run(command)

    def exists(self, path: str) -> bool:
        return self.attempt(f"test -e {path}")[0] == 0

    def query(self, verb: str) -> dict[str, Any]:
        """Returns the output of `rebootctl VERB --json`."""
        output = self.attempt(f"rebootctl {verb} --json")[1]
        assert output.startswith("{"), f"rebootctl {verb}: {output}"
        return json.loads(output)


class Guest(Shell):
    """A machine that is updated from one kernel to the next."""

    def __init__(self, machine: run.Machine, variant: Variant, kernels: Kernels, say: Callable[[str], None], restored: bool) -> None:
        super().__init__(machine, say, restored)
        self.variant = variant
        self.old, self.new, self.fixed = kernels.old, kernels.new, kernels.fixed

    def console(self) -> str:
        return self.machine.console.read_text(encoding="utf-8", errors="replace") if self.machine.console.exists() else ""

    def wait_for_console(self, text: str, offset: int = 0) -> None:
        self.wait_until(f"the console shows {text!r}", lambda: text in self.console()[offset:], pause=0)

    def boots(self) -> list[Boot]:
        """Lists the kernels that were started since the snapshot, except for Ubuntu's stock attempts without an initrd."""
        found = re.findall(r"\] Linux version (\S+) .*\n.*\] Command line: (.*)", self.console())
        boots = [Boot(release, arguments.strip()) for release, arguments in found]
        return [boot for boot in boots if boot.is_trial or "panic=-1" not in boot.arguments]

    def wait_for_boot(self, number: int) -> Boot:
        """Waits for the kernel start with that number, counted from 1."""
        boot = self._wait(f"boot {number} starts", lambda: self.boots()[number - 1 :])[0]
        self.say(f"boot {number}: {boot.release}{' on trial' if boot.is_trial else ''}")
        return boot

    def cut_power(self) -> None:
        self.machine.cut_power()
        self._poll()
        self.say("the power was cut")
