"""Types the terminal sessions of the manual on nodes, and compares what the page shows with what the node prints.

A session is a block fenced as `console`. A line `root@NODE:~# COMMAND` is typed on that node, and each question gets
its default answer. In the output below it, `…` stands for any text. Times, versions and line breaks may differ.
"""

from __future__ import annotations

import os
import pty
import re
import select
import subprocess
import time
from collections.abc import Iterable

from . import blocks, terminal
from .node import Node, way_in
from .wait import PATIENCE, Timeout, until

PROMPT = re.compile(r"^root@(\S+):~# (.*)\n", re.MULTILINE)
JOIN_STRING = re.compile(r"lockkeeper://\S+")
# These only read, so they are repeated until the fleet has heard the news.
READS = re.compile(r"rebootctl (status|explain|plan|log|nodes|history|doctor|quarantine$)")
# What differs from run to run.
VARIABLE = re.compile(
    r"(\d+:)?\d+\.\d+\.\d+-[\w.+~]+"  # a package's version
    r"|\d{4}-\d\d-\d\d"
    r"|(?<=today )\d\d:\d\d"
    r"|(?!03:00:00)\d\d:\d\d:\d\d"
    r"|(?<=:\d\d )([+-]\d\d|GMT)"
    r"|\b\d+ (s|min)\b"
    r"|[\d.]+ [kM]B"
    r"|\b[0-9a-f]{12}\b"
)
# The progress display leaves out a step that is over between two of its looks. These three take longer.
QUICK_STEPS = re.compile(r"^● (?!draining|installing|checking its health).*  \d+ (s|min)\n", re.MULTILINE)
TIMEOUT = 600


class Reader:
    """Somebody who has a terminal on each of these nodes, and follows the manual."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._nodes = {node.name: node for node in nodes}
        self._join_string = ""
        self._left = [block for page in blocks.pages() for block in blocks.read(page) if block.language == "console"]
        self._differences: list[str] = []

    def follow(self, page: str, *headings: str) -> None:
        """Types the sessions in these sections of a page."""
        for heading in headings:
            found = [block for block in self._left if (block.page, block.section) == (page, heading)]
            assert found, f"{page} has no session under {heading!r}"
            for block in found:
                self._left.remove(block)
                _, *parts = PROMPT.split(block.text)
                assert parts, f"{block}: a session needs a prompt"
                for name, command, shown in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
                    self._compare(block, self._nodes[name], command, shown)

    def finish(self) -> None:
        """Fails if a session is out of date, or was not typed."""
        assert not self._differences, "the manual shows other output than this:\n\n" + "\n".join(self._differences)
        assert not self._left, f"no step types these sessions: {[str(block) for block in self._left]}"

    def _compare(self, block: blocks.Block, node: Node, command: str, shown: str) -> None:
        printed = ""

        def is_as_shown() -> bool:
            nonlocal printed
            printed = type_on(node, JOIN_STRING.sub(self._join_string, command))
            return matches(shown, printed)

        try:
            until(command, is_as_shown, 60 if READS.match(command) else 0, 1)
        except Timeout:
            self._differences.append(f"{block.page}:{block.line}\nroot@{node.name}:~# {command}\n{printed}")
        if found := JOIN_STRING.search(printed):
            self._join_string = found[0]


def matches(shown: str, printed: str) -> bool:
    """Whether `printed` is what the manual has `shown`."""

    def plain(text: str) -> str:
        return " ".join(VARIABLE.sub("#", QUICK_STEPS.sub("", text)).split())

    pattern = ".*".join(re.escape(part.strip()) for part in plain(shown).split("…"))
    return re.fullmatch(pattern, plain(printed)) is not None


def type_on(node: Node, command: str) -> str:
    """What the terminal shows when the command has ended."""
    ours, theirs = pty.openpty()
    shell = f"stty cols {terminal.COLUMNS} rows 50; cd /root; export TERM=xterm; {command}"
    deadline, output = time.monotonic() + TIMEOUT * PATIENCE, b""
    with subprocess.Popen([*way_in(node.leader), "sh", "-c", shell], stdin=theirs, stdout=theirs, stderr=theirs) as process:
        try:
            while (ready := select.select([ours], [], [], 0.2)[0]) or process.poll() is None:
                assert time.monotonic() < deadline, f"{command} does not end: {output.decode()}"
                if ready:
                    output += os.read(ours, 65536)
                    if re.search(rb"\? \[[^\n]*\] \Z", output):
                        os.write(ours, b"\n")
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)
    # A carriage return begins a line again.
    return "".join(line.rstrip("\r").rpartition("\r")[2] + "\n" for line in terminal.without_colour(output.decode()).split("\n"))
