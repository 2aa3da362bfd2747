"""Builds a Debian system as a tar file, with mmdebstrap."""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path

# Enough for a slow machine to compile the modules of ZFS beside other tests.
TIMEOUT = 90 * 60


def build(target: Path, suite: str, packages: list[str], sources: list[str], *options: str) -> None:
    """Leaves no process, mount or file if it fails or is interrupted. Several runs may build the same target at once."""
    target.parent.mkdir(parents=True, exist_ok=True)
    partial = target.with_suffix(f".partial-{os.getpid()}.tar")
    args = ["mmdebstrap", "--quiet", "--variant=minbase", f"--include={','.join(packages)}", *options, suite, str(partial), *sources]
    with subprocess.Popen(
        args, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
    ) as builder:
        try:
            output, _ = builder.communicate(timeout=TIMEOUT)
            assert builder.returncode == 0, f"mmdebstrap: exit status {builder.returncode}: {output}"
            partial.rename(target)
        finally:
            if builder.poll() is None:
                # Its workers would outlive it. If they all get the signal, it unmounts and removes its directory.
                os.killpg(builder.pid, signal.SIGTERM)
                builder.communicate()
            partial.unlink(missing_ok=True)
