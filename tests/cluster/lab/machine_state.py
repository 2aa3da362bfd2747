"""Compares a node's root file system at two times, from outside and without any code of lockkeeper's.

    before = machine_state.capture(node)
    ...                                    # an update, and its rollback
    before.assert_restored()

Each path is compared by type, content or link target, owner, mode and extended attributes, which include capabilities
and ACLs. The package databases are compared record by record, because the order of their records means nothing.

A node's disk is an overlay. What is not in its upper directory is still as in the read-only layers, so a capture reads
only the upper directory. A layer's file is read only if the other capture has a file of its own in that place.
"""

from __future__ import annotations

import contextlib
import dataclasses
import difflib
import fnmatch
import hashlib
import os
import re
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path

from .node import Node

# Both lists are tables in tests/cluster/README.md; the scenario `lab_checks_itself` compares them.
EXCLUDED = [
    "/var/*",
    "/tmp/*",
    "/etc/ld.so.cache",
    "*/__pycache__",
    "/etc/.git",
    "/var/*-old",
    "/var/lib/ucf/*.[0-7]",
    "/var/lib/dpkg/lock*",
    "/var/lib/dpkg/triggers/Lock",
]
# Exceptions to "/var/*", besides the paths that packages own.
DATABASES = [
    "/var/lib/dpkg",
    "/var/lib/apt/extended_states",
    "/var/cache/debconf",
    "/var/lib/ucf",
    "/var/lib/pam",
    "/var/lib/systemd/deb-systemd-*",
]
# Databases whose records are paragraphs, with the fields that identify a record.
PARAGRAPHS = {
    "/var/lib/dpkg/status": ("Package", "Architecture"),
    "/var/lib/apt/extended_states": ("Package", "Architecture"),
    "/var/cache/debconf/config.dat": ("Name",),
    "/var/cache/debconf/passwords.dat": ("Name",),
    "/var/cache/debconf/templates.dat": ("Name",),
}
# Databases whose records have a fixed number of lines.
LINES = {
    "/var/lib/dpkg/diversions": 3,
    "/var/lib/dpkg/statoverride": 1,
    "/var/lib/dpkg/triggers/File": 1,
    "/var/lib/ucf/hashfile": 1,
    "/var/lib/ucf/registry": 1,
}
# The content of smaller files in /etc and /var is kept, to show how it differs.
MAX_TEXT_BYTES = 200_000
MAX_DIFF_LINES = 8
MAX_REPORTED = 40


def _matcher(patterns: Iterable[str]) -> re.Pattern[str]:
    return re.compile("|".join(map(fnmatch.translate, patterns)))


_EXCLUDED = _matcher(pattern for pattern in EXCLUDED if pattern != "/var/*")
_DATABASES = _matcher(pattern + below for pattern in DATABASES for below in ("", "/*"))


@dataclasses.dataclass(frozen=True)
class Entry:
    """A file, directory, link or device."""

    mode: str
    owner: str
    attributes: dict[str, bytes]
    content: str  # a digest, a link's target, or a device's number
    text: str | None = dataclasses.field(compare=False)


class Capture:
    """A node's root file system at one time."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._entries: dict[str, Entry] = {}
        # The names in each directory of `_entries`. Those without an entry are as in the layers.
        self._names: dict[str, set[str]] = {}
        lists = b"\n".join(file.read_bytes() for file in node.path("/var/lib/dpkg/info").glob("*.list"))
        self._packaged_in_var = set(map(os.fsdecode, re.findall(rb"^/var/.*", lists, re.MULTILINE)))
        self._read("/")

    def differences(self) -> dict[str, str]:
        """How the node differs now: a description for each path, or for each `DATABASE: RECORD`."""
        return dict(self._compare(Capture(self._node), "/"))

    def assert_restored(self, *except_for: str) -> None:
        """Fails if the node differs now, other than in what matches these patterns."""
        found = {key: how for key, how in self.differences().items() if not any(fnmatch.fnmatch(key, p) for p in except_for)}
        assert not found, f"{self._node.name} is not as before:\n{report(found)}"

    def _is_compared(self, path: str) -> bool:
        if _EXCLUDED.match(path):
            return False
        return not path.startswith("/var/") or path in self._packaged_in_var or bool(_DATABASES.match(path))

    def _read(self, path: str) -> None:
        # A running node may remove a file at any moment.
        with contextlib.suppress(FileNotFoundError):
            entry = _describe(f"{self._node.root}{path}", path)
            if entry.mode.startswith("d"):
                names = set(os.listdir(f"{self._node.root}{path}"))
                changed = names.intersection(os.listdir(f"{self._node.upper}{path}"))
                self._names[path] = names
                for child in filter(self._is_compared, (os.path.join(path, name) for name in changed)):
                    self._read(child)
                    if child not in self._entries:
                        names.remove(os.path.basename(child))
            self._entries[path] = entry

    def _in_layers(self, path: str) -> list[str]:
        """The layers' versions of a path, the topmost first; none if it is deleted."""
        found = [f"{layer}{path}" for layer in reversed(self._node.layers) if os.path.lexists(f"{layer}{path}")]
        is_whiteout = found and stat.S_ISCHR(os.lstat(found[0]).st_mode) and os.lstat(found[0]).st_rdev == 0
        return [] if is_whiteout else found

    def _entry(self, path: str) -> Entry:
        return self._entries.get(path) or _describe(self._in_layers(path)[0], path)

    def _children(self, path: str) -> set[str]:
        if path in self._names:
            return {os.path.join(path, name) for name in self._names[path]}
        listed = {os.path.join(path, name) for directory in self._in_layers(path) for name in os.listdir(directory)}
        return set(filter(self._in_layers, listed))

    def _compare(self, later: Capture, path: str) -> Iterator[tuple[str, str]]:
        if path not in self._entries and path not in later._entries:
            return
        old, new = self._entry(path), later._entry(path)
        yield from _entry_differences(path, old, new)
        if not (old.mode.startswith("d") and new.mode.startswith("d")):
            return
        old_children, new_children = self._children(path), later._children(path)
        for child in sorted(old_children | new_children):
            # If only one capture has a package that owns a path in /var, dpkg's database shows the difference.
            if not (self._is_compared(child) and later._is_compared(child)):
                continue
            if child not in new_children:
                yield child, "is missing"
            elif child not in old_children:
                yield child, f"is new ({later._entry(child).mode})"
            else:
                yield from self._compare(later, child)


