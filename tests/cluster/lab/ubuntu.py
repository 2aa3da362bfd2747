"""Nodes that look like Ubuntu servers to all that lockkeeper reads, made of Debian's packages: os-release, two
archives with `-updates` and `-security`, phased updates, kernels with Ubuntu's names, a /boot of its own, and the
configuration that Ubuntu's packages bring.
"""

from __future__ import annotations

import shutil
import time
from dataclasses import dataclass
from pathlib import Path

from . import etcd, workloads
from .fleet import Lab
from .node import Node
from .repo import Kind, Repo

FIXTURES = Path(__file__).resolve().parents[2] / "fixtures/unattended-upgrades/ubuntu-24.04"
KEYRING = "/usr/share/keyrings/ubuntu-archive-keyring.gpg"
SETTINGS = """
strategy = "reboot"
[check]
first = "1s"
interval = "10s"
spread = "0s"
[drain]
wait = "1s"
[verify]
grace = "3s"
settle = "2s"
timeout = "10s"
[schedule]
min_remaining = "0s"
"""
SOURCE = "Types: deb\nURIs: {url}\nSuites: {suites}\nComponents: main universe restricted multiverse\nSigned-By: {key}\n\n"
APT = {
    "01-vendor-ubuntu": 'Acquire::Changelogs::AlwaysOnline "true";\n',
    "20apt-esm-hook.conf": "APT::Update::Pre-Invoke {\n"
    '  "systemctl start --no-block apt-news.service esm-cache.service >/dev/null 2>&1 || true";\n};\n',
    "50command-not-found": "Acquire::IndexTargets::deb::CNF {\n"
    '  MetaKey "$(COMPONENT)/cnf/Commands-$(NATIVE_ARCHITECTURE)";\n'
    '  ShortDescription "Commands-$(NATIVE_ARCHITECTURE)";\n  Description "$(RELEASE)/$(COMPONENT) commands";\n};\n'
    'APT::Update::Post-Invoke-Success { "test ! -x /usr/lib/cnf-update-db || /usr/lib/cnf-update-db"; };\n',
    # What a machine's turn in a phased update is drawn by. One in a hundred takes what is at 0 %: not this one,
    # whose turn in `half` comes at 50 %.
    "90lab": f'APT::Machine-ID "{1:032x}";\n',
    "99needrestart": 'DPkg::Post-Invoke { "test ! -x /usr/lib/needrestart/apt-pinvoke || '
    '/usr/lib/needrestart/apt-pinvoke -m u"; };\n',
}
PRO = {"infra": "UbuntuESM", "apps": "UbuntuESMApps"}
NOTIFY = (
    "#!/bin/sh\necho '*** System restart required ***' > /run/reboot-required\n"
    "echo linux-base >> /run/reboot-required.pkgs\n"
)
MEGABYTE = 1 << 20


@dataclass
class Release:
    """One of Ubuntu's, and the Debian that stands for it."""

    version: str
    codename: str
    suite: str
    apt: str = ""


RELEASES = [
    Release("24.04", "noble", "bookworm"),
    Release("26.04", "resolute", "trixie", 'APT::Solver "3.0";\n'),
]


class Archive(Repo):
    """One address of Ubuntu's, with some suites of one pool."""

    components = ("main", "multiverse", "restricted", "universe")
    origin = "Ubuntu"
    days_behind = 0  # how long before its publication an index is dated
    published = ""  # the day that its indexes name

    def __init__(self, lab: Lab, name: str, port: int, release: Release, pockets: list[str]) -> None:
        super().__init__(lab.dir / name, lab.net, port)
        self.url = self._url
        self.key = (lab.dir / name / "archive.gpg").read_bytes()
        self.pool = self._tree / "pool"
        self._version = release
        self._pockets: dict[str, dict[str, str]] = {pocket: {} for pocket in pockets}

    @property
    def suites(self) -> str:
        """As a source names them."""
        return " ".join(self._version.codename + pocket for pocket in self._pockets)

    def put(self, deb: Path, pocket: str, phase: int | None = None) -> None:
        """Offers a package in a pocket from the next publication on, to so many percent of all machines."""
        if deb.parent != self.pool:
            shutil.copy(deb, self.pool / deb.name)
        self._pockets[pocket][deb.name] = "" if phase is None else f"Phased-Update-Percentage: {phase}\n"

    def publish(self, more: str = "") -> None:
        """Writes and signs the index of each suite."""
        codename = self._version.codename
        date = time.gmtime(time.time() - self.days_behind * 86400)
        self.published = time.strftime("%F", date)
        for pocket, debs in self._pockets.items():
            says = {"Origin": self.origin, "Label": self.origin, "Suite": codename + pocket, "Codename": codename}
            says["Version"] = self._version.version
            says["Date"] = time.strftime("%a, %d %b %Y %k:%M:%S UTC", date)
            packages = "".join(fields + self.stanza(self.pool / deb) for deb, fields in sorted(debs.items()))
            self._suite(codename + pocket, packages, says, more)


