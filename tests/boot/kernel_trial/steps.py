"""The steps and checks that several stories share."""

from __future__ import annotations

import json
from typing import Any

from .disk import META_PACKAGE, Kernel
from .guest import Boot, Guest

TRIAL_STATE = "/var/lib/lockkeeper-executor/kernel-trial.json"
UPDATE_GRUB = "lab-point: update-grub"


def finish_installation(guest: Guest) -> None:
    """Generates GRUB's menu as it is on a machine whose last kernel update was before lockkeeper's installation."""
    guest.run("true")
    assert guest.run("systemctl is-system-running --wait; systemctl --failed --no-legend") == "running"
    if guest.variant.loader == "signed-grub":
        assert "Secure boot enabled" in guest.console()
    if guest.variant.has_grub:
        script = "/etc/grub.d/43_lockkeeper_kernel"
        guest.run(f"chmod -x {script} && update-grub && chmod +x {script} && sync")
    guest.say("the machine is up")


def publish(guest: Guest, kernel: Kernel) -> None:
    guest.run(f"ln -sfn archives/{kernel.release} /srv/archive && sync")


def start_update(guest: Guest, kernel: Kernel) -> None:
    publish(guest, kernel)
    guest.run("rebootctl check")


def install_update(guest: Guest) -> None:
    """Lets lockkeeper install the new kernel and lab-tool 2.0, and holds the cycle before its reboot."""
    guest.run("touch /run/lab-hold")
    start_update(guest, guest.new)
    guest.wait_for_console("lab-point: before-unpacking")
    if guest.variant.has_grub:
        assert read_pin(guest) == [f"lockkeeper_keep={guest.old.release}"], read_pin(guest)
    guest.wait_for_console("lab-point: pre-reboot")
    assert read_pin(guest), "the boot loader is not pinned"
    assert installed_version(guest, "lab-tool") == "2.0" and installed_version(guest, guest.new.package)
    assert guest.console().count(UPDATE_GRUB) == int(guest.variant.has_grub), "only the kernel's package runs update-grub"


def allow_reboot(guest: Guest) -> None:
    guest.start_reboot("rm /run/lab-hold")


def start_trial(guest: Guest) -> Boot:
    """Lets the held cycle reboot, and checks that the new kernel starts on trial."""
    allow_reboot(guest)
    return expect_boot(guest, 1, guest.new, is_trial=True)


def expect_boot(guest: Guest, number: int, kernel: Kernel, is_trial: bool) -> Boot:
    boot = guest.wait_for_boot(number)
    assert (boot.release, boot.is_trial) == (kernel.release, is_trial), guest.boots()
    assert "panic=-1" not in boot.arguments, "a trial needs the timer in its initrd"
    assert is_trial or ("panic=" not in boot.arguments and "rd." not in boot.arguments.replace("initrd.", "")), boot
    return boot


def read_pin(guest: Guest) -> list[str]:
    """Returns lockkeeper's variables in grubenv, or its entries for systemd-boot."""
    listing = guest.run("cat /boot/grub/grubenv" if guest.variant.has_grub else "ls /boot/efi/loader/entries")
    return [line for line in listing.splitlines() if "lockkeeper" in line]


def installed_version(guest: Guest, package: str) -> str | None:
    """Returns the version of a completely installed package."""
    fields = guest.attempt(f"dpkg-query -W -f '${{db:Status-Status}} ${{Version}}' {package}")[1].split()
    return fields[1] if fields[0] == "installed" else None


def read_agent_state(guest: Guest) -> dict[str, Any]:
    """Reads the agent's state file, which is much cheaper than `rebootctl status`."""
    return json.loads(guest.run("cat /var/lib/lockkeeper/state.json"))


def wait_for_cycle_end(guest: Guest, previous: dict[str, Any] | None = None) -> dict[str, Any]:
    """Waits until a cycle later than `previous` has ended, and returns its record."""

    def ended() -> dict[str, Any] | None:
        state = read_agent_state(guest)
        # In a halted group, the next update waits in the queue.
        return state.get("last") if state["phase"]["is"] in ("steady", "queued") and state.get("last") != previous else None

    return guest.wait_until("the cycle has ended", ended)


def wait_for_unpin(guest: Guest) -> None:
    guest.wait_until("the pin is gone", lambda: not guest.exists(TRIAL_STATE) and not read_pin(guest))


def explain(guest: Guest) -> dict[str, str]:
    """Returns the texts of `rebootctl explain` by their codes."""
    document = guest.query("explain")
    return {verdict["code"]: verdict["text"] for verdict in [document["verdict"], *document["also"]]}


def check_in_service(guest: Guest, kernel: Kernel, outcome: str) -> str:
    """Checks that the machine serves on that kernel, and has released its slot. Returns the halt's reason, if any."""
    assert guest.run("uname -r") == kernel.release
    guest.run("systemctl is-active lab-app.service")
    status = guest.query("status")
    [lock] = status["locks"]
    assert status["last_cycle"]["ended"] == outcome and not lock["holders"], status
    assert 'apparmor="DENIED"' not in guest.run("dmesg | grep apparmor=")
    return lock["halt"]["reason"] if lock["halt"] else ""


def check_confirmed(guest: Guest, kernel: Kernel) -> None:
    halt = check_in_service(guest, kernel, "done")
    assert not halt, halt
    assert not read_pin(guest) and not guest.exists(TRIAL_STATE), read_pin(guest)
    assert guest.run("cat /proc/sys/kernel/panic") == "0"


def check_fallback(guest: Guest, *reason_parts: str) -> None:
    """Checks the old kernel's side of a failed trial: halt, rollback, removal of the new kernel, and end of the pin."""
    halt = check_in_service(guest, guest.old, "rolled-back")
    guest.say(f"halted: {halt}")
    assert halt.startswith(f"kernel {guest.new.release} failed its trial"), halt
    assert all(part in halt for part in reason_parts), f"{reason_parts} is not in: {halt}"
    assert installed_version(guest, "lab-tool") == "1.0"
    wait_for_unpin(guest)
    assert not installed_version(guest, guest.new.package) and not guest.exists(f"/boot/vmlinuz-{guest.new.release}")


def check_kernel_kept_back(guest: Guest) -> None:
    guest.run("rebootctl check")
    plan = guest.query("plan")
    assert {META_PACKAGE, guest.new.package} & {package["name"] for package in plan["kept_back"]}, plan
