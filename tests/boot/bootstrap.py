"""Builds a Debian system as a tar file, with mmdebstrap."""

from __future__ import annotations

import os
from pathlib import Path

from lab.host import command

# Enough for a slow machine to compile the modules of ZFS beside other tests.
TIMEOUT = 90 * 60


def build(target: Path, suite: str, packages: list[str], sources: list[str], *options: str) -> None:
    """Leaves no process, mount or file if it fails or is interrupted. Several runs may build the same target at once."""
    target.parent.mkdir(parents=True, exist_ok=True)
    partial = target.with_suffix(f".partial-{os.getpid()}.tar")
    selection = ["--variant=minbase", f"--include={','.join(packages)}"]
    try:
        command("mmdebstrap", "--quiet", *selection, *options, suite, partial, *sources, timeout=TIMEOUT)
        partial.rename(target)
    finally:
        partial.unlink(missing_ok=True)
