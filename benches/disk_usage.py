"""Measures how much disk a piece of work uses, on a file system that nothing else writes to."""

from __future__ import annotations

import contextlib
import os
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

from lab.host import command

SAMPLE_SECONDS = 0.005


@contextlib.contextmanager
def copy_to_ext4(original: Path, work: Path) -> Iterator[Path]:
    """Yields a copy of a system on its own ext4. On an overlay, replaced files would keep their space."""
    with tempfile.TemporaryDirectory(dir=work) as place:
        image, root = Path(place, "image"), Path(place, "root")
        root.mkdir()
        command("mkfs.ext4", "-q", image, "8G")
        command("mount", "-o", "loop", image, root)
        try:
            command("cp", "--archive", f"{original}/.", root, timeout=600)
            yield root
        finally:
            command("umount", "--lazy", root)


class DiskGauge:
    """The megabytes by which a file system has grown since the gauge was made. Within `with`, it samples their peak."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._free_at_start = self._free_bytes()
        self._peak_lock = threading.Lock()
        self._stopped = threading.Event()
        self._sampler = threading.Thread(target=self._sample)
        self.peak = 0.0

    def __enter__(self) -> DiskGauge:
        self._sampler.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._sampler.join()

    def read(self) -> float:
        used = (self._free_at_start - self._free_bytes()) / 1e6
        with self._peak_lock:
            self.peak = max(self.peak, used)
        return used

    def _free_bytes(self) -> int:
        found = os.statvfs(self._root)
        return found.f_bfree * found.f_frsize

    def _sample(self) -> None:
        while not self._stopped.wait(SAMPLE_SECONDS):
            self.read()
