"""Waiting for a condition, with a deadline. Nothing here sleeps and hopes."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
PATIENCE = float(os.environ.get("LOCKKEEPER_LAB_PATIENCE", "1"))
# Deadlines are for a machine that does nothing else; scenarios run side by side.
SIDE_BY_SIDE = 2


class Timeout(AssertionError):
    """The awaited condition did not come true in time."""


class NoAnswer(RuntimeError):
    """Something that was asked (a restarting agent, say) gave no answer: neither yes nor no."""


def until(
    what: str,
    condition: Callable[[], T],
    timeout: float = 60.0,
    pause: float = 0.1,
    seen: Callable[[], object] | None = None,
) -> T:
    """Returns the first true answer of `condition`; after `timeout` seconds raises `Timeout`.

    `LOCKKEEPER_LAB_PATIENCE` makes that, and the pauses between two looks, so many times longer. No pause is
    shorter than twice the look before it: looking must not take the time that the work needs. Pauses from 0.1 s on
    grow to five times the look, up to a second. `NoAnswer` is not yet true. `seen` describes the last state for the
    error message.
    """
    timeout *= PATIENCE * SIDE_BY_SIDE
    deadline = time.monotonic() + timeout
    while True:
        silence = ""
        began = time.monotonic()
        try:
            if answer := condition():
                return answer
        except NoAnswer as error:
            silence = f"; {error}"
        now = time.monotonic()
        if now >= deadline:
            last = f"; last seen: {seen()}" if seen else silence
            raise Timeout(f"not within {timeout:g} s: {what}{last}")
        look = now - began
        time.sleep(max(pause * PATIENCE, 2 * min(look, PATIENCE), min(5 * look, 1) if pause >= 0.1 else 0))


def always(what: str, condition: Callable[[], object], end: Callable[[], object], timeout: float = 120.0) -> None:
    """Fails as soon as `condition` is false before `end` comes true."""

    def ended() -> bool:
        assert condition(), f"broken: {what}"
        return bool(end())

    until(f"the end of watching that {what}", ended, timeout, 0.4)
