"""Everything that can happen to a fleet. Importing a module adds its events."""

from . import machines, people, publishers, store  # noqa: F401
from .event import EVENTS, Blocks, Event, Target

__all__ = ["EVENTS", "Blocks", "Event", "Target"]
