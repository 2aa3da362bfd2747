"""Debian's and Ubuntu's archives, whichever of the two the host runs."""

from __future__ import annotations

from pathlib import Path

from .host import command

SCRIPTS = Path(__file__).resolve().parents[3] / "scripts"
TIMEOUT = 900


def sources(suite: str) -> list[str]:
    """Lines for apt's sources.list. The first is the release without its updates."""
    return command(SCRIPTS / "archive-sources", suite, timeout=TIMEOUT).stdout.splitlines()


def download(suite: str, package: str, folder: Path) -> Path:
    """Downloads a package into `folder`: its newest version, or that of `NAME=VERSION`."""
    command(SCRIPTS / "archive-apt", suite, "apt-get", "-q", "download", package, cwd=folder, timeout=TIMEOUT)
    [deb] = folder.glob(f"{package.partition('=')[0]}_*.deb")
    return deb


def package_names(suite: str, prefix: str) -> list[str]:
    return command(SCRIPTS / "archive-apt", suite, "apt-cache", "pkgnames", prefix, timeout=TIMEOUT).stdout.split()
