"""The stories of a kernel whose reboot comes later, of one with a GPU's driver, and of a boot loader's own fallback."""

from __future__ import annotations

from typing import Any

from . import nvidia, steps
from .guest import Guest

GPU_UNIT = r"[Service]\nExecStartPre=/sbin/modprobe nvidia\nExecStart=/usr/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"


def configure(guest: Guest, line: str) -> None:
    guest.run(f"echo '{line}' > /etc/lockkeeper/conf.d/story.toml && systemctl reload lockkeeperd")


def install_without_reboot(guest: Guest) -> dict[str, Any]:
    """Returns the record of the cycle."""
    configure(guest, 'reboot.when = "manual"')
    steps.start_update(guest, guest.new)
    cycle = steps.wait_for_cycle_end(guest)
    assert cycle["ended"] == "done" and not guest.boots() and steps.installed_version(guest, guest.new.package), cycle
    guest.wait_until("the trial is announced", lambda: "also after a plain `reboot`" in steps.explain(guest).get("kernel-pinned", ""))
    assert guest.new.release in steps.explain(guest)["reboot-pending"], steps.explain(guest)
    return cycle


def plain_reboot(guest: Guest) -> None:
    """A person who reboots by hand gets the new kernel, which is confirmed without a cycle."""
    install_without_reboot(guest)
    guest.start_reboot("systemctl reboot")
    steps.expect_boot(guest, 1, guest.new, is_trial=True)
    steps.wait_for_unpin(guest)
    guest.run("rebootctl check")
    steps.check_confirmed(guest, guest.new)
    assert len(guest.boots()) == 1 and "reboot-pending" not in steps.explain(guest), steps.explain(guest)


def plain_reboot_fails(guest: Guest, reason: str) -> None:
    """The person gets the fallback, too, and the kernel is quarantined."""
    install_without_reboot(guest)
    guest.start_reboot("systemctl reboot")
    steps.expect_boot(guest, 1, guest.new, is_trial=True)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    guest.run("systemctl is-system-running --wait; rebootctl check")
    assert reason in steps.explain(guest)["kernel-failed"], steps.explain(guest)
    guest.wait_until("the kernel is quarantined", lambda: "failed its trial" in guest.run("rebootctl quarantine"))
    guest.run("systemctl is-active lab-app.service")


def later_reboot_fails(guest: Guest) -> None:
    """The reboot of a later cycle rolls back the update that has brought the kernel."""
    installed = install_without_reboot(guest)
    guest.start_reboot("rebootctl reboot --now")
    steps.expect_boot(guest, 1, guest.new, is_trial=True)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    steps.wait_for_cycle_end(guest, installed)
    steps.check_fallback(guest, "Kernel panic")
    steps.check_kernel_kept_back(guest)


def loader_falls_back(guest: Guest, old_entry: str) -> None:
    """Without a trial, the boot loader starts the old kernel by itself, as a Raspberry Pi's does."""
    configure(guest, "reboot.kernel_trial = false")
    # Ubuntu's first attempt, without an initrd, would use up the one-shot entry.
    at_shutdown = f"/usr/bin/grub-editenv /boot/grub/grubenv set initrdfail=1 next_entry={old_entry}"
    guest.run(f"systemd-run -p RemainAfterExit=yes -p 'ExecStop={at_shutdown}' true")
    steps.start_update(guest, guest.new)
    steps.expect_boot(guest, 1, guest.old, is_trial=False)
    steps.wait_for_cycle_end(guest)
    halt = steps.check_in_service(guest, guest.old, "rolled-back")
    assert f"kernel {guest.new.release} did not start" in halt and steps.installed_version(guest, "lab-tool") == "1.0", halt


def update_gpu_server(guest: Guest) -> None:
    guest.run(f"apt-get -q -y install {nvidia.META_PACKAGE}")
    guest.run(f"printf '{GPU_UNIT}' > /etc/systemd/system/lab-gpu.service && systemctl enable --now lab-gpu")
    check_gpu(guest, "1.0")
    steps.start_update(guest, guest.new)
    steps.expect_boot(guest, 1, guest.new, is_trial=True)


def check_gpu(guest: Guest, driver: str) -> None:
    assert "O" in guest.run("cat /sys/module/nvidia/taint") and steps.installed_version(guest, nvidia.DRIVER) == driver
    guest.run("systemctl is-active lab-gpu.service")


def gpu(guest: Guest) -> None:
    """Kernel, modules and driver go in together. The machine does not reboot into the next kernel, which has no modules."""
    update_gpu_server(guest)
    first = steps.wait_for_cycle_end(guest)
    steps.check_confirmed(guest, guest.new)
    check_gpu(guest, "2.0")

    steps.start_update(guest, guest.fixed)
    steps.wait_for_cycle_end(guest, first)
    guest.wait_until("the reboot is refused", lambda: "it lacks nvidia" in steps.explain(guest).get("kernel-not-ready", ""), pause=10)
    assert len(guest.boots()) == 1, guest.boots()
    check_gpu(guest, "2.0")


def gpu_falls_back(guest: Guest) -> None:
    """The old kernel gets its modules and its driver back."""
    update_gpu_server(guest)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    steps.wait_for_cycle_end(guest)
    steps.check_fallback(guest, "Kernel panic")
    check_gpu(guest, "1.0")
