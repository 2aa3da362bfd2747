"""Debian's own packages for a base that was built without updates: its real updates, and packages raised in version.

Everything is downloaded once for each base and kept beside it, so a later release of Debian's changes nothing in the cache.
"""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import hashlib
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from . import base, host

# Besides programs and conffiles, these files tolerate an empty last line. Most are templates for ucf or for a postinst.
TOLERANT = re.compile(r"^/usr/share/doc/.*/copyright$|\.(conf|cnf|ini|service|py)$|_config$|/php\.ini-")
COMMON_UPDATES = ["nginx", "redis-server", "openssh-server", "ca-certificates", "libc6"]
# A change of `_raise` makes the cached packages outdated.
RAISING_FORMAT = 1


@dataclasses.dataclass(frozen=True)
class Deb:
    """A package's file."""

    file: Path
    name: str
    version: str
    source: str

    @staticmethod
    def read(file: Path) -> Deb:
        """Reads the fields from the file."""
        shown = host.command("dpkg-deb", "--show", "--showformat=${Package} ${Version} ${source:Package}", file)
        return Deb(file, *shown.stdout.split())


class RealPackages:
    """The packages of one kind of base in `base.OUTDATED`."""

    def __init__(self, kind: str, say: Callable[[str], None]) -> None:
        self.suite = base.SUITES[kind]
        self._base = base.base(say, kind)
        self._dir = Path(f"{self._base}-packages")
        with _created_once(self._dir) as partial:
            if partial:
                say(f"downloading the packages of {self._base.name} and their updates")
                self._download(partial)
        self.installed = self._index("installed")
        self.updates = self._index("updates")

    def with_siblings(self, names: Iterable[str]) -> list[str]:
        """These packages, and the installed ones from the same sources. Debian updates them together."""
        sources = {self.installed[name].source for name in names}
        return [name for name, deb in self.installed.items() if deb.source in sources]

    def updates_of(self, names: Iterable[str]) -> dict[str, Deb]:
        """An update for each of these packages, with what it needs: Debian's if there is one, else a raised package."""
        names = self.with_siblings(names)
        real = [name for name in names if name in self.updates]
        simulated = self._apt(self._dir, "--simulate", "install", *real) if real else ""
        needed = {name: self.updates[name] for name in re.findall(r"^Inst (\S+)", simulated, re.MULTILINE)}
        return self.raised([self.installed[name] for name in names if name not in needed], 1) | needed

    def all_updates(self) -> dict[str, Deb]:
        """All of Debian's updates. After a point release there are few, so those of `COMMON_UPDATES` are made if necessary."""
        return self.updates_of(COMMON_UPDATES) | self.updates

    def security_updates(self) -> set[str]:
        """The names of the updates that Debian's security archive has."""
        return set(re.findall(r"^Inst (\S+) .*Debian-Security", self._apt(self._dir, "--simulate", "dist-upgrade"), re.MULTILINE))

    def raised(self, debs: Iterable[Deb], number: int, conffiles: dict[str, dict[str, str]] | None = None) -> dict[str, Deb]:
        """These packages in the version `+labNUMBER`, in which every program, library and conffile differs.

        `conffiles`: for some of the packages, the paths and texts of additional conffiles.
        """
        debs = list(debs)
        result = {}
        for deb in debs:
            added = (conffiles or {}).get(deb.name, {})
            siblings = sorted((other.name, other.version) for other in debs if other.source == deb.source)
            recipe = hashlib.sha256(repr((RAISING_FORMAT, siblings, number, added)).encode()).hexdigest()[:12]
            directory = self._dir / "raised" / f"{deb.name}-{recipe}"
            file = f"{deb.name}_lab{number}.deb"
            with _created_once(directory) as partial:
                if partial:
                    _raise(deb, siblings, number, added, partial / file)
            result[deb.name] = dataclasses.replace(deb, file=directory / file, version=f"{deb.version}+lab{number}")
        return result

    def newer(self, suite: str, names: Iterable[str]) -> dict[str, Deb]:
        """These packages as a newer suite has them, with what they need but not what they recommend."""
        names = sorted(names)
        part = f"{suite}-{hashlib.sha256(' '.join(names).encode()).hexdigest()[:12]}"
        with _created_once(self._dir / part) as partial:
            if partial:
                self._download_newer(suite, names, partial)
        return self._index(part)

    def _download_newer(self, suite: str, names: list[str], directory: Path) -> None:
        key = f"[signed-by={self._base}/usr/share/keyrings/debian-archive-keyring.gpg check-valid-until=no]"
        with tempfile.TemporaryDirectory(dir=directory) as temporary:
            work = Path(temporary)
            for part in ("lists/partial", "archives/partial"):
                (work / part).mkdir(parents=True)
            sources = [f"deb {key} {base.debian_archive()} {name} main\n" for name in (self.suite, suite)]
            (work / "sources.list").write_text("".join(sources), encoding="utf-8")
            self._apt(work, "update", "--error-on=any")
            self._apt(work, "--download-only", "--yes", "--no-install-recommends", f"--target-release={suite}", "install", *names)
            for file in (work / "archives").glob("*.deb"):
                file.rename(directory / file.name)
        _write_index(directory)

    def _index(self, part: str) -> dict[str, Deb]:
        rows = [line.split() for line in (self._dir / part / "index").read_text(encoding="utf-8").splitlines()]
        return {name: Deb(self._dir / part / file, name, version, source) for file, name, version, source in rows}

    def _download(self, directory: Path) -> None:
        for part in ("lists/partial", "archives/partial", "installed", "updates"):
            (directory / part).mkdir(parents=True)
        key = f"[signed-by={self._base}/usr/share/keyrings/debian-archive-keyring.gpg]"
        release, security = base.debian_archive(), base.debian_archive("Debian-Security")
        sources = [f"{release} {self.suite}", f"{release} {self.suite}-updates", f"{security} {self.suite}-security"]
        (directory / "sources.list").write_text("".join(f"deb {key} {source} main\n" for source in sources), encoding="utf-8")
        self._apt(directory, "update", "--error-on=any")
        query = ["dpkg-query", f"--admindir={self._base}/var/lib/dpkg", "--show", "--showformat=${Package}\n"]
        names = host.command(*query).stdout.split()
        self._apt(directory, "download", *(f"{name}/{self.suite}" for name in names), cwd=directory / "installed")
        self._apt(directory, "--download-only", "--yes", "dist-upgrade")
        for file in (directory / "archives").glob("*.deb"):
            file.rename(directory / "updates" / file.name)
        for part in ("installed", "updates"):
            _write_index(directory / part)

    def _apt(self, directory: Path, *args: str, cwd: Path | None = None) -> str:
        """Runs the host's apt-get, with its proxies, on the base's database and on lists of its own."""
        options = {
            "Dir::State::status": self._base / "var/lib/dpkg/status",
            "Dir::State::extended_states": directory / "extended_states",
            "Dir::State::lists": directory / "lists",
            "Dir::Cache": directory,
            "Dir::Cache::pkgcache": "pkgcache.bin",
            "Dir::Etc::sourcelist": directory / "sources.list",
            "Dir::Etc::sourceparts": "-",
            "Dir::Etc::preferences": "-",
            "Dir::Etc::preferencesparts": "-",
            "Acquire::Languages": "none",
            "APT::Sandbox::User": "root",
            "Debug::NoLocking": "true",
        }
        settings = [f"-o{name}={value}" for name, value in options.items()]
        return host.command("apt-get", "-q", *settings, *args, cwd=cwd, timeout=1800).stdout


