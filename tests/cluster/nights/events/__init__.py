"""Everything that can happen to a fleet. Importing a module adds its events."""

from . import crowd, machines, people, publishers, store  # noqa: F401
from .event import EVENTS, Blocks, Event, Kind, Target

__all__ = ["EVENTS", "Blocks", "Event", "Kind", "Target"]
