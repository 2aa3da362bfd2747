"""An event is a function of the site and one of its servers. One that lasts has a `yield`, and ends after it.

It yields again if it cannot end yet. It returns before its first `yield` if it cannot begin.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from ..excuses import Cause
from ..server import Server
from ..setup import Setup
from ..site import Site

Steps = Iterator[None]
Action = Callable[[Site, Server], Steps | None]


class Target(enum.Enum):
    """Where an event happens. A server must be on for all but the first."""

    PUBLISHER = enum.auto()
    SERVER = enum.auto()
    STORE = enum.auto()


class Kind(enum.Enum):
    """Each kind has its share of a night's events."""

    GOOD_VERSION = enum.auto()
    BAD_VERSION = enum.auto()
    TROUBLE = enum.auto()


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
    # The excuse that it gives its server. Without a service, it is for all of them.
    cause: Cause | None
    service: str | None
    kind: Kind
    # The chance that it strikes during a cycle, and not by day.
    mid_cycle: float
    needs_crowd: bool

    def fits(self, setup: Setup) -> bool:
        return (self.target is not Target.STORE or bool(setup.store)) and (setup.crowded or not self.needs_crowd)


EVENTS: dict[str, Event] = {}


def event(
    cause: Cause | None = None,
    service: str | None = None,
    blocks: Blocks = Blocks.NOBODY,
    *,
    target: Target = Target.SERVER,
    kind: Kind = Kind.TROUBLE,
    mid_cycle: float = 0.3,
    needs_crowd: bool = False,
) -> Callable[[Action], Action]:
    def register(action: Action) -> Action:
        EVENTS[action.__name__] = Event(action.__name__, action, target, blocks, cause, service, kind, mid_cycle, needs_crowd)
        return action

    return register
