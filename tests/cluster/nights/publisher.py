"""Publishes Debian's packages in raised versions and the shop's image, and knows which of them are bad."""

from __future__ import annotations

import contextlib
import enum
import errno
import os
import random
import re
import shlex
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from lab.fleet import Lab
from lab.real_packages import Deb, RealPackages, rebuilt, with_fault, with_other_library
from lab.stand_ins import Registry

NGINX, REDIS, JEMALLOC, PCRE, DBUS, GZIP, SED = PACKAGES = ("nginx", "redis-server", "libjemalloc2", "libpcre2-8-0", "dbus", "gzip", "sed")
# On a crowded server, these are updated too. The first is a library of Node.js.
LIBUV, NFTABLES, *DAEMONS = CROWDS_PACKAGES = ("libuv1", "nftables", "apache2", "dovecot-core", "php8.2-fpm", "postfix", "supervisor")
SHOP = "shop"
# A version may fail with any text, also with one that usually means trouble of the machine.
TROUBLES = [os.strerror(number) for number in (errno.EROFS, errno.ENOSPC, errno.EIO, errno.ENOMEM, errno.EDQUOT)] + ["Killed"]
OTHER_ERRORS = [*map(os.strerror, sorted(errno.errorcode)), "\x1b[31m<b>'$(id)' \"%s\" \\"]
# A postinst that has this is killed once, on a server with that file.
KILL_MARK = "/var/lib/lab-kill-script"
KILLED_ONCE = f"if rm {KILL_MARK} 2> /dev/null; then kill -KILL $$; fi"
# The package and the path of each server's program.
PROGRAMS = {NGINX: ("nginx", "/usr/sbin/nginx"), REDIS: ("redis-tools", "/usr/bin/redis-check-rdb")}
CRASH_SECONDS = 12
CRASH_LATER = f"(sleep {CRASH_SECONDS}; [ -e /usr/lib/lab-real/nginx ] && pkill -SEGV -x nginx) < /dev/null > /dev/null 2>&1 &"
# Notes its version, and answers each request with the number of requests that it has stored.
SHOP_PROGRAM = """
trap 'exit 0' TERM
echo $VERSION >> /data/started
[ -z "$ERROR" ] || { echo "fatal: $ERROR"; exit 1; }
busybox mkdir -p /www/cgi-bin
printf '#!/bin/sh\\necho >> /data/orders; echo; busybox wc -l < /data/orders\\n' > /www/cgi-bin/order
busybox chmod +x /www/cgi-bin/order
httpd -f -p 80 -h /www &
wait
"""


class Fault(enum.Enum):
    SCRIPT = "its postinst fails"
    START = "it does not start"
    LATER = "it crashes after the health check"
    LIBRARY = "no program can load it"


@dataclass
class Release:
    name: str
    # 0 is what the base has.
    number: int
    is_fix: bool = False
    fault: Fault | None = None
    # Redis converts its data when this grows.
    series: int = 0
    # What it says when it fails.
    error: str = ""
    files: list[Path] = field(default_factory=list)
    # Those of an image's manifest and of its configuration.
    digests: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.name} {self.number}" + (f" ({self.fault.value})" if self.fault else "")


def number_of(version: str) -> int:
    """The number of the release that has this version of a package."""
    found = re.search(r"\+lab(\d+)$", version)
    return int(found[1]) if found else 0


