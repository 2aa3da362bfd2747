"""Three machines follow alpha, beta and stable. After the setup, only the shipped timer acts. The archive gets twelve updates of
Debian's own packages, and drops each old version. Every good one reaches stable, and the two broken ones never leave alpha.

One of the two breaks its own service, and is repaired later. The other is a library that only a custom check notices.
"""

from __future__ import annotations

import html
import json
import re
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from lab import channels, hubs
from lab.bad_versions import has_unpacked
from lab.cases import run_cases
from lab.channels import Publisher
from lab.failures import count_unpacked
from lab.fleet import Lab, each
from lab.node import Node
from lab.real_packages import Deb, RealPackages, with_fault, with_other_library
from lab.repo import download

T = TypeVar("T")
KIND = "web-server"
CHANNELS = ("alpha", "beta", "stable")
# The archive has only these, their siblings, and `LATER`.
UPDATED = ["tzdata", "libsasl2-2", "redis-server", "nginx", "libexpat1", "libssh2-1", "libbrotli1", "libnghttp2-14"]
LATER = "hello"
SOAK, SECURITY_SOAK = 30, 10
CHECK = "#!/bin/sh\ncurl --silent --fail --output /dev/null http://127.0.0.1/ 2> /dev/null\n"
PAGE_PORT = 3334


class Archive:
    """Has one version of each package, as Debian's archive has."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.real = RealPackages(KIND, lab.say)
        self.updates = 0
        self.good = {name: self.real.installed[name] for name in self.real.with_siblings(UPDATED)}
        self.good[LATER] = Deb.read(download(lab.dir / LATER, LATER))
        self.broken: list[Deb] = []
        self._offered = dict(self.good)
        self._fixes: set[str] = set()
        self._unspoiled: dict[Path, Deb] = {}
        lab.repo.pose_as_debian(self.real.suite)
        self.publish()

    def update(self, name: str, security: bool = False, spoil: Callable[[dict[str, Deb]], Deb] | None = None) -> dict[str, str]:
        """Replaces a source's packages with Debian's update, or else with raised ones. `spoil` breaks one. Returns the versions."""
        self.updates += 1
        old = [deb for deb in self._offered.values() if deb.source == self._offered[name].source]
        if self._offered[name] == self.real.installed.get(name):
            new = self.real.updates_of([name])
        else:
            # A repair starts from the files before the fault.
            new = self.real.raised([self._unspoiled.get(deb.file, deb) for deb in old], self.updates)
        if spoil:
            bad = spoil(new)
            self._unspoiled[bad.file] = new[bad.name]
            new[bad.name] = bad
            self.broken += new.values()
        else:
            self.good |= new
        self._offered |= new
        self._fixes = self._fixes | set(new) if security else self._fixes - set(new)
        self.lab.say(f"update {self.updates}: {name} {new[name].version}{', security' * security}{', broken' * bool(spoil)}")
        return {deb.name: deb.version for deb in new.values()}

    def publish(self) -> None:
        self.lab.repo.replace_all(deb.file for deb in self._offered.values())
        self.lab.repo.security_fixes = {self._offered[name].file.name for name in self._fixes}
        self.lab.repo.publish()


class Company:
    """One machine for each channel. That of stable is also the hub and the publisher."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.archive = lab, Archive(lab)
        self.alpha, self.beta, self.stable = self.nodes = [lab.node(f"{channel}-1", KIND) for channel in CHANNELS]
        for node in self.nodes:
            node.path("/etc/systemd/system/nginx.service").unlink()
            node.write("/etc/lockkeeper/health.d/site", CHECK, 0o755)
            channels.shorten_times(node, "10s")
            node.start()
        each(self.nodes, Node.wait_up)
        hubs.install(self.stable, lab.deb)
        self.publisher = Publisher(lab, self.stable)
        self._viewer_token = ""

    def set_up(self) -> None:
        publisher = self.publisher
        hub = json.loads(publisher.type(f"lockkeeper-hub init --json --address {self.stable.address}"))
        self._viewer_token = hub["viewer_token"]
        self.lab.say(publisher.init(f"{SOAK}s", f"{SECURITY_SOAK}s"))
        joins = [publisher.join_command(f"{hub['join']} --group {channel}", channel) for channel in CHANNELS]
        publisher.type(joins[-1])
        for node, join in zip(self.nodes[:-1], joins, strict=False):
            node.run(*join.split(), timeout=channels.TIMEOUT)
        publisher.enable_timer(5)
        assert len(publisher.typed) <= 5, publisher.typed
        self.lab.say(f"the setup took {len(publisher.typed)} commands on the publisher, and one on each other machine")

    def wait(self, what: str, condition: Callable[[], T], timeout: float = 180) -> T:
        """Meanwhile, no broken version may leave alpha."""

        def poll() -> T:
            for channel, node in (("beta", self.beta), ("stable", self.stable)):
                for deb in self.archive.broken:
                    assert not self.publisher.offers(channel, {deb.name: deb.version}), f"{channel} offers {deb.name} {deb.version}"
                assert not has_unpacked(node, self.archive.broken), f"{node.name} has unpacked a broken version"
            return condition()

        return self.publisher.wait(what, poll, timeout)

    def await_running(self, node: Node, versions: dict[str, str], timeout: float = 180) -> None:
        self.wait(f"{node.name} runs {', '.join(versions)}", lambda: channels.runs(node, versions), timeout)

    def await_shown(self, what: str, is_shown: Callable[[str], bool]) -> None:
        """Waits until `channel show` and the hub's page have each shown it."""
        surfaces = {"channel show": lambda: self.publisher.command("show"), "the page": self.page}

        def poll() -> bool:
            for name, read in list(surfaces.items()):
                if self.stable.boot_id and is_shown(text := read()):
                    self.lab.say(f"{name}:\n{text}" if name == "channel show" else f"{name} shows it")
                    del surfaces[name]
            return not surfaces

        self.wait(f"`channel show` and the page show {what}", poll, 60)

    def page(self) -> str:
        """The text of the hub's page, with a line for each block."""
        tls = ssl.create_default_context(cafile=self.stable.path("/etc/lockkeeper-hub/tls.crt"))
        tls.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
        status, body = self.lab.net.http(self.stable.address, PAGE_PORT, "/", timeout=60, tls=tls, token=self._viewer_token)
        assert status == 200, (status, body)
        blocks = re.split(r"</(?:p|li|tr|h\d|dd)>", body.decode())
        return "\n".join(" ".join(html.unescape(re.sub(r"<[^>]*>", " ", block)).split()) for block in blocks)


