"""Independent cases that share one node. Each offers its own update, and a failed case does not stop the others."""

from __future__ import annotations

import json
import os
import time
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Self

from .fleet import CONFIG, Lab
from .real_packages import RealPackages
from .wait import PATIENCE, until

SETTINGS = """
check = {{ first = "1h", interval = "1h" }}
drain.wait = "0s"
blockers.notice = "0s"
packages.origins = "all"
{lock}
[verify]
{verify}
"""
# The names of the cases to run, separated by commas.
ONLY = "LOCKKEEPER_LAB_CASES"
Case = Callable[..., None]


def quick(timeout: float = 6, settle: int = 1) -> str:
    """The keys of `[verify]` for short times."""
    return f'grace = "10s"\nsettle = "{settle}s"\ntimeout = "{timeout * PATIENCE:.0f}s"\n'


def run_cases(lab: Lab, cases: Iterable[Case], run: Callable[[Case], None], clean_up: Callable[[], None] = lambda: None) -> None:
    """Calls `run` with each case that `ONLY` selects, and then `clean_up`. Fails at the end if any case has failed."""
    only = os.environ.get(ONLY)
    failed = []
    for case in (case for case in cases if not only or case.__name__ in only.split(",")):
        began = time.monotonic()
        try:
            run(case)
        except Exception as error:  # reported below
            failed.append(case.__name__)
            frames = [f"{Path(frame.filename).name}:{frame.lineno}" for frame in traceback.extract_tb(error.__traceback__)[2:]]
            lab.say(f"{case.__name__}: FAILED at {' > '.join(frames)}: {error}")
        else:
            lab.say(f"{case.__name__}: passed in {time.monotonic() - began:.0f} s")
        clean_up()
    assert not failed, f"failed cases: {', '.join(failed)}"


class Cases:
    """A node from a base in `base.OUTDATED`, not booted yet. It checks for updates only in `update`."""

    def __init__(self, lab: Lab, kind: str) -> None:
        self.lab = lab
        self.packages = RealPackages(kind, lab.say)
        self.node = lab.node("server", kind)
        self.lock = 'strategy = "reboot"'

    def boot(self, packages: Iterable[str] = ()) -> None:
        """Boots the node, and installs these packages from the archive."""
        self._write_settings(quick())
        self.node.start()
        self.node.wait_up(180)
        self.lab.publish()
        self.lab.install([self.node], ["lockkeeper", *packages])

    def run(self, *cases: Callable[[Self], None]) -> None:
        """Runs the cases in this order, each with an empty archive. Fails at the end if any has failed."""

        def run(case: Callable[[Self], None]) -> None:
            self._return_to_steady()
            self.lab.repo.replace_all([])
            case(self)

        run_cases(self.lab, cases, run)

    def update(self, expected: str, verify: str | None = None, timeout: float = 60) -> str:
        """Has the node install what the archive has. The cycle must end as `done` or `rolled-back`. Returns why it failed.

        `verify`: the keys of `[verify]`; by default `quick()`.
        """
        node = self.node
        self.configure(verify)
        before = node.state()
        self.lab.publish()
        # An earlier rollback may have halted the node.
        node.rebootctl("resume", check=False)
        node.look()

        def ended() -> dict | None:
            state = node.state()
            phase = state["phase"]
            reason = phase.get("reason", "")
            assert "failed after the rollback" not in reason and "the old version fails too" not in reason, reason
            return state if phase["is"] == "steady" and state.get("last") != before.get("last") else None

        state = until("the cycle ends", ended, timeout, 0.3, lambda: node.state()["phase"])
        reason = "; ".join(denial["reason"] for plan, denial in state["denied"].items() if plan not in before.get("denied", {}))
        self.lab.say(f"  {state['last']['ended']} {reason}")
        assert state["last"]["ended"] == expected, (state["last"], node.explain())
        return reason

    def configure(self, verify: str | None = None) -> None:
        """Has the agent load `self.lock` and these keys of `[verify]`."""
        self._write_settings(quick() if verify is None else verify)
        self.node.run("systemctl", "reload", "lockkeeperd.service")

    def facts(self) -> set[str]:
        """The names of the facts that `rebootctl workloads` lists."""
        return {fact["name"] for fact in json.loads(self.node.rebootctl("workloads", "--json").stdout)["baseline"]}

    def unit_state(self, unit: str) -> str:
        """What `systemctl is-active` prints."""
        return self.node.enter("systemctl", "is-active", unit, check=False).stdout.strip()

    def _write_settings(self, verify: str) -> None:
        self.node.write(CONFIG, SETTINGS.format(lock=self.lock, verify=verify))

    def _return_to_steady(self) -> None:
        """A failed case may have left the node in the middle of a cycle."""

        def steady() -> bool:
            if self.node.phase() == "failed":
                self.node.rebootctl("accept", "--reason", "the previous case has failed", check=False)
            return self.node.phase() == "steady"

        until("the previous case's cycle has ended", steady, 20, 0.5, self.node.phase)
