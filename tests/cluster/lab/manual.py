"""Follows a page of the manual to the letter, as a new user would.

A block that names a file is saved as that file. Other blocks are run by bash, as root, starting in the directory where
the package lies as `make deb` leaves it. The directory and exported variables carry over to the page's next block.
"""

from __future__ import annotations

import functools
import shutil
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from . import blocks
from .blocks import Block
from .cli import hub_of
from .fleet import Lab
from .node import Node

# Who installs says yes when apt asks, and is asked nothing else.
YES = 'APT::Get::Assume-Yes "true";\n'
_typed: set[Block] = set()


def give(node: Node, deb: Path) -> None:
    """Brings the packages to a machine, where the documents have them."""
    node.path("/root/build").mkdir()
    for package in (deb, hub_of(deb)):
        shutil.copy(package, node.path("/root/build"))
    node.write("/etc/apt/apt.conf.d/99yes", YES)


def set_hour(node: Node, hour: int) -> str:
    """Moves a machine to the time zone in which it is this hour, and returns the zone. The nodes have the host's clock."""
    ahead = (hour - datetime.now(UTC).hour + 12) % 24 - 12
    # The sign in these names is the opposite of the offset.
    zone = f"Etc/GMT{-ahead:+d}"
    link = node.path("/etc") / "localtime"
    link.unlink(missing_ok=True)
    link.symlink_to(f"/usr/share/zoneinfo/{zone}")
    return zone


def types_its_pages(scenario: Callable[[Lab], None]) -> Callable[[Lab], None]:
    """Fails a scenario that has not typed every block that blocks.toml assigns to it."""

    @functools.wraps(scenario)
    def checked(lab: Lab) -> None:
        _typed.clear()
        scenario(lab)
        due = blocks.of_scenario(scenario.__module__.rpartition(".")[2])
        missed = [str(block) for block in due if block not in _typed]
        assert not missed, f"neither typed nor left out in blocks.toml: {missed}"

    return checked


def section(page: str, heading: str) -> list[Block]:
    """The commands and files of a section; "" is the text before the first one."""
    commands = blocks.to_type(page)
    found = [block for block in blocks.read(page) if block.section == heading and (block.file or block in commands)]
    assert found, f"{page} has nothing to type under {heading!r}"
    return found


def follow(node: Node, steps: list[Block], own: dict[str, str] | None = None) -> list[str]:
    """Types these on a node; returns what each command block printed. `own` replaces the page's example values."""
    said = []
    for block in steps:
        text = block.text
        for example, value in (own or {}).items():
            text = text.replace(example, value)
        if block.file:
            assert node.path(block.file).parent.is_dir(), f"{block}: its folder does not exist"
            node.write(block.file, text)
        else:
            shell = f"/root/.shell-{Path(block.page).stem}"
            before = f'export HOME=/root PWD=/root; [ ! -e {shell} ] || . {shell}; cd "$PWD"'
            node.write("/root/.block", f"{before}\n{text}export -p > {shell}\n")
            done = node.run("/bin/bash", "-eo", "pipefail", "/root/.block", check=False, timeout=300)
            assert done.returncode == 0, f"{block}: exit status {done.returncode}: {done.stdout}{done.stderr}"
            said.append(done.stdout)
        _typed.add(block)
    return said


class Page:
    """A page, open beside a node's terminal."""

    def __init__(self, node: Node, page: str, own: dict[str, str] | None = None) -> None:
        self._node, self._page, self._own = node, page, own

    def follow(self, *headings: str) -> str:
        """Types whole sections; returns what they printed."""
        steps = [block for heading in headings for block in section(self._page, heading)]
        return "".join(follow(self._node, steps, self._own))

    def type(self, start: str) -> str:
        """Types the one block that begins with `start`; returns what it printed."""
        return "".join(follow(self._node, [self._block(start)], self._own))

    def begin(self, start: str) -> None:
        """Types a block that reboots the node, without waiting for its end. The caller checks the result."""
        block = self._block(start)
        self._node.write("/root/.reboots", block.text)
        self._node.enter("systemd-run", "--quiet", "--collect", "/bin/bash", "-e", "/root/.reboots")
        _typed.add(block)

    def _block(self, start: str) -> Block:
        found = [block for block in blocks.read(self._page) if block.text.startswith(start)]
        assert len(found) == 1, f"{self._page}: {len(found)} blocks begin with {start!r}"
        return found[0]
