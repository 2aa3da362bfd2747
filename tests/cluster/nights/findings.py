"""The rules, their violations, and how often each was put to the test."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass


class Rule(enum.StrEnum):
    SCHEDULE = "schedule"
    COMMANDS = "commands"
    MAJORITY = "majority"
    BAD_VERSION = "bad version"
    GOOD_VERSION = "good version"
    SERVICES = "services"
    DATA = "data"
    PROGRESS = "progress"
    CLAIMS = "claims"
    ANSWERS = "answers"
    RESERVE = "reserve"
    GROWTH = "growth"


@dataclass(frozen=True)
class Violation:
    rule: Rule
    text: str


class Findings:
    def __init__(self, note: Callable[[str], None]) -> None:
        self._note = note
        self.violations: list[Violation] = []
        # The situations in which a faulty lockkeeper would have broken each rule, without an excuse.
        self.chances: Counter[Rule] = Counter()
        self.figures: Counter[str] = Counter()

    def chance(self, rule: Rule, has_arisen: object = True) -> None:
        self.chances[rule] += bool(has_arisen)

    def violation(self, rule: Rule, text: str) -> None:
        self.violations.append(Violation(rule, text))
        self._note(f"  VIOLATION ({rule}): {text}")

    def summary(self) -> str:
        lines = ["chances to fire: " + ", ".join(f"{rule} {self.chances[rule]}" for rule in Rule)]
        if untested := [rule for rule in Rule if not self.chances[rule]]:
            lines.append(f"never put to the test: {', '.join(untested)}")
        return "\n".join([*lines, ", ".join(f"{name}: {count}" for name, count in sorted(self.figures.items()))])
