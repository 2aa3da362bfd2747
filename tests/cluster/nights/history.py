"""What a seed stands for: a fleet, and the events of each night. A history can be saved, edited and run again."""

from __future__ import annotations

import dataclasses
import json
import random
from collections.abc import Iterator
from dataclasses import dataclass

from .events import EVENTS, Event, Kind
from .setup import Setup, expect

COUNTS = range(1, 100_000)
DAY = "day"
# The phases of a cycle in which an event may strike.
PHASES = ("draining", "applying", "restoring", "verifying", "undoing")
# Enough for the longest event to end, and for the three windows that a fix may take after that.
CALM_NIGHTS = 6


@dataclass(frozen=True)
class Entry:
    """An event that begins in `night`, and ends `lasts` nights later."""

    night: int
    event: str
    server: str
    when: str
    lasts: int


@dataclass(frozen=True)
class History:
    seed: int
    setup: Setup
    nights: int
    entries: tuple[Entry, ...]

    @staticmethod
    def generate(seed: int, nights: int) -> History:
        dice = random.Random(seed)
        setup = Setup.generate(dice)
        return History(seed, setup, nights, tuple(entry for night in range(1, nights + 1) for entry in _entries(dice, setup, night)))

    @staticmethod
    def parse(text: str) -> History:
        """Raises `ValueError`, with the number of the line, for anything that could not be run."""
        history = None
        for number, line in enumerate(text.splitlines(), start=1):
            try:
                if line.strip() and not line.startswith("#"):
                    history = history.with_entry(Entry(**json.loads(line))) if history else History._from_head(**json.loads(line))
            except (ValueError, TypeError) as error:
                raise ValueError(f"line {number}: {getattr(error, 'msg', error)}") from None
        if not history:
            raise ValueError("it is empty")
        return history

    @staticmethod
    def _from_head(seed: int, setup: dict, nights: int) -> History:
        own = Setup(**setup)
        own.validate()
        expect("nights", nights, COUNTS)
        return History(seed, own, nights, ())

    def with_entry(self, entry: Entry) -> History:
        expect("night", entry.night, range(1, self.nights + 1))
        expect("event", entry.event, [event.name for event in _possible_events(self.setup)])
        expect("server", entry.server, self.setup.groups)
        expect("when", entry.when, [DAY, *PHASES])
        expect("lasts", entry.lasts, COUNTS)
        return dataclasses.replace(self, entries=(*self.entries, entry))

    def __str__(self) -> str:
        """One line for the fleet, and one for each event."""
        head = {"seed": self.seed, "setup": dataclasses.asdict(self.setup), "nights": self.nights}
        return "".join(f"{json.dumps(line)}\n" for line in [head, *map(dataclasses.asdict, self.entries)])

    def until(self, night: int) -> History:
        return dataclasses.replace(self, nights=night, entries=tuple(entry for entry in self.entries if entry.night <= night))

    def shorter(self) -> Iterator[History]:
        """Yields this history without a half of its events, then without a quarter, and so on."""
        size = len(self.entries) // 2
        while size:
            for start in range(0, len(self.entries), size):
                yield dataclasses.replace(self, entries=self.entries[:start] + self.entries[start + size :])
            size //= 2


def _possible_events(setup: Setup) -> list[Event]:
    return [event for event in EVENTS.values() if event.fits(setup)]


def _entries(dice: random.Random, setup: Setup, night: int) -> Iterator[Entry]:
    """Trouble comes in spells, so that fixes get their three windows in between."""
    possible = _possible_events(setup)
    good, bad, other = ([own for own in possible if own.kind is kind] for kind in Kind)
    is_calm = (night - 1) % (2 * CALM_NIGHTS) >= CALM_NIGHTS
    counts = (dice.choice([0, 0, 1]), 0, 0) if is_calm else (dice.randint(1, 3), dice.choice([0, 1]), dice.randint(1, 2))
    for event in (own for events, count in zip((good, bad, other), counts, strict=True) for own in dice.sample(events, count)):
        when = dice.choice(PHASES) if dice.random() < event.mid_cycle else DAY
        # A bad version needs the time to fail, to be tried again, and to reach the next machine.
        yield Entry(night, event.name, dice.choice(list(setup.groups)), when, dice.randint(1, 2) + (event.kind is Kind.BAD_VERSION))
