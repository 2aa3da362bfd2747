"""A small signed apt archive, served inside the lab's network, that a scenario can also spoil.

Packages are made on the spot; `Kind` says what installing one does to a node.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import gzip
import hashlib
import http.server
import itertools
import os
import shutil
import threading
import time
from collections.abc import Iterable
from email.utils import formatdate
from pathlib import Path

from . import archives, net
from .host import command
from .machine import Machine

PORT = 8000
URL = f"http://{net.HOST}:{PORT}"
CONTROL = (
    "Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: Lab <lab@example.com>\n"
    "Section: misc\nPriority: optional\nDescription: lab package: {what}\n"
)
UNUSED_ENTRY = CONTROL.format(name="lab-unused", version="1.0", what="never installed") + "Filename: pool/unused.deb\nSize: 1\n\n"
SERVICE_UNIT = "[Unit]\nDescription={name}\nStartLimitIntervalSec=0\n[Service]\nExecStart={start}\n[Install]\nWantedBy=multi-user.target\n"
# As debhelper writes it: a service that does not start does not fail the package.
START_SERVICE = "systemctl daemon-reload\nsystemctl enable -q {name}.service\nsystemctl restart {name}.service || true\n"
WANT_REBOOT = (
    'if [ -n "$2" ]; then\n'
    "echo '*** System restart required ***' > /run/reboot-required\n"
    "grep -qsx {name} /run/reboot-required.pkgs || echo {name} >> /run/reboot-required.pkgs\nfi\n"
)
SLOW_MARK = "/var/lib/lab-slow-postinst"
SLOW = 'if [ -n "$2" ]; then\ntouch {mark}\nsleep {pause}\nrm {mark}\nfi\n'


class Kind(enum.Enum):
    """What a package does to its node when it is installed or upgraded."""

    PLAIN = "plain"
    REBOOT = "wants a reboot after an upgrade, as a kernel does"
    SERVICE = "(re)starts its service"
    BAD_SERVICE = "(re)starts its service, which does not come up"
    LOOPING = "(re)starts its service, which ends each second and is started again by systemd"
    SLOW = "takes some seconds to configure an upgrade: time for an accident"
    BIG = "weighs a megabyte"


# What the services of packages run.
STARTS = {
    Kind.SERVICE: "/usr/bin/sleep infinity",
    Kind.BAD_SERVICE: "/usr/bin/test -e /nowhere/{name}",
    Kind.LOOPING: "/usr/bin/sleep 1\nRestart=always",
}


class Repo:
    """The archive: a directory tree, its key, and its web server."""

    pause = 5  # seconds that a slow package takes
    components = ("main",)

    def __init__(self, directory: Path, network: net.Net | None, port: int = PORT) -> None:
        """`network`: where it is served; `None`: nowhere, it is only made."""
        self._dir = directory
        self._tree = directory / "tree"
        self._gpg = directory / "gpg"
        self._lock = threading.Lock()
        self._signer = "archive"
        self.release = {"Origin": "Lab", "Label": "Lab", "Suite": "lab", "Codename": "lab-security"}  # what it says of itself
        self._security_suites: dict[str, dict[str, str]] = {}
        self.security_fixes: set[str] = set()  # names of the files that the security archive has
        self.index_requests: list[str] = []  # addresses that fetched the index, in order
        (self._tree / "pool").mkdir(parents=True)
        self._gpg.mkdir(mode=0o700)
        self._key("archive")
        self._url = f"http://{network.address}:{port}" if network else ""
        self._trouble: dict[str, str | None] = {"name": None, "stall": None}
        self._server = network and _serve(self._tree, network, port, self.index_requests, self._trouble)

    def close(self) -> None:
        """Stops the server and the key agent."""
        if self._server:
            self._server.shutdown()
            self._server.server_close()
        command("gpgconf", "--homedir", self._gpg, "--kill", "gpg-agent", check=False)

    # ---- content ----

    def package(self, name: str, version: str, kind: Kind = Kind.PLAIN) -> None:
        """Makes a package; `publish` offers it."""
        tree = self._dir / "build" / f"{name}-{version}"
        _write(tree / "DEBIAN/control", CONTROL.format(name=name, version=version, what=kind.value))
        _write(tree / f"usr/share/{name}/version", f"{version}\n")
        configure = ""
        if kind is Kind.BIG:
            (tree / f"usr/share/{name}/ballast").write_bytes(os.urandom(1 << 20))
        elif kind is Kind.REBOOT:
            configure = WANT_REBOOT.format(name=name)
        elif kind is Kind.SLOW:
            configure = SLOW.format(mark=SLOW_MARK, pause=self.pause)
        elif kind in STARTS:
            start = STARTS[kind].format(name=name)
            _write(tree / f"lib/systemd/system/{name}.service", SERVICE_UNIT.format(name=name, start=start))
            configure = START_SERVICE.format(name=name)
        if configure:
            script = f'#!/bin/sh\nset -e\nif [ "$1" = configure ]; then\n{configure}fi\n'
            _write(tree / "DEBIAN/postinst", script, 0o755)
        self._build(tree)

    def files(self, name: str, version: str, files: dict[str, bytes], fields: str = "", **scripts: str) -> None:
        """Makes a package of these files, all executable; `publish` offers it. The rest is as in `custom`."""
        tree = self._dir / "build" / f"{name}-{version}"
        _write(tree / "DEBIAN/control", CONTROL.format(name=name, version=version, what="files") + fields)
        for script, body in scripts.items():
            _write(tree / "DEBIAN" / script, f"#!/bin/sh\nset -e\n{body}\n", 0o755)
        for path, content in files.items():
            file = tree / path.lstrip("/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            file.chmod(0o755)
        self._build(tree)

    def custom(
        self, name: str, version: str, fields: str = "", conffile: str = "", ballast: int = 0, **scripts: str
    ) -> None:
        """Makes a package with more control fields, a file /etc/NAME.conf, maintainer scripts (by their names)."""
        tree = self._dir / "build" / f"{name}-{version}"
        _write(tree / "DEBIAN/control", CONTROL.format(name=name, version=version, what="custom") + fields)
        _write(tree / f"usr/share/{name}/version", f"{version}\n")
        if conffile:
            _write(tree / f"etc/{name}.conf", conffile)
            _write(tree / "DEBIAN/conffiles", f"/etc/{name}.conf\n")
        if ballast:
            (tree / f"usr/share/{name}/ballast").write_bytes(os.urandom(ballast))
        for script, body in scripts.items():
            _write(tree / "DEBIAN" / script, f"#!/bin/sh\nset -e\n{body}\n", 0o755)
        # xz takes long to find that random bytes cannot be compressed.
        self._build(tree, *(["-Znone"] if ballast else []))

    def configuration(self, name: str, version: str, files: dict[str, str], postinst: str = "") -> None:
        """Makes a package of these text files, with those in /etc as conffiles. `postinst` runs when it is configured."""
        tree = self._dir / "build" / f"{name}-{version}"
        for path, text in files.items():
            _write(tree / path.lstrip("/"), text)
        if conffiles := [path for path in files if path.startswith("/etc/")]:
            _write(tree / "DEBIAN/conffiles", "".join(f"{path}\n" for path in conffiles))
        self.custom(name, version, postinst=f'[ "$1" = configure ] || exit 0\n{postinst}')

    def add(self, deb: Path) -> None:
        """Takes in a ready-made package; `publish` offers it."""
        with self._lock:
            shutil.copy(deb, self._tree / "pool" / deb.name)

    def replace_all(self, debs: Iterable[Path]) -> None:
        """Drops all packages, and takes in these instead; `publish` offers them."""
        for deb in (self._tree / "pool").iterdir():
            deb.unlink()
        for deb in debs:
            (self._tree / "pool" / deb.name).symlink_to(deb)

    def stanza(self, deb: Path) -> str:
        """A package's entry in an index."""
        return _stanza(self._tree, deb)

    def publish(self, more: str = "") -> None:
        """Writes and signs the index of everything in the pool; `more`: further fields of its Release."""
        with self._lock:
            packages = "".join(map(self.stanza, sorted((self._tree / "pool").glob("*.deb"))))
            self._suite("lab", packages, self.release, more)
            fixes = "".join(self.stanza(self._tree / "pool" / name) for name in sorted(self.security_fixes))
            for suite, says in self._security_suites.items():
                self._suite(suite, UNUSED_ENTRY + fixes, says)

    def pose_as_debian(self, codename: str) -> None:
        """With a security archive for `security_fixes`. Only nodes that are made afterwards know that one."""
        self.release |= {"Origin": "Debian", "Label": "Debian", "Codename": codename}
        self._security_suites["fixes"] = {**self.release, "Label": "Debian-Security", "Suite": "fixes", "Codename": f"{codename}-security"}

    def stop_posing(self) -> None:
        """Gives every archive the lab's own name again."""
        for release in (self.release, *self._security_suites.values()):
            release.update(Origin="Lab", Label="Lab")

    def architectures(self) -> tuple[str, ...]:
        """The architectures that have an index."""
        return architecture(), "all"

    def index(self, packages: str, architecture: str) -> str:
        """The index of one architecture, given the entries of all packages."""
        return packages

    def _suite(self, suite: str, packages: str, says: dict[str, str], more: str = "", universe: str = "") -> None:
        for component, of in itertools.product(self.components, self.architectures()):
            place = self._tree / f"dists/{suite}/{component}/binary-{of}"
            place.mkdir(parents=True, exist_ok=True)
            index = self.index({"main": packages, "universe": universe}.get(component, ""), of).encode()
            _index(place / "Packages", index)
            _index(place / "Packages.gz", gzip.compress(index, mtime=0))
        self._sign(more.encode() + _release(self._tree / "dists" / suite, says), self._signer, suite)

    # ---- accidents ----

    def lose(self, name: str, version: str) -> None:
        """A package is listed and not there."""
        self._deb(name, version).unlink()

    def corrupt(self, name: str, version: str) -> None:
        """A package has the size that is listed, and other bytes."""
        deb = self._deb(name, version)
        content = bytearray(deb.read_bytes())
        content[-1] ^= 1
        deb.write_bytes(content)

    def hang_up_on(self, name: str | None) -> None:
        """Whoever downloads this package gets half of it, and then nothing; `None`: nobody any more."""
        self._trouble["name"] = name

    def stall(self, name: str | None) -> None:
        """Requests for this package get no response; `None`: they are answered again."""
        self._trouble["stall"] = name

    def _deb(self, name: str, version: str) -> Path:
        return self._tree / "pool" / f"{name}_{version}_all.deb"

    def break_signature(self) -> None:
        """Publishes the pool with a key nobody trusts."""
        self._key("stranger")
        self._signer = "stranger"
        self.publish()

    def take_away(self) -> None:
        """The archive answers 404 to everything."""
        (self._tree / "dists").rename(self._tree / "gone")

    def put_back(self) -> None:
        """Undoes `take_away` or `break_signature`."""
        if (self._tree / "gone").exists():
            (self._tree / "gone").rename(self._tree / "dists")
        self._signer = "archive"
        self.publish()

    # ---- the nodes' side ----

    def trust(self, node: Machine, name: str = "lab") -> None:
        """Makes this archive the only one a node knows under this name."""
        suites = " ".join(["lab", *self._security_suites])
        node.write(f"/usr/share/keyrings/{name}.gpg", (self._dir / "archive.gpg").read_bytes())
        node.write(
            f"/etc/apt/sources.list.d/{name}.sources",
            f"Types: deb\nURIs: {self._url}\nSuites: {suites}\nComponents: main\nSigned-By: /usr/share/keyrings/{name}.gpg\n",
        )

    # ---- inner works ----

    def _build(self, tree: Path, *options: str) -> None:
        # `publish` in another thread must not find a package that is half written.
        with self._lock:
            command("dpkg-deb", "--root-owner-group", *options, "--build", tree, self._tree / "pool")

    def _gpg_command(self, *args: str | Path) -> None:
        command("gpg", "--homedir", self._gpg, "--batch", "--yes", "--quiet", *args)

    def _key(self, who: str) -> None:
        if not (self._dir / f"{who}.gpg").exists():
            user = f"{who}@example.com"
            self._gpg_command("--passphrase", "", "--quick-generate-key", user, "ed25519", "sign", "never")
            self._gpg_command("--output", self._dir / f"{who}.gpg", "--export", user)

    def _sign(self, release: bytes, who: str, suite: str = "lab") -> None:
        plain = self._dir / "Release"
        signed = self._dir / "InRelease"
        plain.write_bytes(release)
        self._gpg_command("--local-user", f"{who}@example.com", "--output", signed, "--clearsign", plain)
        index = self._tree / "dists" / suite / "InRelease"
        # From a `file:` source, apt reads it again only if its time differs by a whole second.
        modified = max(time.time(), index.stat().st_mtime + 1 if index.exists() else 0)
        _replace(index, signed.read_bytes())
        os.utime(index, (modified, modified))


