"""The stories of a good kernel, of each way in which a kernel fails, and of what an administrator does meanwhile."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

from . import deferred, recall, steps
from .disk import DEADLINE
from .guest import Guest
from .snapshots import Snapshot


@dataclass(frozen=True)
class Story:
    """`fault` is what bin/lab-fault does to the new kernel."""

    tell: Callable[[Guest], None]
    fault: str = "none"
    start: Snapshot = Snapshot.INSTALLED


def confirm_kernel(guest: Guest) -> None:
    """A good kernel is confirmed after one reboot, without another run of update-grub."""
    steps.start_trial(guest)
    steps.wait_for_cycle_end(guest)
    steps.check_confirmed(guest, guest.new)
    assert guest.exists("/run/lockkeeper-kernel-trial/confirmed")
    assert len(guest.boots()) == 1 and steps.UPDATE_GRUB not in guest.console(), guest.boots()


def good(guest: Guest) -> None:
    """After the confirmation the timer ends, and the next boot is a stock one. `rebootctl rollback` still returns."""
    confirm_kernel(guest)
    guest.wait_until("the timer is cancelled", lambda: not is_timer_waiting(guest))
    assert len(guest.boots()) == 1, guest.boots()
    guest.start_reboot("systemctl reboot")
    steps.expect_boot(guest, 2, guest.new, is_trial=False)

    update = steps.wait_for_cycle_end(guest)
    guest.run("systemctl is-system-running --wait")
    guest.start_reboot("rebootctl rollback --now --yes")
    steps.expect_boot(guest, 3, guest.old, is_trial=False)
    steps.wait_for_cycle_end(guest, update)
    halt = steps.check_in_service(guest, guest.old, "rolled-back")
    assert not halt and steps.installed_version(guest, "lab-tool") == "1.0", halt
    steps.wait_for_unpin(guest)
    assert not steps.installed_version(guest, guest.new.package)


def is_timer_waiting(guest: Guest) -> bool:
    return guest.attempt("systemctl is-active lockkeeper-trial-timer.service")[0] == 0


def fall_back(guest: Guest, *reason_parts: str) -> None:
    """The new kernel starts once, and the machine ends in service on the old one."""
    steps.start_trial(guest)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    steps.wait_for_cycle_end(guest)
    steps.check_fallback(guest, *reason_parts)
    assert len(guest.boots()) == 2, guest.boots()


def failing_service(guest: Guest) -> None:
    """After the fallback, other updates keep coming, and the next kernel version is tried as usual."""
    fall_back(guest, "lab-app.service")
    steps.check_kernel_kept_back(guest)
    failed = steps.wait_for_cycle_end(guest)
    guest.run("rebootctl resume")
    updated = steps.wait_for_cycle_end(guest, failed)
    steps.check_in_service(guest, guest.old, "done")
    assert steps.installed_version(guest, "lab-tool") == "2.0" and not steps.installed_version(guest, guest.new.package)

    steps.start_update(guest, guest.fixed)
    steps.expect_boot(guest, 3, guest.fixed, is_trial=True)
    steps.wait_for_cycle_end(guest, updated)
    steps.check_confirmed(guest, guest.fixed)


def slow_boot(guest: Guest) -> None:
    """A boot that reads the disk for more than two deadlines is not reset."""
    confirm_kernel(guest)
    started = guest.run("systemctl show --value -p ActiveEnterTimestampMonotonic lockkeeperd.service")
    assert int(started) / 1e6 > 3 * DEADLINE, f"the boot was not slow: {started} µs"


def truncated_initrd(guest: Guest) -> None:
    """The machine does not reboot into a kernel whose initrd is incomplete, and stays pinned."""
    guest.run(f"truncate -s 2M /boot/initrd.img-{guest.new.release}")
    steps.allow_reboot(guest)
    refusal = f"kernel {guest.new.release} would not boot"
    guest.wait_until("the reboot is refused", lambda: refusal in steps.explain(guest).get("kernel-not-ready", ""), pause=10)
    assert not guest.boots() and steps.read_pin(guest) == [f"lockkeeper_keep={guest.old.release}"], steps.read_pin(guest)


def installed_by_hand(guest: Guest) -> None:
    """A kernel that apt installed is tried, too. If it fails it stays installed, and `allow` gives it another try."""
    steps.publish(guest, guest.new)
    guest.run(f"apt-get -q update && apt-get -q -y install {guest.new.package}")
    guest.start_reboot("rebootctl reboot --now")
    steps.expect_boot(guest, 1, guest.new, is_trial=True)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    steps.wait_for_cycle_end(guest)
    halt = steps.check_in_service(guest, guest.old, "rolled-back")
    assert halt.startswith(f"kernel {guest.new.release} failed its trial"), halt
    guest.run("rebootctl check")
    assert "kernel-failed" in steps.explain(guest), steps.explain(guest)
    version = steps.installed_version(guest, guest.new.package)
    assert version and steps.read_pin(guest)

    # Lifting a quarantine allows the kernel too, and says so if the executor cannot be asked to.
    guest.run(f"rebootctl quarantine add {guest.new.package}={version} --reason 'it panics'")
    guest.run("systemctl mask --runtime --now lockkeeper-executor.service")
    status, output = guest.attempt(f"rebootctl quarantine lift {guest.new.package} 2>&1")
    assert status == 1 and "a failed kernel needs `rebootctl allow" in output, (status, output)
    guest.run("systemctl unmask --runtime lockkeeper-executor.service")

    steps.publish(guest, guest.old)
    guest.run(f"rebootctl check && rebootctl allow {guest.new.package} && rebootctl resume")
    guest.start_reboot("rebootctl reboot --now")
    steps.expect_boot(guest, 3, guest.new, is_trial=True)


def quarantined_after_installation(guest: Guest) -> None:
    """A kernel that is installed already when it is quarantined gets no trial, until that is lifted."""
    steps.publish(guest, guest.new)
    guest.run(f"apt-get -q update && apt-get -q -y install {guest.new.package}")
    steps.publish(guest, guest.old)
    version = steps.installed_version(guest, guest.new.package)
    guest.run(f"rebootctl quarantine add {guest.new.package}={version} --reason 'it panics elsewhere' && rebootctl check")
    guest.run("rebootctl reboot --now")
    guest.wait_until("the reboot is refused", lambda: "it panics elsewhere" in steps.explain(guest).get("kernel-not-ready", ""), pause=10)
    assert not guest.boots() and steps.read_pin(guest) == [f"lockkeeper_keep={guest.old.release}"], steps.read_pin(guest)
    guest.start_reboot(f"rebootctl quarantine lift {guest.new.package}")
    steps.expect_boot(guest, 1, guest.new, is_trial=True)


def masked_agent(guest: Guest) -> None:
    """Without the agent, the machine returns once, and reports the pin. Removing the package lifts the pin."""
    guest.run("ln -s /dev/null /etc/systemd/system/lockkeeperd.service")
    steps.start_trial(guest)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    assert "the boot was not confirmed" in guest.console()
    assert guest.attempt("systemctl is-system-running --wait")[1] == "degraded"
    guest.run("systemctl is-failed lockkeeper-kernel-pinned.service")
    assert not is_timer_waiting(guest) and steps.read_pin(guest)
    guest.run("dpkg --remove lockkeeper")
    assert not steps.read_pin(guest) and len(guest.boots()) == 2, steps.read_pin(guest)
    guest.start_reboot("systemctl reboot")
    steps.expect_boot(guest, 3, guest.new, is_trial=False)


def old_kernel_entry(guest: Guest) -> str:
    """Returns the path of the old kernel's stock entry in GRUB's menu."""
    uuid = guest.run("findmnt -n -o UUID /")
    return f"gnulinux-advanced-{uuid}>gnulinux-{guest.old.release}-advanced-{uuid}"


def grub_reboot(guest: Guest) -> None:
    """An administrator's grub-reboot decides the next boot, and does not count against the new kernel."""
    guest.run(f"grub-reboot '{old_kernel_entry(guest)}'")
    steps.allow_reboot(guest)
    steps.expect_boot(guest, 1, guest.old, is_trial=False)
    check_not_blamed(guest)


