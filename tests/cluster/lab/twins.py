"""Two equal servers: one updates through lockkeeper, and its twin through apt-get. Then their disks are compared."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterable
from pathlib import Path

from . import host, machine_state
from .fleet import Lab, each
from .node import Node
from .real_packages import Deb
from .repo import CONTROL
from .server import CYCLE_TIMEOUT, Server
from .wait import PATIENCE, until

APT_GET = "DEBIAN_FRONTEND=noninteractive apt-get -y -o Dpkg::Options::=--force-confold"
# Debian 13's ucf follows dpkg's options. Without this one, it takes --force-confold to mean that even unedited files stay.
FOR_NEWER_UCF = "-o Dpkg::Options::=--force-confdef"
# The two run side by side, so each has its own id and address.
IDENTITY = ("/etc/machine-id", "/etc/systemd/network/10-host0.network")
# When ucf asks about an edited file, debconf stores the path of the new default. Some packages make that with mktemp.
UCF_QUESTION = re.compile(r"/var/cache/debconf/config\.dat: ucf/changeprompt(_threeway)?")
TEMPORARY_NAME = re.compile(r"differs(\n +[-+] NEW = /tmp/[\w.-]+){2}")
# Berkeley DB gives each file a unique id, and Postfix adds the time as an entry. So the other entries are compared.
ALIASES = "/etc/aliases.db"
LIST_ALIASES = "postalias -s hash:/etc/aliases | grep -v ^YP_LAST_MODIFIED: | sort"
# The lab's layer removes this hook to save time, but it takes part in a real installation.
DEBCONF_HOOK = "/etc/apt/apt.conf.d/70debconf"
# Every configuration file tolerates empty lines at its end. A raised package adds only one.
EDIT = "\n\n"

CONFFILES, UCF_FILES = "/etc/lab-dpkg", "/etc/lab-ucf"
FATES = ("unedited", "edited", "deleted")
UCF_POSTINST = f"""
. /usr/share/debconf/confmodule
mkdir -p {UCF_FILES}
for name in {" ".join(FATES)}; do
    ucf --three-way --debconf-ok /usr/share/lab-ucf/$name {UCF_FILES}/$name
    ucfr lab-ucf {UCF_FILES}/$name
