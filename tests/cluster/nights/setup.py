"""The fleet of a history."""

from __future__ import annotations

import random
from collections.abc import Collection
from dataclasses import dataclass

# The groups of each server.
SHAPES = {
    "single": {"web-1": ("default",)},
    "pair": {"web-1": ("web",), "web-2": ("web",)},
    "two-groups": {"web-1": ("web",), "web-2": ("web",), "test-1": ("test",)},
    "two-slots": {"web-1": ("web",), "web-2": ("web",), "web-3": ("web",)},
    "overlapping": {"web-1": ("web", "rack"), "web-2": ("web",), "db-1": ("rack",)},
}


@dataclass(frozen=True)
class Setup:
    shape: str
    store: str
    updates: str
    reboot: str
    # The servers also have the services of `lab.crowded`.
    crowded: bool = False
    probes: bool = False
    # Redis is in `services.never`.
    exempt: bool = False

    @staticmethod
    def generate(dice: random.Random) -> Setup:
        """Only a fleet can break `majority` and `bad version`, so a single machine is rare. It is always crowded."""
        shape = dice.choice(["single", "pair", "pair", "pair", "two-groups", "two-slots", "overlapping"])
        updates = dice.choice(["distribution", *_updates(shape)])
        return Setup(
            shape=shape,
            store=dice.choice(_stores(shape)),
            updates=updates,
            reboot=dice.choice(["window", *_reboots(updates)]),
            crowded=dice.random() < {"single": 1, "pair": 0.4}.get(shape, 0),
            probes=dice.random() < 0.5,
            exempt=dice.random() < 0.4,
        )

    def validate(self) -> None:
        expect("shape", self.shape, SHAPES)
        expect("store", self.store, _stores(self.shape))
        expect("updates", self.updates, _updates(self.shape))
        expect("reboot", self.reboot, _reboots(self.updates))
        for key in ("crowded", "probes", "exempt"):
            expect(key, getattr(self, key), [False, True])

    @property
    def groups(self) -> dict[str, tuple[str, ...]]:
        """Each server's groups, by its name."""
        return SHAPES[self.shape]

    @property
    def slots(self) -> int:
        return 2 if self.shape == "two-slots" else 1

    @property
    def has_channel(self) -> bool:
        return self.updates == "channel"

    @property
    def base(self) -> str:
        return "crowded-nights" if self.crowded else "nights"


def expect(key: str, value: object, allowed: Collection[object]) -> None:
    if value not in allowed:
        expected = f"from {allowed[0]} to {allowed[-1]}" if isinstance(allowed, range) else f"one of {list(allowed)}"
        raise ValueError(f"{key} is {value!r}, but must be {expected}")


def _stores(shape: str) -> list[str]:
    return {"single": [""], "overlapping": ["etcd"]}.get(shape, ["hub", "etcd"])


def _updates(shape: str) -> list[str]:
    return ["distribution", "security"] + ["channel"] * (shape != "single")


def _reboots(updates: str) -> list[str]:
    """A release is not promoted while its first machine waits for a reboot."""
    return ["window"] + ["never"] * (updates != "channel")