def chosen_default(guest: Guest) -> None:
    """An administrator's GRUB_DEFAULT takes precedence over the trial."""
    guest.run(f"echo 'GRUB_DEFAULT=\"{old_kernel_entry(guest)}\"' >> /etc/default/grub && update-grub")
    steps.allow_reboot(guest)
    steps.expect_boot(guest, 1, guest.old, is_trial=False)
    check_not_blamed(guest)
    steps.wait_for_unpin(guest)
    assert len(guest.boots()) == 1, guest.boots()


def check_not_blamed(guest: Guest) -> None:
    assert steps.wait_for_cycle_end(guest)["ended"] == "done"
    assert steps.installed_version(guest, guest.new.package) and not guest.query("status")["locks"][0]["halt"]


def no_single_try(guest: Guest) -> None:
    """GRUB cannot write to btrfs. `doctor` says so, and an unhealthy kernel is still left."""
    drop_in = "/etc/lockkeeper/conf.d/off.toml"
    guest.run(f"""echo 'strategy = "off"' > {drop_in} && systemctl reload lockkeeperd""")
    steps.start_update(guest, guest.new)
    plan = guest.wait_until("the update is staged", lambda: (text := guest.run("rebootctl plan")).count(guest.new.package) and text)
    assert "btrfs" in plan, plan
    findings = {finding["code"]: finding["text"] for finding in guest.query("doctor")["findings"]}
    assert "btrfs" in findings.get("no-kernel-trial", ""), findings
    guest.run(f"rm {drop_in} && systemctl reload lockkeeperd")
    steps.expect_boot(guest, 1, guest.new, is_trial=False)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)
    steps.wait_for_cycle_end(guest)
    steps.check_fallback(guest, "lab-app.service")


