"""Each package of census.txt is raised in version, installed and rolled back, and the machine is as before.

The packages go in batches, each on a new node, with the installed packages from the same sources. The last lines name
those that are not exact. LOCKKEEPER_CENSUS="nginx sudo" takes only these.
"""

import os
from collections.abc import Iterator

from lab import base, machine_state
from lab.fleet import Lab
from lab.node import Node
from lab.real_packages import RealPackages
from lab.server import Server

BATCH_SIZE = 50
# Apache has nginx's port. Once its timer has elapsed, an update waits for anacron, which sleeps for a quarter of an hour
# on a new machine. The others would try to reach servers on the internet.
MASKED = ["nginx.service", "anacron.timer", "named.service", "unbound.service", "chrony.service", "certbot.timer"]
# After a reboot, a rollback leaves the boot loader on purpose; `make boot VM=shim` tests that.
FORWARD_ONLY = {"grub-common"}


def scenario(lab: Lab) -> None:
    packages = RealPackages("census", lab.say)
    listed = [name for name in os.environ.get("LOCKKEEPER_CENSUS", base.CENSUS).split() if name not in FORWARD_ONLY]
    raised: list[str] = []
    inexact: set[str] = set()
    for number, batch in enumerate(batches(packages, listed), 1):
        server = Server(lab, "census", f"batch-{number}", masked=MASKED)
        server.offer(packages.raised([packages.installed[name] for name in batch], 1))
        differences = server.roll_back()
        raised += batch
        for key in differences:
            inexact |= owners(server.node, key, batch)
        lab.say(f"batch {number}, {len(batch)} packages ({' '.join(batch)}):\n{machine_state.report(differences) or 'exact'}")
        server.node.close()
    lab.say(f"{len(set(listed) - inexact)} of {len(listed)} listed packages are exact")
    lab.say(f"{len(raised) - len(inexact)} of {len(raised)} with their siblings")
    assert not inexact, f"not exact: {' '.join(sorted(inexact))}"


def batches(packages: RealPackages, listed: list[str]) -> Iterator[list[str]]:
    """The listed packages and their siblings in groups of about `BATCH_SIZE`; siblings stay together."""
    batch: list[str] = []
    seen: set[str] = set()
    for name in listed:
        if name not in seen:
            batch += packages.with_siblings([name])
            seen.update(batch)
        if len(batch) >= BATCH_SIZE:
            yield batch
            batch = []
    if batch:
        yield batch


def owners(node: Node, difference: str, batch: list[str]) -> set[str]:
    """The packages of the batch that own the path which differs, or that it is named after. If there is none, all count."""
    searched = node.enter("dpkg-query", "--search", difference, check=False).stdout
    owning = {name.split(":")[0] for line in searched.splitlines() for name in line.split(": ")[0].split(", ")}
    return owning.intersection(batch) or {name for name in batch if f"/{name}/" in difference} or set(batch)
