"""rebootctl as a person sees it: in a pseudo-terminal, and as a picture."""

from __future__ import annotations

import html
import re
from pathlib import Path
from urllib.parse import quote

from .browser import Browser
from .node import Node

COLUMNS = 100
STYLES = {
    "1": "font-weight:bold",
    "2": "color:#98a2b0",
    "31": "color:#ff8d85",
    "32": "color:#7fdc9c",
    "33": "color:#f0c866",
    "36": "color:#72d0e6",
}
ESCAPE = re.compile(r"\x1b\[(\d*)[mK]")


def run(node: Node, arguments: str, timeout: float = 120) -> str:
    """What `rebootctl` prints on a terminal, with its escape sequences."""
    line = f"stty cols {COLUMNS} rows 50; TERM=xterm rebootctl {arguments}"
    return node.run("script", "--quiet", "--command", line, "/dev/null", check=False, timeout=timeout).stdout


def without_colour(output: str) -> str:
    return ESCAPE.sub("", output)


def picture(browser: Browser, outputs: dict[str, str], file: Path) -> None:
    """Draws each command with its output."""
    text = "\n".join(f"\x1b[2m$ rebootctl {arguments}\x1b[0m\n{output}" for arguments, output in outputs.items())
    spans, style = [], ""
    for index, part in enumerate(ESCAPE.split(text)):
        if index % 2:
            style = f"{style};{STYLES[part]}" if part in STYLES else ""
        else:
            spans.append(f'<span style="{style}">{html.escape(part)}</span>')
    look = "margin:0;padding:16px;background:#16191e;color:#e5e9ee;font:14px/1.35 'DejaVu Sans Mono'"
    browser.screen(880, height=10)
    browser.open("data:text/html;charset=utf-8," + quote(f'<!doctype html><body style="{look};white-space:pre">{"".join(spans)}'))
    browser.picture(file)