def cut_power_at(guest: Guest, text: str, delay: float = 0.0) -> None:
    """Cuts the power when the console next shows the text, and checks that the machine boots again."""
    guest.wait_for_console(text, len(guest.console()))
    time.sleep(delay)
    guest.cut_power()
    guest.say(f"the machine boots: {guest.run('uname -r')}")


def cuts_while_installing(guest: Guest, first_point: str, second_point: str, delay: float = 0.0) -> None:
    """lockkeeper continues the installation after the first cut, and rolls it back after the second."""
    steps.start_update(guest, guest.new)
    cut_power_at(guest, f"lab-point: {first_point}")
    cut_power_at(guest, f"lab-point: {second_point}", delay)
    steps.wait_for_cycle_end(guest)
    steps.check_in_service(guest, guest.old, "rolled-back")
    steps.wait_for_unpin(guest)
    assert {boot.release for boot in guest.boots()} == {guest.old.release}, guest.boots()


def cuts_around_trial(guest: Guest) -> None:
    """Cuts before and after the trial is armed, and right after the confirmation. The kernel still gets its try."""
    guest.cut_power()
    steps.expect_boot(guest, 1, guest.old, is_trial=False)
    untried = steps.wait_for_cycle_end(guest)
    guest.run("rebootctl check")
    # The cut counts as a reboot, so lockkeeper would wait an hour before the next one.
    assert {"kernel-pinned", "reboot-too-soon"} <= steps.explain(guest).keys(), steps.explain(guest)
    guest.run("rebootctl reboot --now")
    cut_power_at(guest, "lab-point: shutdown")
    steps.expect_boot(guest, 2, guest.new, is_trial=True)
    cut_power_at(guest, "lab-point: in-service")
    steps.expect_boot(guest, 3, guest.new, is_trial=False)
    steps.wait_for_cycle_end(guest, untried)
    steps.check_confirmed(guest, guest.new)