@functools.cache
def architecture() -> str:
    """Debian's name of this machine's architecture."""
    return command("dpkg", "--print-architecture").stdout.strip()


def download(folder: Path, package: str) -> Path:
    """Fetches a package of Debian 12 into a new folder."""
    folder.mkdir()
    return archives.download("bookworm", package, folder)


def field(deb: Path, name: str) -> str:
    """One field of a package's control file."""
    return command("dpkg-deb", "--field", deb, name).stdout.strip()


def repacked(deb: Path, version: str, directory: Path) -> Path:
    """The same package under another version, in `directory`."""
    tree = directory / f"{deb.stem}-{version}"
    command("dpkg-deb", "--raw-extract", deb, tree)
    control = tree / "DEBIAN/control"
    old = field(deb, "Version")
    control.write_text(control.read_text().replace(f"\nVersion: {old}\n", f"\nVersion: {version}\n"))
    result = directory / f"{field(deb, 'Package')}_{version}_{field(deb, 'Architecture')}.deb"
    command("dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", tree, result)
    return result


def _stanza(tree: Path, deb: Path) -> str:
    return _stanza_as_of(tree, deb, deb.stat().st_mtime_ns)


@functools.cache
def _stanza_as_of(tree: Path, deb: Path, _changed: int) -> str:
    content = deb.read_bytes()
    control = command("dpkg-deb", "--field", deb).stdout.rstrip("\n")
    return (
        f"{control}\nFilename: {deb.relative_to(tree)}\nSize: {len(content)}\n"
        f"SHA256: {hashlib.sha256(content).hexdigest()}\n\n"
    )


