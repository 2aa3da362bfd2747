"""What the hub's page promises in a real browser."""

from __future__ import annotations

import functools
import re
import tarfile
import tempfile
from pathlib import Path
from urllib.parse import urlsplit

from .base import CACHE
from .browser import Browser
from .cli import REPOSITORY
from .host import command

PICTURES = REPOSITORY / "build" / "page"
AXE_VERSION = "4.14.2"
INCIDENTS = "#attention h2"
NAMES = "#machines tbody th"
# The lowest contrast of any text against what is behind it (WCAG 2).
CONTRAST = r"""(() => {
  const numbers = colour => colour.match(/[\d.]+/g).map(Number);
  const linear = v => v <= 10 ? v / 3294.6 : ((v / 255 + 0.055) / 1.055) ** 2.4;
  const light = ([r, g, b]) => 0.2126 * linear(r) + 0.7152 * linear(g) + 0.0722 * linear(b) + 0.05;
  const behind = e => { const c = numbers(getComputedStyle(e).backgroundColor); return c[3] === 0 ? behind(e.parentElement) : c; };
  const ratios = [...document.querySelectorAll("main *")].map(e => light(numbers(getComputedStyle(e).color)) / light(behind(e)));
  return Math.min(...ratios.map(ratio => Math.max(ratio, 1 / ratio)));
})()"""


def suits_every_reader(browser: Browser, name: str) -> None:
    """The open page fits a phone, paper and a desktop, is legible, and names its parts. Leaves pictures."""
    backgrounds = set()
    for device, width, scheme, media in [("phone", 390, "dark", "screen"), ("paper", 720, "dark", "print"), ("desktop", 1200, "light", "screen")]:
        browser.screen(width, scheme, media)
        browser.picture(PICTURES / f"{name}-{device}.png")
        assert browser.value("document.documentElement.scrollWidth") <= width, f"{device}: too wide"
        assert browser.value(CONTRAST) >= 4.5, f"{device}: too faint"
        backgrounds.add(browser.value("getComputedStyle(document.body).backgroundColor"))
        tree = [node for node in browser.call("Accessibility.getFullAXTree")["nodes"] if not node["ignored"]]
        parts = {"main", "heading"} | ({"table", "columnheader", "rowheader"} if browser.texts("table") else set())
        assert parts <= {node["role"]["value"] for node in tree}, device
        named = {"link", "button", "searchbox", "combobox", "checkbox", "table", "navigation"}
        assert all(node["name"]["value"] for node in tree if node["role"]["value"] in named), device
    assert len(backgrounds) == 3, backgrounds


@functools.cache
def axe_core() -> str:
    """The script of axe-core, fetched once with npm."""
    script = CACHE / f"axe-core-{AXE_VERSION}.js"
    if not script.exists():
        with tempfile.TemporaryDirectory(dir=CACHE) as work:
            command("npm", "pack", "--silent", f"axe-core@{AXE_VERSION}", cwd=work, timeout=300)
            with tarfile.open(Path(work, f"axe-core-{AXE_VERSION}.tgz")) as archive:
                Path(work, "axe.js").write_bytes(archive.extractfile("package/axe.min.js").read())
            Path(work, "axe.js").rename(script)
    return script.read_text(encoding="utf-8")


def is_accessible(browser: Browser) -> None:
    """axe-core finds nothing serious on a dark phone or a light desktop. It needs the page's scripts to be on."""
    browser.value(f"{axe_core()}; null")
    for width, scheme in [(390, "dark"), (1200, "light")]:
        browser.screen(width, scheme)
        found = browser.value("axe.run({preload: false}).then(result => result.violations)")
        serious = {one["id"]: [node["html"] for node in one["nodes"]] for one in found if one["impact"] in ("serious", "critical")}
        assert not serious, (browser.value("location.href"), width, serious)


def log_in(browser: Browser, printed: str) -> str:
    """Logs in with what `lockkeeper-hub grant` has `printed`, and returns the page's address for that login."""
    url, name, password = (re.search(rf"^{key}: (\S+)$", printed, re.MULTILINE)[1] for key in ("Page", "Name", "Password"))
    browser.call("Security.setIgnoreCertificateErrors", ignore=True)
    browser.open(url)
    browser.fill(name=name, password=password)
    browser.press("Log in")
    assert browser.texts("#login span")[0].startswith(name), browser.texts("body")
    return browser.value("location.href")


def kept_to_itself(browser: Browser, address: str) -> None:
    """Nothing was loaded from elsewhere, no script failed, and the page's own policy refused nothing."""
    urls = [urlsplit(event["params"]["request"]["url"]) for event in browser.events if event["method"] == "Network.requestWillBeSent"]
    assert {url.hostname for url in urls if url.scheme != "data"} == {address}, urls
    logged = [event["params"]["entry"] for event in browser.events if event["method"] == "Log.entryAdded"]
    assert not [entry for entry in logged if entry["source"] == "security"], logged
    assert not [event for event in browser.events if event["method"] == "Runtime.exceptionThrown"]