def cuts_in_grub_and_rollback(guest: Guest) -> None:
    """A cut in GRUB uses up the try, and leaves no record. Another cut interrupts the removal of the kernel."""
    steps.allow_reboot(guest)
    cut_power_at(guest, f"Loading Linux {guest.new.release}")
    cut_power_at(guest, steps.UPDATE_GRUB)
    steps.wait_for_cycle_end(guest)
    steps.check_fallback(guest, "it panicked, found no root file system or hung")
    assert {boot.release for boot in guest.boots()} == {guest.old.release}, guest.boots()


def cut_in_trial(guest: Guest, text: str) -> None:
    steps.start_trial(guest)
    cut_power_at(guest, text)
    steps.expect_boot(guest, 2, guest.old, is_trial=False)


STORIES = {
    "good": Story(good),
    "service": Story(failing_service, "service"),
    "panic": Story(lambda guest: fall_back(guest, "Kernel panic - not syncing: sysrq triggered crash"), "panic"),
    "missing-root": Story(lambda guest: fall_back(guest, "did not find or could not mount the root file system"), "missing-root"),
    "hang": Story(lambda guest: fall_back(guest, "the boot made no progress", "lab-fault.service"), "hang"),
    "initrd-hang": Story(lambda guest: fall_back(guest, "the boot made no progress in the initrd"), "initrd-hang"),
    "stuck-service": Story(lambda guest: fall_back(guest, "the boot made no progress", "lab-app.service"), "stuck-service"),
    "emergency": Story(lambda guest: fall_back(guest, "the boot ended in emergency mode"), "emergency"),
    "network": Story(lambda guest: fall_back(guest, "route"), "network"),
    "slow": Story(slow_boot, f"slow-{3 * DEADLINE}"),
    "truncated-initrd": Story(truncated_initrd),
    "by-hand": Story(installed_by_hand, "panic", Snapshot.IDLE),
    "quarantined": Story(quarantined_after_installation, start=Snapshot.IDLE),
    "plain-reboot": Story(deferred.plain_reboot, start=Snapshot.IDLE),
    "plain-reboot-service": Story(lambda guest: deferred.plain_reboot_fails(guest, "lab-app.service"), "service", Snapshot.IDLE),
    "plain-reboot-panic": Story(lambda guest: deferred.plain_reboot_fails(guest, "Kernel panic"), "panic", Snapshot.IDLE),
    "later-reboot": Story(deferred.later_reboot_fails, "panic", Snapshot.IDLE),
    "loader-falls-back": Story(lambda guest: deferred.loader_falls_back(guest, old_kernel_entry(guest)), start=Snapshot.IDLE),
    "gpu": Story(deferred.gpu, start=Snapshot.IDLE),
    "gpu-panic": Story(deferred.gpu_falls_back, "panic", Snapshot.IDLE),
    "recall": Story(recall.recalled_kernel, start=Snapshot.IDLE),
    "recall-early": Story(recall.recalled_before_its_reboot, start=Snapshot.IDLE),
    "masked-agent": Story(masked_agent),
    "grub-reboot": Story(grub_reboot),
    "chosen-default": Story(chosen_default),
    "no-single-try": Story(no_single_try, "service", Snapshot.IDLE),
    "cuts-unpacking": Story(lambda guest: cuts_while_installing(guest, "before-unpacking", "before-unpacking", 8), start=Snapshot.IDLE),
    "cuts-configuring": Story(lambda guest: cuts_while_installing(guest, "update-grub", "kernel-configured"), start=Snapshot.IDLE),
    "cuts-trial": Story(cuts_around_trial),
    "cuts-rollback": Story(cuts_in_grub_and_rollback),
    "cut-initrd": Story(lambda guest: cut_in_trial(guest, "the initrd has started")),
    "cut-verifying": Story(lambda guest: cut_in_trial(guest, "lab-point: post-boot")),
}