class Ubuntu:
    """The archives of a release, and nodes that know them."""

    def __init__(self, lab: Lab, release: Release, port: int, archive: type[Archive] = Archive) -> None:
        self._lab = lab
        self.release = release
        self.archive = archive(lab, f"ubuntu-{release.version}", port, release, ["", "-updates", "-backports"])
        self.security = archive(lab, f"security-{release.version}", port + 1, release, ["-security"])

    def close(self) -> None:
        """Stops the servers."""
        self.archive.close()
        self.security.close()

    # ---- content ----

    def offer(self, name: str, version: str, pocket: str, phase: int | None = None, **content) -> None:
        """A package; what is in `-security` is in `-updates` too, byte for byte. `content`: as of `Repo.custom`."""
        self.archive.custom(name, version, **content)
        self._put(name, version, pocket, phase)

    def _put(self, name: str, version: str, pocket: str, phase: int | None = None) -> None:
        deb = self.archive.pool / f"{name}_{version}_all.deb"
        self.archive.put(deb, "-updates" if pocket == "-security" else pocket, phase)
        if pocket == "-security":
            self.security.put(deb, pocket)

    def service(self, name: str, version: str, pocket: str, kind: Kind = Kind.SERVICE) -> None:
        """A package with a service, good or bad."""
        self.archive.package(name, version, kind)
        self._put(name, version, pocket)

    def kernel(self, abi: int, pocket: str = "-security", megabytes: int = 4) -> str:
        """A kernel, its modules, and the package that names the newest; answers with its release."""
        release, version = f"6.8.0-{abi}-generic", f"6.8.0-{abi}.{abi}"
        more = "Depends: linux-main-modules-zfs-" + release + "\n" if self.release.version >= "26" else ""
        self.offer(f"linux-modules-{release}", version, pocket, fields=more)
        if more:
            self.offer(f"linux-main-modules-zfs-{release}", version, pocket)
        self.offer(
            f"linux-image-{release}",
            version,
            pocket,
            fields=f"Depends: linux-modules-{release}\n",
            postinst=f"""if [ "$1" = configure ]; then
                head -c {megabytes * MEGABYTE // 4} /dev/zero > /boot/vmlinuz-{release}
                head -c {megabytes * MEGABYTE // 4 * 3} /dev/zero > /boot/initrd.img-{release}
                run-parts --arg={release} --arg=/boot/vmlinuz-{release} /etc/kernel/postinst.d
            fi""",
            postrm=f"rm -f /boot/vmlinuz-{release} /boot/initrd.img-{release}",
        )
        self.offer("linux-image-generic", version, pocket, fields=f"Depends: linux-image-{release}\n")
        return release

    def publish(self) -> None:
        """Signs all there is."""
        self.archive.publish()
        self.security.publish()

    # ---- nodes ----

    def node(self, name: str, boot: int) -> Node:
        """A machine with so many megabytes in /boot, not started yet. The lab's own archive is a vendor's there."""
        node = self._lab.node(name, self.release.suite, fresh=True)
        etcd.no_member(node)
        workloads.prepare(node, self._lab.dir / "web.tar")
        workloads.without_engines(node)
        node.part("/boot", boot)
        version, codename = self.release.version, self.release.codename
        node.write(
            "/usr/lib/os-release",
            f'PRETTY_NAME="Ubuntu {version} LTS"\nNAME="Ubuntu"\nVERSION_ID="{version}"\nVERSION_CODENAME={codename}\n'
            f"ID=ubuntu\nID_LIKE=debian\nUBUNTU_CODENAME={codename}\n",
        )
        node.write(KEYRING, self.archive.key + self.security.key)
        sources = [SOURCE.format(url=a.url, suites=a.suites, key=KEYRING) for a in (self.archive, self.security)]
        node.write("/etc/apt/sources.list.d/ubuntu.sources", "".join(sources))
        for file, text in APT.items():
            node.write(f"/etc/apt/apt.conf.d/{file}", text)
        for file in FIXTURES.iterdir():
            node.write(f"/etc/apt/apt.conf.d/{file.name}", file.read_bytes())
        if self.release.apt:
            node.write("/etc/apt/apt.conf.d/90solver", self.release.apt)
        for kind, origin in PRO.items():
            pin = f"Package: *\nPin: release o={origin}, n={codename}\nPin-Priority: 510\n"
            node.write(f"/etc/apt/preferences.d/ubuntu-pro-esm-{kind}", pin)
        node.write("/etc/kernel/postinst.d/update-notifier", NOTIFY, 0o755)
        node.write("/usr/bin/unattended-upgrade", "#!/bin/sh\n", 0o755)
        return node
