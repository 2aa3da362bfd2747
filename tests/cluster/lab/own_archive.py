"""lockkeeper's own apt archive: built on the host by the commands of docs/archive.md, and served to the nodes."""

from __future__ import annotations

import functools
import http.server
import subprocess

from . import blocks
from .cli import REPOSITORY, hub_of
from .fleet import Lab
from .host import command
from .repo import architecture, field


class Quiet(http.server.SimpleHTTPRequestHandler):
    """A plain web server without a log."""

    def log_message(self, format: str, *args: object) -> None:
        pass


class OwnArchive:
    """The folder, a keyring of its own, and a web server."""

    def __init__(self, lab: Lab, port: int) -> None:
        self._deb = lab.deb
        self._home = lab.dir / "own"
        self._home.mkdir(mode=0o700)
        (self._home / "gpg.conf").write_text('batch\npinentry-mode loopback\npassphrase-file /dev/null\n')
        self._env = ["env", f"GNUPGHOME={self._home}", "MAKEFLAGS="]
        self.version = field(self._deb, "Version")
        self.dir = self._home / "apt"
        self.url = f"http://{lab.net.address}:{port}"
        self._server = lab.net.serve(functools.partial(Quiet, directory=str(self.dir)), port, "own archive")

    def close(self) -> None:
        """Stops the server and the key agent."""
        self._server.shutdown()
        self._server.server_close()
        command(*self._env, "gpgconf", "--kill", "gpg-agent", check=False)

    def build(self) -> None:
        """Runs the page's first block. make is told to use the packages under test as they are."""
        text = blocks.read("docs/archive.md")[0].text
        deb, hub = self._deb, hub_of(self._deb)
        text = text.replace("DIR=build/apt", f"DIR={self.dir} DEB={deb} HUB_DEB={hub} -o needs-apt-repository -o {deb} -o {hub}")
        command(*self._env, "bash", "-ec", text, cwd=REPOSITORY, timeout=300)

    def another_key(self) -> str:
        """Creates a key that has not signed the archive; returns its name."""
        command(*self._env, "gpg", "--quick-generate-key", "other@example.com", "ed25519", "sign")
        return "other@example.com"

    def add(self, version: str, depends: str, key: str = "archive@example.com") -> subprocess.CompletedProcess:
        """Tries to add an empty package called lockkeeper."""
        tree, deb = self._home / "package", self._home / "package.deb"
        (tree / "DEBIAN").mkdir(parents=True, exist_ok=True)
        (tree / "DEBIAN/control").write_text(
            f"Package: lockkeeper\nVersion: {version}\nArchitecture: {architecture()}\nDepends: {depends}\n"
            "Maintainer: Lab <lab@example.com>\nDescription: empty\n"
        )
        command("dpkg-deb", "--root-owner-group", "--build", tree, deb)
        return command(*self._env, f"RELEASE_KEY={key}", REPOSITORY / "scripts/apt-repository", self.dir, deb, check=False)
