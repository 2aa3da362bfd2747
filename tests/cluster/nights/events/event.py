"""An event is a function of the site and one of its servers. One that lasts has a `yield`, and ends after it.

It yields again if it cannot end yet. It returns before its first `yield` if it cannot begin.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from ..server import Server
from ..site import Site

Steps = Iterator[None]
Action = Callable[[Site, Server], Steps | None]


class Target(enum.Enum):
    """What an event touches. It excuses the outages of a server that it touches.

    `SYSTEM` is a server's versions or its power, so it also excuses updates and boots outside the window.
    """

    PUBLISHER = enum.auto()
    SERVER = enum.auto()
    SYSTEM = enum.auto()
    STORE = enum.auto()
    FLEET = enum.auto()


class Blocks(enum.Enum):
    """Whose updates an event may hold up while it lasts."""

    NOBODY = enum.auto()
    SERVER = enum.auto()
    GROUP = enum.auto()
    ALL = enum.auto()


@dataclass(frozen=True)
class Event:
    name: str
    action: Action
    target: Target
    blocks: Blocks
    is_good: bool
    # The chance that it strikes during a cycle, and not by day.
    mid_cycle: float


EVENTS: dict[str, Event] = {}


def event(target: Target, blocks: Blocks = Blocks.NOBODY, is_good: bool = False, mid_cycle: float = 0.3) -> Callable[[Action], Action]:
    def register(action: Action) -> Action:
        EVENTS[action.__name__] = Event(action.__name__, action, target, blocks, is_good, mid_cycle)
        return action

    return register
