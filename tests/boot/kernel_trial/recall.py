"""The stories of a kernel that a channel's release has brought, and that is recalled."""

from __future__ import annotations

import json
import shlex
from typing import Any

from . import deferred, steps
from .disk import META_PACKAGE, Kernel
from .guest import Guest

CHANNEL = """[channel]
name = "stable"
urls = ["http://127.0.0.1/channel"]
root = "/srv/www/channel/metadata/1.root.json"
"""


def recalled_kernel(guest: Guest) -> None:
    """The machine reboots into the previous kernel, removes the recalled one, and ends without a pin or a problem."""
    follow_channel(guest)
    steps.expect_boot(guest, 1, guest.new, is_trial=True)
    update = steps.wait_for_cycle_end(guest)
    steps.check_confirmed(guest, guest.new)
    assert steps.explain(guest)["release"] == "release 2.0.0 of stable runs here", steps.explain(guest)

    recall(guest)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    check_gone_back(guest, update)
    guest.start_reboot("systemctl reboot")
    steps.expect_boot(guest, 3, guest.old, is_trial=False)


def recalled_before_its_reboot(guest: Guest) -> None:
    """A kernel whose trial is armed for the next boot is removed at once, never starts, and leaves no reboot pending."""
    deferred.configure(guest, 'reboot.when = "manual"')
    follow_channel(guest)
    update = steps.wait_for_cycle_end(guest)
    assert steps.installed_version(guest, guest.new.package) and steps.read_pin(guest)
    recall(guest)
    check_gone_back(guest, update)
    guest.start_reboot("systemctl reboot")
    steps.expect_boot(guest, 1, guest.old, is_trial=False)


def follow_channel(guest: Guest) -> None:
    """Release 1.0.0 has the running kernel, and 2.0.0 the new one."""
    sources = "/etc/apt/sources.list.d"
    guest.run(f"sed 's|/srv/archive$|/srv/archives/{guest.new.release}|' {sources}/lab.sources > {sources}/new.sources")
    guest.run("mkdir -p /srv/www /root/fleet && systemctl enable --now lab-web.socket")
    admin(guest, "init stable")
    add_release(guest, "1.0.0", guest.old)
    add_release(guest, "2.0.0", guest.new)
    write(guest, "/etc/lockkeeper/conf.d/channel.toml", CHANNEL)
    guest.run("systemctl restart lockkeeperd && rebootctl check")


def recall(guest: Guest) -> None:
    guest.say(admin(guest, "recall 2.0.0 --reason 'it loses packets' --back-to 1.0.0"))
    admin(guest, "publish /srv/www/channel")
    guest.run("rebootctl check")
    guest.say(guest.run("rebootctl plan"))


def check_gone_back(guest: Guest, update: dict[str, Any]) -> None:
    steps.wait_for_cycle_end(guest, update)
    steps.wait_for_unpin(guest)
    steps.check_confirmed(guest, guest.old)
    assert steps.installed_version(guest, "lab-tool") == "1.0"
    assert not steps.installed_version(guest, guest.new.package) and not guest.exists(f"/boot/vmlinuz-{guest.new.release}")
    verdicts = steps.explain(guest)
    guest.say(guest.run("rebootctl explain"))
    assert verdicts["release"] == "release 1.0.0 of stable runs here", verdicts
    assert not {"kernel-failed", "kernel-pinned", "reboot-pending", "release-recalled"} & verdicts.keys(), verdicts


def admin(guest: Guest, arguments: str) -> str:
    return guest.run(f"rebootctl channel -C /root/fleet {arguments}")


def write(guest: Guest, path: str, text: str) -> None:
    guest.run(f"printf '%s\\n' {shlex.join(text.splitlines())} > {path}")


def add_release(guest: Guest, version: str, kernel: Kernel) -> None:
    """Publishes the kernel, its metapackage and lab-tool, as that kernel's archive has them."""
    index = guest.run(f"find /srv/archives/{kernel.release} -name Packages -exec cat {{}} +")
    stanzas = [dict(line.split(": ", 1) for line in stanza.splitlines() if ": " in line) for stanza in index.split("\n\n")]
    packages = {
        one["Package"]: {
            "name": one["Package"],
            "arch": one["Architecture"],
            "version": one["Version"],
            "size": int(one["Size"]),
            "sha256": one["SHA256"],
        }
        for one in stanzas
    }
    listed = [packages[name] for name in sorted([META_PACKAGE, kernel.package, "lab-tool"])]
    write(guest, "/root/set.json", json.dumps({"distribution": "debian", "codename": "bookworm", "arch": "amd64", "packages": listed}))
    admin(guest, f"add {version} --to stable --set /root/set.json")
    admin(guest, "publish /srv/www/channel")