def capture(node: Node) -> Capture:
    """The node's root file system now. No package manager should be running."""
    return Capture(node)


def report(differences: dict[str, str]) -> str:
    """The first differences, for a person."""
    lines = [f"{key}: {how}" for key, how in differences.items()]
    more = [f"and {len(lines) - MAX_REPORTED} more"] if len(lines) > MAX_REPORTED else []
    return "\n".join(lines[:MAX_REPORTED] + more)


def _describe(file: str, path: str) -> Entry:
    status = os.lstat(file)
    content, text = "", None
    if stat.S_ISREG(status.st_mode):
        data = Path(file).read_bytes()
        content = hashlib.sha256(data).hexdigest()
        if path in PARAGRAPHS or path in LINES or (path.startswith(("/etc/", "/var/")) and len(data) < MAX_TEXT_BYTES):
            text = data.decode(errors="backslashreplace")
    elif stat.S_ISLNK(status.st_mode):
        content = os.readlink(file)
    elif not stat.S_ISDIR(status.st_mode):
        content = str(status.st_rdev)
    names = [name for name in os.listxattr(file, follow_symlinks=False) if not name.startswith("trusted.overlay.")]
    attributes = {name: os.getxattr(file, name, follow_symlinks=False) for name in names}
    return Entry(stat.filemode(status.st_mode), f"{status.st_uid}:{status.st_gid}", attributes, content, text)


def _entry_differences(path: str, old: Entry, new: Entry) -> Iterator[tuple[str, str]]:
    changes = [
        f"{field} was {getattr(old, field)}, is {getattr(new, field)}"
        for field in ("mode", "owner", "attributes")
        if getattr(old, field) != getattr(new, field)
    ]
    if old.content != new.content:
        if old.text is None or new.text is None:
            changes.append(f"content was {old.content}, is {new.content}")
        elif path in PARAGRAPHS or path in LINES:
            old_records, new_records = _records(path, old.text), _records(path, new.text)
            for key in sorted(old_records.keys() | new_records.keys()):
                if old_records.get(key) != new_records.get(key):
                    yield f"{path}: {key}", _diff(old_records.get(key, ""), new_records.get(key, ""))
        else:
            changes.append(_diff(old.text, new.text))
    if changes:
        yield path, "; ".join(changes)


def _records(path: str, text: str) -> dict[str, str]:
    """A database's records by their keys. Records with the same key are joined, so that a duplicate shows."""
    if path in LINES:
        lines, count = text.splitlines(), LINES[path]
        keyed = [(lines[start], "\n".join(lines[start : start + count])) for start in range(0, len(lines), count)]
    else:
        key = re.compile(rf"^(?:{'|'.join(PARAGRAPHS[path])}): (.*)", re.MULTILINE)
        keyed = [(":".join(key.findall(paragraph)), paragraph.strip("\n")) for paragraph in text.split("\n\n") if paragraph.strip()]
    records: dict[str, str] = {}
    for name, record in keyed:
        records[name] = f"{records.get(name, '')}{record}\n"
    return records


def _diff(old: str, new: str) -> str:
    lines = [line for line in difflib.unified_diff(old.split("\n"), new.split("\n"), n=0, lineterm="") if not line.startswith("@@")][2:]
    return "differs" + "".join(f"\n    {line[:160]}" for line in lines[:MAX_DIFF_LINES])
