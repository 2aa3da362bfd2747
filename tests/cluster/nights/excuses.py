"""What lockkeeper is not to blame for. An excuse covers one server, one service and one cause, for one day and its night."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field

# Besides the services that users see, an excuse may name these parts of a server.
INSTALLER, LOCK = "installer", "lock"
# The ways out for a machine that is out of service. Its partners' advice is to look at its `status`.
REPAIRS = ("systemctl", "journalctl", "rebootctl status", "rebootctl rollback", "rebootctl accept")


class Effect(enum.Flag):
    NONE = 0
    # The service may be away for a moment, whatever the other servers do.
    OUTAGE = enum.auto()
    # It may still be away in the morning.
    DOWN = enum.auto()
    # lockkeeper need not report that.
    SILENCE = enum.auto()
    # An update of good versions may be rolled back.
    ROLLBACK = enum.auto()
    # The server may be updated or booted by day.
    CHANGE = enum.auto()
    FAILURE = OUTAGE | DOWN | ROLLBACK


class Cause(enum.Enum):
    """Each has the page of the manual that names it, its effects, and the commands that it may cost the administrator."""

    BROKEN = ("failed-update.md", Effect.FAILURE, (*REPAIRS, "docker"))
    KILLED = ("quarantine.md", Effect.OUTAGE | Effect.ROLLBACK, ())
    STOPPED = ("health.md", Effect.OUTAGE | Effect.DOWN | Effect.SILENCE, ())
    UNSAVED = ("programs.md", Effect.FAILURE, ("rebootctl accept",))
    # A bad version is installed, and has passed its health check or cannot be rolled back.
    STRANDED = ("health.md", Effect.FAILURE, (*REPAIRS, "rebootctl resume", "rebootctl allow"))
    # The service is in `services.never`, so only a person's restart can prove a suspect innocent.
    EXEMPT = ("quarantine.md", Effect.NONE, ("systemctl restart",))
    DATA_STEP = ("data.md", Effect.NONE, ("rebootctl allow",))
    # Only the second interruption of an installation excuses a rollback.
    INTERRUPTED = ("promises.md", Effect.NONE, ())
    POWER = ("promises.md", Effect.OUTAGE | Effect.CHANGE, ())
    BY_HAND = ("by-hand.md", Effect.OUTAGE | Effect.CHANGE, ())
    UNDONE = ("rollback.md", Effect.OUTAGE | Effect.CHANGE | Effect.ROLLBACK, ())
    NO_ROOM = ("small-servers.md", Effect.ROLLBACK, ("df", "rebootctl rollback", "rebootctl check"))
    GONE = ("troubleshooting.md", Effect.NONE, ("rebootctl forget", "rebootctl unlock", "lockkeeper-hub status"))
    UNREACHABLE = ("troubleshooting.md", Effect.NONE, ("rebootctl doctor",))
    HALTED = ("lock.md", Effect.NONE, ("rebootctl resume",))

    def __init__(self, page: str, effects: Effect, commands: tuple[str, ...]) -> None:
        self.page, self.effects, self.commands = page, effects, commands

    def __new__(cls, *_: object) -> Cause:
        """Two causes may have the same values."""
        member = object.__new__(cls)
        member._value_ = len(cls.__members__)
        return member


@dataclass(frozen=True)
class Excuse:
    server: str
    service: str
    cause: Cause

    def __str__(self) -> str:
        return f"{self.service} on {self.server}: {self.cause.name.lower()}, see docs/{self.cause.page}"


@dataclass
class Excuses:
    all: list[Excuse] = field(default_factory=list)
    # The servers whose updates have had an obstacle.
    blocked: set[str] = field(default_factory=set)

    def add(self, server: str, service: str, cause: Cause) -> None:
        self.all.append(Excuse(server, service, cause))

    def has(self, cause: Cause, server: str | None = None) -> bool:
        return any(own.cause is cause and server in (None, own.server) for own in self.all)

    def allow(self, effect: Effect, server: str, service: str | None = None) -> bool:
        """Without a `service`, the effect is one on the whole server, as a rollback is."""
        own = [one for one in self.all if one.server == server and service in (None, one.service)]
        interruptions = sum(one.service == INSTALLER and one.cause in (Cause.INTERRUPTED, Cause.POWER) for one in own)
        return any(effect in one.cause.effects for one in own) or (effect is Effect.ROLLBACK and interruptions > 1)
