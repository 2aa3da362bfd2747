"""Chooses between KVM and emulation for QEMU. LOCKKEEPER_LAB_ACCEL=kvm or tcg overrides the choice."""

from __future__ import annotations

import functools
import os
import subprocess

# The firmware finds no disk and reboots, which ends QEMU. That takes a fraction of a second where KVM is usable.
PROBE = ["qemu-system-x86_64", "-M", "q35", "-accel", "kvm", "-nodefaults", "-display", "none", "-no-reboot", "-boot", "reboot-timeout=0"]
PROBE_TIMEOUT = 2


@functools.cache
def options() -> tuple[str, ...]:
    name = os.environ.get("LOCKKEEPER_LAB_ACCEL") or ("kvm" if _kvm_is_usable() else "tcg")
    print(f"QEMU's accelerator: {name}", flush=True)
    return "-accel", name


def _kvm_is_usable() -> bool:
    """Some virtual machines have a /dev/kvm that is far slower than emulation."""
    try:
        return subprocess.run(PROBE, stdin=subprocess.DEVNULL, capture_output=True, timeout=PROBE_TIMEOUT, check=False).returncode == 0
    except subprocess.TimeoutExpired:
        return False