done
"""


class _Disk(machine_state.Capture):
    """A capture that can be compared with that of another node on the same layers."""

    def differences_of(self, other: _Disk) -> dict[str, str]:
        return dict(self._compare(other, "/"))


class Twins:
    """Two booted servers of one kind. Both have lockkeeper, but that of `by_hand` never installs anything.

    Both also have the packages of `configured(1)`, with an unedited, an edited and a deleted file each.
    """

    def __init__(self, lab: Lab, kind: str, name: str = "server", masked: Iterable[str] = ()) -> None:
        self.lab = lab
        self.server = Server(lab, kind, name, masked=masked)
        self.packages = self.server.packages
        self.by_hand = Server(lab, kind, f"{name}-twin", masked=masked).node
        self.nodes = [self.server.node, self.by_hand]
        self._apt_get = f"{APT_GET} {FOR_NEWER_UCF}" if "DPKG_FORCE" in self.by_hand.read("/usr/bin/ucf") else APT_GET
        for path in ("/etc/hostname", "/etc/hosts"):
            self.by_hand.write(path, self.server.node.read(path))
        self.by_hand.run("hostname", name)
        for node in self.nodes:
            node.write(DEBCONF_HOOK, Path(f"{node.layers[0]}{DEBCONF_HOOK}").read_bytes())
        self.install(self.configured(1))
        for directory in (CONFFILES, UCF_FILES):
            self.script(f"echo mine >> {directory}/edited; rm {directory}/deleted")

    def script(self, text: str) -> None:
        """Runs a shell script on both."""
        each(self.nodes, lambda node: node.script(text, timeout=CYCLE_TIMEOUT * PATIENCE))

    def package(self, name: str, version: int, fields: str = "", files: dict[str, str] | None = None, **scripts: str) -> Deb:
        """Makes a package with more control `fields`, and with `files`, of which those in /etc are conffiles."""
        tree = Path(tempfile.mkdtemp(dir=self.lab.dir))
        tree.chmod(0o755)
        files = {f"/usr/share/{name}/version": f"{version}\n"} | (files or {})
        control = CONTROL.format(name=name, version=version, what="for twins")
        if "Section:" in fields:
            control = control.replace("Section: misc\n", "")
        metadata = {"control": control + fields, "conffiles": "".join(f"{path}\n" for path in files if path.startswith("/etc/"))}
        metadata |= {script: f"#!/bin/sh\nset -e\n{body}\n" for script, body in scripts.items()}
        for path, text in (files | {f"/DEBIAN/{part}": text for part, text in metadata.items() if text}).items():
            file = Path(f"{tree}{path}")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text, encoding="utf-8")
            file.chmod(0o755 if text.startswith("#!") else 0o644)
        deb = self.lab.dir / f"{name}_{version}_all.deb"
        host.command("dpkg-deb", "--root-owner-group", "--build", tree, deb)
        return Deb(deb, name, str(version), name)

    def configured(self, version: int) -> list[Deb]:
        """A package with conffiles, and one with files of ucf. All these files have the content `default(version)`."""
        conffiles = {f"{CONFFILES}/{fate}": default(version) for fate in FATES}
        templates = {f"/usr/share/lab-ucf/{fate}": default(version) for fate in FATES}
        return [
            self.package("lab-dpkg", version, files=conffiles),
            self.package("lab-ucf", version, "Depends: ucf\n", templates, postinst=UCF_POSTINST),
        ]

    def install(self, debs: Iterable[Deb], environment: str = "") -> None:
        """Installs these packages on both, with apt-get."""
        debs = list(debs)
        self.server.offer({deb.name: deb for deb in debs})
        names = " ".join(deb.name for deb in debs)
        self.script(f"apt-get -q update; {environment} {self._apt_get} install {names}")

    def edit_every_other_file(self, packages: Iterable[str]) -> None:
        """Edits half of these packages' conffiles, and half of their files of ucf, on both."""
        node, packages = self.server.node, set(packages).intersection(self.packages.installed)
        listed = node.enter("dpkg-query", "--show", "--showformat=${Conffiles}\n", *packages).stdout
        conffiles = re.findall(r"^ (/\S+) [0-9a-f]{32}$", listed, re.MULTILINE)
        registry = [line.split() for line in node.read("/var/lib/ucf/registry").splitlines()]
        for owner, paths in (("dpkg", conffiles), ("ucf", [path for package, path in registry if package in packages])):
            edited = sorted(path for path in paths if node.path(path).is_file() and not node.path(path).is_symlink())[::2]
            for file in (twin.path(path) for twin in self.nodes for path in edited):
                file.write_bytes(file.read_bytes() + EDIT.encode())
            self.lab.say(f"{len(edited)} of {len(paths)} files of {owner} are edited")

    def update(self, debs: Iterable[Deb], also_offered: Iterable[Deb] = ()) -> dict[str, str]:
        """Updates both, which must install `debs`. Returns how lockkeeper's machine differs then."""
        server, debs = self.server, list(debs)
        unequal = self.differences()
        assert not unequal, f"the twins differ before the update:\n{machine_state.report(unequal)}"
        # An archive that has only many new upstream versions would look like the next release.
        server.offer({deb.name: deb for deb in [*debs, *also_offered]}, keep=self.packages.installed)
        boot = server.node.boot_id
        server.write_settings("reboot")
        server.begin_cycle()
        kept_back = [kept for kept in server.node.status()["kept_back"] if kept["name"] in {deb.name for deb in debs}]
        assert not kept_back, kept_back
        server.await_cycle("done")
        server.assert_were_installed(debs)
        server.write_settings("off")
        server.node.run("systemctl", "reload", "lockkeeperd.service")
        self.by_hand.script(f"apt-get -q update; {self._apt_get} dist-upgrade", timeout=CYCLE_TIMEOUT * PATIENCE)
        if server.node.boot_id != boot:
            _reboot(self.by_hand)
        return self.differences()

    def assert_equal_after(self, debs: Iterable[Deb], also_offered: Iterable[Deb] = ()) -> None:
        """Updates both with `debs` and with `configured(2)`, prints the counts, and fails if there is a difference."""
        debs = [*debs, *self.configured(2)]
        differences = self.update(debs, also_offered)
        own = sum(deb.name.startswith("lab-") for deb in debs)
        raised = sum("+lab" in deb.version for deb in debs)
        kinds = f"{len(debs) - own - raised} updates of Debian's, {raised} raised in version, {own} of the lab's"
        self.lab.say(f"{len(debs)} packages ({kinds}): {len(differences)} differences")
        assert not differences, f"from apt-get's machine (was) to lockkeeper's (is):\n{machine_state.report(differences)}"
        for directory in (CONFFILES, UCF_FILES):
            found = [self.server.node.read(f"{directory}/{fate}") for fate in FATES]
            assert found == [default(2), f"{default(1)}mine\n", None], (directory, found)

    def differences(self) -> dict[str, str]:
        """How lockkeeper's machine differs from the other one now."""
        found = _Disk(self.by_hand).differences_of(_Disk(self.server.node))
        return {key: how for key, how in found.items() if not self._is_inevitable(key, how)}

    def _is_inevitable(self, key: str, how: str) -> bool:
        """Would two machines that both use apt-get differ in this way too?"""
        if key == ALIASES and how.startswith("differs"):
            ours, theirs = (node.script(LIST_ALIASES) for node in self.nodes)
            return bool(ours) and ours == theirs
        return key in IDENTITY or bool(UCF_QUESTION.fullmatch(key) and TEMPORARY_NAME.fullmatch(how))


def default(version: int) -> str:
    """The content of the files of `Twins.configured`."""
    return f"the default of version {version}\n"


def _reboot(node: Node) -> None:
    boot = node.boot_id
    node.enter("systemctl", "reboot", check=False)
    until(f"{node.name} has rebooted", lambda: node.boot_id not in (boot, None), 120)
    node.wait_up(180)