class Publisher:
    """Like Debian's archives, the lab's have only the newest version and the newest fix."""

    def __init__(self, lab: Lab, packages: RealPackages, registry: Registry, seed: int, note: Callable[[str], None]) -> None:
        self._lab, self._packages, self._registry, self._seed, self._note = lab, packages, registry, seed, note
        self.packages = [name for name in PACKAGES + CROWDS_PACKAGES if name in PACKAGES or LIBUV in packages.installed]
        self.names = [*self.packages, SHOP]
        self.redis_series = 0
        self.outages = 0
        # Every release there has been, those that have not been withdrawn, and those that the archive serves.
        self.all = {(name, 0): Release(name, 0) for name in self.names}
        self._current = self._served = list(self.all.values())
        self._publish_image(self.all[SHOP, 0])
        self._publish_archive()

    def newest(self, name: str, only_fixes: bool = False, served: bool = False) -> Release:
        releases = self._served if served and name != SHOP else self._current
        return [own for own in releases if own.name == name and (own.is_fix or not own.number or not only_fixes)][-1]

    def release(self, name: str, fault: Fault | None = None, is_fix: bool = True, postinst: str = "") -> Release:
        """`postinst`: shell commands in place of the package's script."""
        release = Release(name, sum(own == name for own, _ in self.all), is_fix, fault, self.redis_series * (name == REDIS))
        if fault in (Fault.SCRIPT, Fault.START):
            # The text does not depend on other events, so that a shortened history has it too.
            dice = random.Random(f"{self._seed} {name}")
            release.error = dice.choice(dice.choice([TROUBLES, OTHER_ERRORS]))
        self.all[name, release.number] = release
        self._current = [*self._current, release]
        self._note(f"  published: {release}" + f", with {release.error!r}" * bool(release.error))
        if name == SHOP:
            self._publish_image(release)
        else:
            release.files = self._build(release, postinst)
            self._publish_archive()
        return release

    def withdraw(self, release: Release) -> None:
        self._current = [own for own in self._current if own is not release]
        self._publish_archive()

    def archive_outage(self, spoil: Callable[[], None]) -> Iterator[None]:
        """Nothing new reaches the archive meanwhile."""
        if self.outages:
            return
        self.outages += 1
        spoil()
        yield
        self.outages -= 1
        self._lab.repo.put_back()
        self._publish_archive()

    @contextlib.contextmanager
    def suspecting(self, name: str) -> Iterator[None]:
        """Nobody can tell a crash in the hour after an update from a bad version, so a newer version follows it."""
        yield
        if not self.newest(name).fault:
            self.release(name)

    def _publish_archive(self) -> None:
        if self.outages:
            return
        self._served, repo = self._current, self._lab.repo
        newest, fixes = ({file for name in self.packages for file in self.newest(name, only).files} for only in (False, True))
        # A channel's release lists only what the archive has.
        repo.replace_all(newest | fixes | {self._packages.installed[name].file for name in self._packages.with_siblings(self.packages)})
        repo.security_fixes = {file.name for file in fixes}
        repo.publish()

    def _publish_image(self, release: Release) -> None:
        variables = {"PATH": "/bin", "VERSION": release.number, "ERROR": release.error}
        digest = self._registry.publish_image(f"{SHOP}:1", release.number, variables, {"Entrypoint": ["sh", "-c", SHOP_PROGRAM]})
        release.digests = (digest, self._registry.ids[digest].removeprefix("sha256:"))

    def _build(self, release: Release, postinst: str) -> list[Path]:
        name, packages = release.name, self._packages
        debs = packages.raised([packages.installed[own] for own in packages.with_siblings([name])], release.number)
        directory = self._lab.dir / "releases"
        directory.mkdir(exist_ok=True)
        if release.series:
            debs = {own: _in_series(deb, release.series, directory) for own, deb in debs.items()}
        files = {own: deb.file for own, deb in debs.items()}
        failure = f"echo {shlex.quote(f'{name}: {release.error}')} >&2; exit 1"
        if postinst or release.fault is Fault.SCRIPT:
            files[name] = _with_script(debs[name], postinst or failure, directory)
        elif release.fault is Fault.LIBRARY:
            [library] = self._lab.nodes[-1].path("/usr/lib").glob("*-linux-gnu/libjemalloc.so.2")
            inside = f"/usr/lib/{library.parent.name}/{library.name}"
            files[name] = with_other_library(debs[name], inside, (b"libm.so.6", b"libx.so.6"), directory)
        elif release.fault:
            owner, program = PROGRAMS[name]
            commands = CRASH_LATER if release.fault is Fault.LATER else failure
            files[owner] = with_fault(debs[owner], program, commands, directory)
        return list(files.values())


def _with_script(deb: Deb, commands: str, directory: Path) -> Path:
    with rebuilt(deb, directory) as tree:
        script = tree / "DEBIAN/postinst"
        script.write_text(f'#!/bin/sh\n[ "$1" = configure ] || exit 0\n{commands}\n')
        script.chmod(0o755)
    return directory / deb.file.name


def _in_series(deb: Deb, series: int, directory: Path) -> Deb:
    """The package with a second number in its version that is higher by `series`."""
    version = re.sub(r"(?<=\.)\d+", lambda minor: str(int(minor[0]) + series), deb.version, count=1)
    with rebuilt(deb, directory) as tree:
        control = tree / "DEBIAN/control"
        control.write_text(control.read_text().replace(deb.version, version))
    return Deb.read(directory / deb.file.name)
