"""Every command, flag, key, default, JSON field, exit code, D-Bus member and hook variable of a release is still there."""

from lab import interface
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    lost = interface.lost(interface.collect(lab, lab.single({})))
    assert not lost, "gone or changed:\n" + "\n".join(lost)