def raise_versions(debs: list[Deb], directory: Path) -> list[Path]:
    """Copies of these packages of one source in `directory`, as `RealPackages.raised` makes them."""
    files = [directory / f"{deb.name}_lab1.deb" for deb in debs]
    for deb, file in zip(debs, files, strict=True):
        _raise(deb, [(other.name, other.version) for other in debs], 1, {}, file)
    return files


def with_fault(deb: Deb, program: str, fault: str, directory: Path) -> Path:
    """A copy of the package in `directory`, whose `program` runs the shell commands `fault` before it does its work."""
    real = f"/usr/lib/lab-real/{Path(program).name}"
    with rebuilt(deb, directory) as tree:
        wrapper, moved = Path(f"{tree}{program}"), Path(f"{tree}{real}")
        moved.parent.mkdir(parents=True)
        wrapper.rename(moved)
        # sshd executes its argv[0] again for each connection.
        wrapper.write_text(f'#!/bin/bash\n{fault}\nexec -a {program} {real} "$@"\n', encoding="utf-8")
        wrapper.chmod(0o755)
        digests = tree / "DEBIAN/md5sums"
        digest = hashlib.md5(wrapper.read_bytes()).hexdigest()
        listed = digests.read_text(encoding="utf-8").replace(f"  {program[1:]}\n", f"  {real[1:]}\n")
        digests.write_text(f"{listed}{digest}  {program[1:]}\n", encoding="utf-8")
    return directory / deb.file.name


