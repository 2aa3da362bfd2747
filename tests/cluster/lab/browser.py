"""Chromium or Chrome inside the lab's network, steered over its DevTools pipe."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path
from typing import Any

from .net import Net
from .wait import PATIENCE, NoAnswer, until


class Browser:
    """One tab. Use it with `contextlib.closing`."""

    def __init__(self, net: Net, profile: Path) -> None:
        program = shutil.which("chromium", path=os.defpath) or shutil.which("google-chrome", path=os.defpath)
        assert program, "no browser: install Debian's chromium, or Google Chrome on Ubuntu, whose Chromium is a confined snap"
        self.events: list[dict] = []
        self._pipe, theirs = socket.socketpair()
        self._pipe.settimeout(180 * PATIENCE)
        self._received, self._number, self._session = b"", 0, {}
        options = ["--headless", "--remote-debugging-pipe", "--disable-gpu", "--disable-background-networking", "--no-proxy-server", "--hide-scrollbars"]
        options += ["--no-sandbox"] if os.geteuid() == 0 else []
        command = ["nsenter", f"--net={net.path}", program, *options, f"--user-data-dir={profile}", "about:blank"]
        with theirs:
            self._process = subprocess.Popen(
                ["sh", "-c", 'exec "$@" 3<&0 4<&0 </dev/null', "sh", *command], env={"PATH": os.defpath, "HOME": str(profile)},
                stdin=theirs, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
            )
        tab = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", flatten=True, **tab)
        for domain in ("Page", "Network", "Log", "Runtime"):
            self.call(f"{domain}.enable")

    def close(self) -> None:
        """Ends the browser, which ends by itself, too, when its pipe closes."""
        self._pipe.close()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def call(self, method: str, **params: object) -> dict:
        """One command of the DevTools protocol."""
        self._number += 1
        self._pipe.sendall(json.dumps({"id": self._number, "method": method, "params": params, **self._session}).encode() + b"\0")
        while (message := self._next()).get("id") != self._number:
            self.events.append(message)
        if "error" in message:
            # As between two pages.
            raise NoAnswer(f"{method}: {message['error']}")
        return message["result"]

    def value(self, expression: str) -> Any:
        """The value of a JavaScript expression; this works with the page's scripts off, too."""
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)["result"].get("value")

    def texts(self, selector: str) -> list[str]:
        """The visible text of each such element."""
        return self.value(f"[...document.querySelectorAll({json.dumps(selector)})].map(e => (e.innerText ?? e.textContent).trim())")

    def open(self, url: str) -> None:
        """Loads a page."""
        self.value("window.left = true")
        self.call("Page.navigate", url=url)
        self._loaded()

    def click(self, selector: str) -> None:
        """Follows a link, or submits a form."""
        with contextlib.suppress(NoAnswer):
            self.value(f"window.left = true; document.querySelector({json.dumps(selector)}).click()")
        self._loaded()

    def press(self, label: str) -> None:
        """Follows the first link, or presses the first button, whose text or label begins with this."""
        is_it = f"e => [e.ariaLabel, e.innerText].some(text => text?.startsWith({json.dumps(label)}))"
        marked = f"[...document.querySelectorAll('a, button')].find({is_it}).toggleAttribute('data-pressed')"
        assert self.value(marked), f"no {label!r} in {self.texts('body')}"
        self.click("[data-pressed]")

    def fill(self, **fields: str) -> None:
        """Types into the fields with these names."""
        for name, text in fields.items():
            self.value(f"document.querySelector('[name={name}]').value = {json.dumps(text)}")

    def key(self, name: str, loads_page: bool = False) -> None:
        """Presses Tab or Enter."""
        code, text = {"Tab": (9, ""), "Enter": (13, "\r")}[name]
        self.value(f"window.left = {json.dumps(loads_page)}")
        for kind in ("keyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", type=kind, key=name, windowsVirtualKeyCode=code, text=text)
        self._loaded()

    def screen(self, width: int, scheme: str = "light", media: str = "screen", height: int = 800) -> None:
        """Behaves like another device."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", media=media, features=[{"name": "prefers-color-scheme", "value": scheme}])

    def picture(self, file: Path) -> None:
        """Saves the whole page as a PNG."""
        file.parent.mkdir(parents=True, exist_ok=True)
        size = self.value("({width: innerWidth, height: document.documentElement.scrollHeight})")
        clip = {"x": 0, "y": 0, "scale": 1, **size}
        file.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=True, clip=clip)["data"]))

    def _loaded(self) -> None:
        until("the page is loaded", lambda: self.value("!window.left && document.readyState == 'complete'"), 20)

    def _next(self) -> dict:
        while b"\0" not in self._received:
            more = self._pipe.recv(1 << 20)
            assert more, "Chromium has ended"
            self._received += more
        message, _, self._received = self._received.partition(b"\0")
        return json.loads(message)
