"""Runs the parts of a test suite, goes on after a failure, and remembers which parts have passed with which source.

Each part's output is in build/SUITE/PART.log. PART.passed exists only after a success, and has the source's digest.
"""

from __future__ import annotations

import hashlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LINES_OF_A_FAILURE = 150
REASONS_OF_A_FAILURE = 4
# They change what is tested, such as the release on the lab's nodes.
SETTINGS = sorted(item for item in os.environ.items() if item[0].startswith("LOCKKEEPER_"))


@dataclass(frozen=True)
class Part:
    """One command of a suite."""

    name: str
    command: Sequence[str | Path]
    cwd: Path = ROOT
    env: dict[str, str] = field(default_factory=dict)
    # If set, the part passes only if its output has this text.
    expected: str = ""


@dataclass(frozen=True)
class Lane:
    """Parts that begin in this order, `jobs` at a time."""

    parts: Sequence[Part]
    jobs: int = 1


def source_digest() -> str:
    """Returns a digest of the checkout's files, committed or not, and of the settings."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(listing, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout.split(b"\0")
    digest = hashlib.sha256(repr(SETTINGS).encode())
    for name in sorted(names):
        path = ROOT / os.fsdecode(name)
        if path.is_file():
            digest.update(name + bytes([0, os.access(path, os.X_OK)]) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def require(*command: str | Path) -> str:
    """Runs a command that all parts depend on, and returns its standard output. Exits if it fails."""
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{done.stdout if done.stdout[:1] != '{' else ''}== FAILED: {' '.join(map(str, command))}")
    return done.stdout


def minutes(seconds: float) -> str:
    return f"{int(seconds) // 60} min {int(seconds) % 60} s"


class Suite:
    """One run of a suite. Create it before anything is built, so that it notices a later change of the source."""

    def __init__(self, name: str) -> None:
        self.directory = ROOT / "build" / name
        self.directory.mkdir(parents=True, exist_ok=True)
        self._source = source_digest()
        self._began = time.monotonic()
        self._names: list[str] = []
        self._selected: list[str] = []
        self._times: list[tuple[float, str]] = []
        self._lock = threading.Lock()
        self._children: set[int] = set()
        self._stopping = False
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda number, _: sys.exit(128 + number))

    def has_passed(self, name: str) -> bool:
        """Has the part passed when it was last selected, with whatever source?"""
        return self._record(name).exists()

    def is_current(self, name: str) -> bool:
        """Has the part passed with the present source?"""
        return self.has_passed(name) and self._record(name).read_text() == self._source

    def select(self, names: Iterable[str], wanted: Callable[[str], bool] = lambda _: True) -> None:
        """Declares all parts, and forgets the results of the wanted ones: a part that is never reached has not passed."""
        self._names = list(names)
        assert len(set(self._names)) == len(self._names), f"two parts have the same name: {self._names}"
        self._selected = list(filter(wanted, self._names))
        for name in self._selected:
            self._record(name).unlink(missing_ok=True)

    def is_selected(self, *parts: Part) -> bool:
        """Is one of these parts to run?"""
        return any(part.name in self._selected for part in parts)

    def run(self, *lanes: Lane) -> None:
        """Runs the selected parts of all lanes side by side, and waits for them."""
        pools = [ThreadPoolExecutor(lane.jobs) for lane in lanes]
        try:
            work = [(pool, part) for pool, lane in zip(pools, lanes, strict=True) for part in lane.parts if self.is_selected(part)]
            for future in [pool.submit(self._run_part, part) for pool, part in work]:
                # A signal may reach another thread, and Python handles it only when this one wakes up.
                while wait([future], timeout=1).not_done:
                    pass
                future.result()
        except BaseException:
            with self._lock:
                self._stopping = True
                for child in self._children:
                    os.kill(child, signal.SIGTERM)
            print("== FAILED: interrupted", file=sys.stderr)
            raise
        finally:
            for pool in pools:
                pool.shutdown()

    def finish(self, repeat: str) -> int:
        """Prints the result, and returns the exit status: 0 if all selected parts have passed. `repeat` is the command for that."""
        if slowest := [text for seconds, text in sorted(self._times, reverse=True)[:10] if seconds >= 20]:
            print("\n  ".join(["== the slowest parts:", *slowest]), flush=True)
        took = minutes(time.monotonic() - self._began)
        if failed := [name for name in self._selected if not self.has_passed(name)]:
            # Of a long output, often only the end is kept.
            for name in failed:
                log = self.directory / f"{name}.log"
                lines = log.read_text(errors="replace").splitlines() if log.exists() else []
                for line in [line for line in lines if "FAILED" in line][:REASONS_OF_A_FAILURE]:
                    print(f"== {name}: {line[:600]}", file=sys.stderr)
            print(f"== FAILED: {' '.join(failed)}; logs are in {self.directory.relative_to(ROOT)}", file=sys.stderr)
            print(f"== {len(failed)} of {len(self._selected)} parts, after {took}; to repeat: {repeat}", file=sys.stderr)
            return 1
        if others := [name for name in self._names if not self.is_current(name)]:
            print(f"== {len(self._selected)} selected parts passed in {took}")
            print(f"== NOT a complete run: {len(others)} of {len(self._names)} parts have not passed with this source")
        else:
            earlier = len(self._names) - len(self._selected)
            print(f"== all {len(self._names)} parts passed in {took}" + (f", {earlier} of them in earlier runs" if earlier else ""))
        return 0

    def _record(self, name: str) -> Path:
        return self.directory / f"{name}.passed"

    def _run_part(self, part: Part) -> None:
        log = self.directory / f"{part.name}.log"
        began = time.monotonic()
        with self._lock, log.open("w") as output:
            if self._stopping:
                return
            print(f"begun  {part.name}", flush=True)
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            child = subprocess.Popen(part.command, cwd=part.cwd, env=os.environ | part.env, **streams)
            self._children.add(child.pid)
        # The process is reaped only after it has left the set, so that no other process with its id gets a signal.
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        with self._lock:
            self._children.remove(child.pid)
        _, child.returncode, usage = os.wait4(child.pid, 0)
        if self._stopping:
            return
        seconds = time.monotonic() - began
        timing = f"{part.name} in {seconds:.0f} s ({usage.ru_utime + usage.ru_stime:.0f} s of CPU)"
        self._times.append((seconds, timing))
        said = log.read_text(errors="replace")
        if child.returncode != 0:
            lines = [line for line in said.splitlines() if not line.endswith(" ... ok")][-LINES_OF_A_FAILURE:]
            report = "\n    ".join([f"FAILED {timing}; the end of {log.relative_to(ROOT)}:", *lines])
        elif part.expected not in said:
            report = f"FAILED {timing}: {log.relative_to(ROOT)} lacks {part.expected!r}"
        elif source_digest() != self._source:
            report = f"FAILED {timing}: it does not count, because the source has changed meanwhile"
        else:
            self._record(part.name).write_text(self._source)
            report = f"passed {timing}"
        with self._lock:
            print(report, flush=True)
