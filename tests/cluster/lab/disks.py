"""A node's file system that is nearly full, and the batches in which an update then arrives."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from . import host
from .failures import status_text
from .node import Node
from .single import SingleServer
from .wait import until

MB = 1_000_000
EXECUTOR_STATE = "/var/lib/lockkeeper-executor"
GATE_HOOK, GATE = "/etc/lockkeeper/hooks.d/pre-apply/gate", "/var/lib/lab-gate"


class Disk:
    """A file system, by its path on the host. Free space is what a user other than root may take."""

    def __init__(self, mount: Path, state: Path) -> None:
        """`state`: the host's path of `EXECUTOR_STATE`, which is on this file system."""
        self._mount, self._state = mount, state
        self._ballast, self._empty_files = mount / "ballast", mount / "empty-files"

    def free(self) -> int:
        """The free bytes."""
        return shutil.disk_usage(self._mount).free

    def held(self) -> int:
        """The bytes that the executor's files take."""
        return int(host.command("du", "--summarize", "--block-size=1", "--exclude=ballast", self._state, check=False).stdout.split()[0])

    def packages(self) -> list[str]:
        """The names of the package files that the executor holds."""
        return sorted(file.name for file in host.files(self._state, "*.deb"))

    def is_downloading(self) -> bool:
        return any(self._state.glob("**/download"))

    def leave(self, free_bytes: int) -> None:
        """Grows or shrinks a file until so much is free."""
        with self._ballast.open("ab") as ballast:
            size = ballast.tell() + self.free() - free_bytes
            assert size > 0, f"{free_bytes // MB} MB cannot be made free"
            ballast.truncate(size)
            os.posix_fallocate(ballast.fileno(), 0, size)
            os.fsync(ballast.fileno())

    @contextlib.contextmanager
    def few_inodes(self, free_inodes: int) -> Iterator[None]:
        """Empty files take all inodes but so many."""
        self._empty_files.mkdir()
        try:
            for number in range(os.statvfs(self._mount).f_favail - free_inodes):
                os.mknod(f"{self._empty_files}/{number}")
            yield
        finally:
            shutil.rmtree(self._empty_files)

    @contextlib.contextmanager
    def sampled(self) -> Iterator[list[int]]:
        """Yields a list that gets the free bytes fifty times a second."""
        samples, end = [self.free()], threading.Event()

        def sample() -> None:
            while not end.wait(0.02):
                samples.append(self.free())

        thread = threading.Thread(target=sample, daemon=True)
        thread.start()
        try:
            yield samples
        finally:
            end.set()
            thread.join()


@dataclasses.dataclass(frozen=True)
class Batch:
    """The plan of one cycle."""

    names: set[str]
    without_rollback: set[str]
    kept_back: dict[str, str]


def staged_batch(node: Node) -> Batch:
    """The staged plan, as `rebootctl plan` and `status` give it."""
    packages = json.loads(node.rebootctl("plan", "--json").stdout)["details"]["packages"]
    unsaved = {package["name"] for package in packages if package["way_back"]["by"] not in ("archive", "repacked", "remove")}
    return Batch({package["name"] for package in packages}, unsaved, kept_back(node))


def kept_back(node: Node) -> dict[str, str]:
    """The code of each update that is kept back."""
    return {package["name"]: package["code"] for package in node.status()["kept_back"]}


def verdict(node: Node, code: str) -> str:
    """The text of the verdict with this code; empty if there is none."""
    return next((found["text"] for found in node.verdicts() if found["code"] == code), "")


def await_no_room(node: Node) -> str:
    """Waits, without asking for a check, until nothing is staged for lack of room. Returns the verdict's text."""
    return until(
        "the update waits for room", lambda: not node.status()["staged"] and verdict(node, "no-room"), 30, 0.3, lambda: status_text(node)
    )


@contextlib.contextmanager
def removed(server: SingleServer) -> Iterator[None]:
    """lockkeeper is removed, but not purged, until the block ends."""
    server.node.script("apt-get -qy remove lockkeeper")
    try:
        yield
    finally:
        server.lab.repo.add(server.lab.deb)
        server.install("lockkeeper")


@contextlib.contextmanager
def gated(node: Node) -> Iterator[None]:
    """Every cycle stops before its installation, until `batches` lets it go on."""
    node.write(GATE_HOOK, f"#!/bin/sh\ntouch {GATE}\nwhile [ -e {GATE} ]; do sleep 0.2; done\n", 0o755)
    try:
        yield
    finally:
        node.path(GATE_HOOK).unlink()
        node.path(GATE).unlink(missing_ok=True)


def skip_pause(node: Node) -> None:
    """If the next batch waits for the last one's first hour, dates that one back, to two seconds before the hour's end."""
    if node.phase() == "steady" and "age" in kept_back(node).values():
        earlier = "$(date -u -d '-3598 seconds' +%FT%TZ)"
        node.script(f"""find {EXECUTOR_STATE} -name confirmed.json -newermt '-30 minutes' | while read -r file; do
            sed -i 's/"at": *"[^"]*"/"at": "'{earlier}'"/' "$file"; touch -d '-1 hour' "$file"; rebootctl check || true
        done""")


def batches(node: Node, is_over: Callable[[], object], timeout: float) -> Iterator[Batch]:
    """Yields each cycle's plan while a `gated` node waits to install it, until the node is idle and `is_over`."""
    gate = node.path(GATE)

    def has_ended() -> bool:
        skip_pause(node)
        return node.phase() == "steady" and bool(is_over())

    while True:
        until("the next batch begins, or the last has ended", lambda: gate.exists() or has_ended(), timeout, 0.2, node.explain)
        if not gate.exists():
            return
        yield staged_batch(node)
        gate.unlink()