def scenario(lab: Lab) -> None:
    company = Company(lab)
    company.set_up()
    company.wait("alpha has its first release", lambda: company.publisher.releases("alpha"))
    stories = (release_soaks, dropped_fix_keeps_its_label, broken_service, package_installed_later, broken_library, the_end)
    run_cases(lab, stories, lambda story: story(company))


def release_soaks(company: Company) -> None:
    publisher, began = company.publisher, time.monotonic()
    versions = company.archive.update("tzdata")
    company.archive.publish()
    release = company.wait("it is released", lambda: publisher.offers("alpha", versions))

    def is_installed() -> bool:
        nonlocal began
        now = time.monotonic()
        if company.alpha.versions(versions) == versions:
            return True
        began = now
        return False

    company.wait("alpha-1 has it", is_installed)
    company.await_shown("its wait", lambda text: channels.shows_wait(text, release, "beta"))
    company.wait("it is promoted", lambda: publisher.offers("beta", versions))
    assert time.monotonic() - began >= SOAK, "it was promoted before the end of its soak"
    assert not publisher.offers("stable", versions), "it has not soaked on beta"


def dropped_fix_keeps_its_label(company: Company) -> None:
    archive, name = company.archive, "libsasl2-2"
    fix = archive.update(name, security=True)
    archive.publish()
    company.wait("the fix is in beta", lambda: company.publisher.offers("beta", fix))
    archive.update(name)
    archive.publish()
    assert not company.publisher.offers("stable", fix), "the archive has dropped the fix too late"
    company.wait("stable-1 has logged the security fix", lambda: channels.is_logged_as_security(company.stable, name, fix[name]))


def broken_service(company: Company) -> None:
    archive, program = company.archive, "/usr/bin/redis-check-rdb"

    def spoil(debs: dict[str, Deb]) -> Deb:
        return Deb.read(with_fault(debs["redis-tools"], program, 'echo "cannot start" >&2; exit 1', company.lab.dir))

    before = company.alpha.versions(["redis-server", "redis-tools"])
    bad = archive.update("redis-server", security=True, spoil=spoil)
    good = archive.update("nginx", security=True)
    archive.publish()
    company.await_running(company.alpha, good | before, 300)
    assert has_unpacked(company.alpha, archive.broken), "alpha-1 has not tried it"
    company.await_shown("what is left out", lambda text: channels.shows_left_out(text, "redis", bad["redis-server"]))

    good |= archive.update("libexpat1", security=True)
    archive.publish()
    company.await_running(company.stable, good | before, 300)

    repaired = archive.update("redis-server", security=True)
    archive.publish()
    company.await_running(company.alpha, repaired)


def package_installed_later(company: Company) -> None:
    """No machine of alpha or beta has it."""
    assert all(LATER not in release.packages for release in company.publisher.releases("alpha"))
    company.stable.script(f"apt-get -q update; apt-get -qy -o DPkg::Lock::Timeout=120 install {LATER}", timeout=channels.TIMEOUT)
    versions = company.archive.update(LATER)
    company.archive.publish()
    company.await_running(company.stable, versions, 300)


def broken_library(company: Company) -> None:
    """curl cannot load it. No service uses it, and the check's output is empty, so nothing points to it."""
    archive, name = company.archive, "libssh2-1"
    [link] = company.alpha.path("/usr/lib").glob("*-linux-gnu/libssh2.so.1")

    def spoil(debs: dict[str, Deb]) -> Deb:
        library = f"/usr/lib/{link.parent.name}/{link.readlink()}"
        return Deb.read(with_other_library(debs[name], library, (b"libz.so.1", b"libx.so.1"), company.lab.dir))

    before = company.alpha.versions([name])
    bad = archive.update(name, spoil=spoil)
    good = archive.update("libbrotli1", security=True) | archive.update("libnghttp2-14") | archive.update("tzdata")
    archive.publish()
    company.await_running(company.stable, good | before, 600)
    company.await_shown("what is left out", lambda text: channels.shows_left_out(text, "libssh2", bad[name]))
    attempts = count_unpacked(company.alpha, name, bad[name])
    company.lab.say(f"alpha-1 has tried it {attempts} times")
    assert 1 <= attempts <= 6, "four suspects take at most three releases, and the machine tries each twice"


def the_end(company: Company) -> None:
    archive, publisher = company.archive, company.publisher
    for node in company.nodes:
        company.await_running(node, {name: deb.version for name, deb in archive.good.items() if name != LATER or node is company.stable})
        assert node.script("redis-cli ping; dpkg --audit; /etc/lockkeeper/health.d/site") == "PONG\n"
        assert not any(lock["halt"] for lock in node.status()["locks"]), node.status()
    publisher.verify()
    assert archive.updates == 12
    assert "Failed with result" not in publisher.journal(100_000), "a run of the timer has failed"
    company.lab.say(publisher.command("show"))
