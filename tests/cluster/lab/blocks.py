"""The code blocks of the manual, and which scenario types them (`blocks.toml`).

Run as a program, it reports every command block that is not accounted for. That needs no node.
"""

from __future__ import annotations

import re
import sys
import textwrap
import tomllib
from dataclasses import dataclass
from pathlib import Path

CLUSTER = Path(__file__).resolve().parents[1]
REPOSITORY = CLUSTER.parents[1]
LEDGER = tomllib.loads((CLUSTER / "blocks.toml").read_text(encoding="utf-8"))
SHELLS = {"", "sh", "bash", "shell"}
PIECE = re.compile(
    r"^\#\#[ ](?P<heading>.*)"
    r"|^[ ]*```(?P<language>\w*)\n(?P<fenced>(?s:.*?))^[ ]*```"
    r"|(?<=\n\n)(?P<indented>(?:\n?[ ]{4}.*\n)+)",
    re.MULTILINE,
)


@dataclass(frozen=True)
class Block:
    """One block of a page."""

    page: str
    line: int
    section: str
    language: str
    text: str

    def __str__(self) -> str:
        return f"{self.page}:{self.line}: {self.text.splitlines()[0]}"

    @property
    def file(self) -> str | None:
        """The file that the block is the content of, if its first comment names one."""
        found = re.match(r"(?:#!.*\n)?# (/\S+)\n", self.text)
        return found[1] if found else None


def pages() -> list[str]:
    """The README and the manual."""
    return ["README.md", *sorted(str(page.relative_to(REPOSITORY)) for page in REPOSITORY.glob("docs/**/*.md"))]


def read(page: str) -> list[Block]:
    """All blocks of a page, in order."""
    text = (REPOSITORY / page).read_text(encoding="utf-8")
    blocks, section = [], ""
    for piece in PIECE.finditer(text):
        if piece["heading"]:
            section = piece["heading"]
        else:
            line = text.count("\n", 0, piece.start()) + 1
            body = textwrap.dedent(piece["fenced"] or piece["indented"])
            blocks.append(Block(page, line, section, piece["language"] or "", body))
    return blocks


def to_type(page: str) -> list[Block]:
    """The command blocks of a page that are not left out."""
    left_out = tuple(LEDGER.get(page, {}).get("left_out", ()))
    return [block for block in read(page) if block.language in SHELLS and not block.text.startswith(left_out)]


def of_scenario(name: str) -> list[Block]:
    """The blocks that a scenario has to type."""
    return [block for page, entry in LEDGER.items() if entry.get("typed_by") == name for block in to_type(page)]


def problems() -> list[str]:
    """Where the manual and the ledger disagree."""
    found = [f"{page}: there is no such page" for page in LEDGER if page not in pages()]
    for page in pages():
        entry = LEDGER.get(page, {})
        if name := entry.get("typed_by"):
            scenario = CLUSTER / "scenarios" / f"{name}.py"
            if not scenario.exists() or "\n@manual.types_its_pages\n" not in scenario.read_text(encoding="utf-8"):
                found.append(f"{page}: {name} is not a scenario with @manual.types_its_pages")
        else:
            found += [f"{block}: neither typed nor left out" for block in to_type(page)]
        for start, reason in entry.get("left_out", {}).items():
            if not start or not any(block.text.startswith(start) for block in read(page)):
                found.append(f"{page}: no block begins with {start!r}")
            if not reason.strip():
                found.append(f"{page}: {start!r} is left out without a reason")
    return found


if __name__ == "__main__":
    if wrong := problems():
        sys.exit("\n".join([*wrong, "see tests/cluster/blocks.toml"]))
