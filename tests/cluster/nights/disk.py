"""The small file system that has a server's stages and rollbacks, and another program that fills it."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar

from lab import host

MEGABYTES, INODES = 300, 3000


class Disk:
    # By docs/small-servers.md.
    RESERVE: ClassVar[dict[str, int]] = {"bytes": (MEGABYTES << 20) // 5, "inodes": INODES // 20}

    def __init__(self, mount: Path) -> None:
        self._mount = mount
        # What the other program has left free, while it has filled the disk.
        self.left: dict[str, int] = {}
        host.command("mount", "-o", f"remount,nr_inodes={INODES}", mount)

    def free(self) -> dict[str, int]:
        found = os.statvfs(self._mount)
        return {"bytes": found.f_bavail * found.f_frsize, "inodes": found.f_favail}

    @contextlib.contextmanager
    def filled(self, unit: str, left: int) -> Iterator[None]:
        """Leaves so many bytes or inodes free."""
        ballast = self._mount / "ballast"
        # lockkeeper may write at the same time.
        with contextlib.suppress(OSError):
            ballast.mkdir()
            amount = self.free()[unit] - left
            if unit == "bytes":
                with (ballast / "big").open("wb") as file:
                    os.posix_fallocate(file.fileno(), 0, amount)
            else:
                for number in range(amount):
                    (ballast / str(number)).touch()
        self.left = {unit: left}
        yield
        shutil.rmtree(ballast, ignore_errors=True)
        self.left = {}
