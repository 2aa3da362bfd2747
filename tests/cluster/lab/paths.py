"""Resolves paths on a node's disk as the node would, so that its symbolic links never lead to the host's files."""

from __future__ import annotations

import errno
import os
from pathlib import Path, PurePosixPath

MAX_LINKS = 40


def resolve(root: Path, inside: str) -> Path:
    """The host's path of `inside`, with every symbolic link followed and `root` taken as `/`."""
    resolved = PurePosixPath("/")
    pending = inside.split("/")
    links = 0
    while pending:
        part = pending.pop(0)
        candidate = resolved.parent if part == ".." else resolved / part
        try:
            target = os.readlink(root / candidate.relative_to("/"))
        except OSError:  # not a link, or not there yet
            resolved = candidate
            continue
        links += 1
        if links > MAX_LINKS:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), inside)
        if target.startswith("/"):
            resolved = PurePosixPath("/")
        pending = target.split("/") + pending
    return root / resolved.relative_to("/")
