"""Somebody who follows docs/archive.md and the README to the letter, on a fresh machine that looks like Ubuntu,
has a machine that updates itself in less than five minutes: it installs a new kernel in its window, with a reboot.
A newer version that is added to the archive reaches the machine, too.

The default window begins at 03:00 by the machine's clock, so the machine is in a place where it is three
o'clock in the morning.
"""

import shutil
import time
from contextlib import closing

from lab import manual
from lab.fleet import Lab, on
from lab.node import Node
from lab.own_archive import OwnArchive
from lab.ubuntu import RELEASES, Ubuntu
from lab.wait import until

LIMIT = 300
KERNEL = "linux-image-generic"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    with closing(Ubuntu(lab, RELEASES[0], 8100)) as ubuntu, closing(OwnArchive(lab, 8110)) as archive:
        ubuntu.kernel(50, "")
        ubuntu.publish()
        node = ubuntu.node("web-1", boot=64)
        node.path("/etc/apt/sources.list.d/lab.sources").unlink()
        node.write("/etc/apt/apt.conf.d/99yes", manual.YES)
        manual.set_hour(node, 3)
        node.start()
        archive.build()
        node.wait_up()
        node.script(f"apt-get -q update; apt-get -q install {KERNEL}; rm /run/reboot-required*")
        ubuntu.kernel(51)
        ubuntu.publish()
        own = {"https://apt.example.com": archive.url}
        first_update(lab, node, own)
        refusals(archive)

        manual.Page(node, "docs/archive.md", own).follow("Updating from it")
        # Only to be staged: self_upgrade installs one.
        node.write("/etc/lockkeeper/conf.d/50-off.toml", 'strategy = "off"\n')
        node.run("systemctl", "reload", "lockkeeperd")
        assert archive.add("99", "libc6 (>= 2.35)").returncode == 0
        ubuntu.kernel(52)
        ubuntu.publish()
        node.rebootctl("check")
        staged = {package["name"] for package in node.status()["staged"]["packages"]}
        assert {"lockkeeper", KERNEL} <= staged, staged


def refusals(archive: OwnArchive) -> None:
    before = sorted(archive.dir.rglob("*"))
    for why, done in {
        "lacks libc6 (>= 2.36)": archive.add("98", "libc6 (>= 2.36)"),
        "raise the version": archive.add(archive.version, "libc6"),
        "no secret key": archive.add("98", "libc6", key="nobody@example.com"),
        "machines trust the key": archive.add("98", "libc6", key=archive.another_key()),
    }.items():
        assert done.returncode == 1 and why in done.stderr, done
    assert sorted(archive.dir.rglob("*")) == before


def first_update(lab: Lab, node: Node, own: dict[str, str]) -> None:
    boot = node.boot_id
    began = time.monotonic()
    manual.Page(node, "docs/archive.md", own).follow("Installing from it")
    shutil.copy(lab.deb, node.path("/root"))
    manual.Page(node, "README.md").follow("Start", "First steps")
    lab.say(f"the README was followed in {time.monotonic() - began:.0f} s")

    until("the update is installed and the machine rebooted", lambda: node.boot_id not in (boot, None) and on(node, "6.8.0-51.51", [KERNEL]), LIMIT)
    until("the machine is well, and at rest", lambda: node.phase() == "steady" and node.status()["last_cycle"]["ended"] == "done", LIMIT)
    took = time.monotonic() - began
    assert took < LIMIT, f"{took:.0f} s"
    assert node.boots == 2, node.boots
    failed = [line for line in node.journal("-u", "lockkeeper*").splitlines() if "Failed with result" in line]
    assert not failed, f"no service of ours fails when the machine reboots: {failed}"
    lab.say(f"from `apt install` to an update that is installed and confirmed: {took:.0f} s")