def _release(suite: Path, says: dict[str, str]) -> bytes:
    lines = [f"{name}: {value}" for name, value in (says | {"Date": says.get("Date", formatdate(usegmt=True))}).items()]
    components = " ".join(sorted(folder.name for folder in suite.iterdir() if folder.is_dir()))
    architectures = " ".join(sorted(folder.name.removeprefix("binary-") for folder in suite.glob("main/binary-*")))
    lines += [f"Architectures: {architectures}", f"Components: {components}", "Acquire-By-Hash: yes", "SHA256:"]
    for file in sorted(suite.glob("*/*/Packages*")):
        content = file.read_bytes()
        lines.append(f" {hashlib.sha256(content).hexdigest()} {len(content)} {file.relative_to(suite)}")
    return ("\n".join(lines) + "\n").encode()


def _write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
    path.chmod(mode)


def _index(path: Path, content: bytes) -> None:
    """Puts an index in place, and beside it under its digest for those who come with an older Release."""
    by_hash = path.parent / "by-hash/SHA256"
    by_hash.mkdir(parents=True, exist_ok=True)
    _replace(by_hash / hashlib.sha256(content).hexdigest(), content)
    _replace(path, content)


def _replace(path: Path, content: bytes) -> None:
    partial = path.with_name(f".{path.name}")
    partial.write_bytes(content)
    partial.rename(path)