def with_other_library(deb: Deb, program: str, libraries: tuple[bytes, bytes], directory: Path) -> Path:
    """A copy of the package in `directory`, whose `program` needs the second of these libraries in place of the first."""
    with rebuilt(deb, directory) as tree:
        file = Path(f"{tree}{program}")
        file.write_bytes(file.read_bytes().replace(*libraries))
    return directory / deb.file.name


@contextlib.contextmanager
def rebuilt(deb: Deb, directory: Path) -> Iterator[Path]:
    """Yields the unpacked package, and then builds it into `directory`."""
    with tempfile.TemporaryDirectory(dir=directory) as work:
        tree = Path(work, "tree")
        host.command("dpkg-deb", "--raw-extract", deb.file, tree)
        yield tree
        host.command("dpkg-deb", "--nocheck", "-Zzstd", "-z1", "--build", tree, directory / deb.file.name)


def _write_index(directory: Path) -> None:
    # In the lab's archive, "%3a" would be taken for an escaped colon.
    files = [file.rename(file.with_name(file.name.replace("%3a", "."))) for file in sorted(directory.glob("*.deb"))]
    rows = [f"{deb.file.name} {deb.name} {deb.version} {deb.source}\n" for deb in map(Deb.read, files)]
    (directory / "index").write_text("".join(rows), encoding="utf-8")


@contextlib.contextmanager
def _created_once(directory: Path) -> Iterator[Path | None]:
    """Yields a directory to fill, which then gets this name; or `None` if it exists already."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{directory}.lock", "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if directory.is_dir():
            yield None
            return
        partial = Path(f"{directory}.partial")
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir()
        yield partial
        partial.rename(directory)


def _raise(deb: Deb, siblings: list[tuple[str, str]], number: int, added: dict[str, str], result: Path) -> None:
    with tempfile.TemporaryDirectory(dir=result.parent) as work:
        tree = Path(work, "tree")
        host.command("dpkg-deb", "--raw-extract", deb.file, tree, timeout=600)
        control, listed, digests = (tree / "DEBIAN" / name for name in ("control", "conffiles", "md5sums"))
        # The package's own version, and dependencies on exactly the version of a sibling.
        relations = (rf"(?<= ){re.escape(name)}(?::any)? \(<?= {re.escape(version)}(?=\))" for name, version in siblings)
        exact = "|".join(["^Version: .*", *relations])
        control.write_text(re.sub(exact, rf"\g<0>+lab{number}", control.read_text(encoding="utf-8"), flags=re.MULTILINE), encoding="utf-8")

        conffiles = listed.read_text(encoding="utf-8").splitlines() if listed.exists() else []
        for path, text in (added | {f"/usr/share/lab-raised/{deb.name}/{number}": "only in this version\n"}).items():
            Path(f"{tree}{path}").parent.mkdir(parents=True, exist_ok=True)
            Path(f"{tree}{path}").write_text(text, encoding="utf-8")
        if added:
            conffiles += added
            listed.write_text("".join(f"{line}\n" for line in conffiles), encoding="utf-8")

        found = (Path(directory, name) for directory, _, names in os.walk(tree) for name in names)
        files = {f"/{file.relative_to(tree)}": file for file in found if file.parent != control.parent and not file.is_symlink()}
        for path, file in files.items():
            with file.open("r+b") as content:
                # An escript ends in a zip archive.
                head = content.readline(80)
                if path in conffiles or TOLERANT.search(path) or (head.startswith((b"\x7fELF", b"#!")) and b"escript" not in head):
                    content.seek(0, os.SEEK_END)
                    content.write(b"\n" * number)
        sums = [f"{hashlib.md5(file.read_bytes()).hexdigest()}  {path[1:]}\n" for path, file in files.items() if path not in conffiles]
        digests.write_text("".join(sorted(sums)), encoding="utf-8")
        host.command("dpkg-deb", "--nocheck", "-Zzstd", "-z1", "--build", tree, result, timeout=600)