def _serve(
    tree: Path, network: net.Net, port: int, index_requests: list[str], trouble: dict[str, str | None]
) -> http.server.ThreadingHTTPServer:
    class Handler(http.server.SimpleHTTPRequestHandler):
        """Serves the tree and remembers who looked at the index."""

        protocol_version = "HTTP/1.1"

        def __init__(self, *args) -> None:
            super().__init__(*args, directory=str(tree))

        def do_GET(self) -> None:
            if self.path.endswith("/InRelease"):
                index_requests.append(self.client_address[0])
            del self.headers["If-Modified-Since"]  # a second is too coarse for us
            while trouble["stall"] and f"/{trouble['stall']}_" in self.path:
                time.sleep(0.1)
            name = trouble["name"]
            if name and self.path.rsplit("/", 1)[-1].startswith(f"{name}_"):
                return self._hang_up()
            super().do_GET()

        def _hang_up(self) -> None:
            content = Path(self.translate_path(self.path)).read_bytes()
            self.send_response(http.HTTPStatus.OK)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content[: len(content) // 2])
            self.close_connection = True

        def send_error(self, code: int, *args) -> None:
            """Says no as other web servers do: in HTTP/1.1, and without cutting off who is still talking."""
            self.request_version = "HTTP/1.1"
            super().send_error(code, *args)
            self.wfile.flush()
            if code == http.HTTPStatus.HTTP_VERSION_NOT_SUPPORTED:
                self.connection.settimeout(1)
                with contextlib.suppress(OSError):
                    self.rfile.read(65536)

        def log_message(self, format: str, *args) -> None:
            pass

    return network.serve(Handler, port, "archive")
