"""Once the machine has booted a new shim and GRUB, a rollback leaves them, and what they need at its new version. It undoes the
rest of the update, and names what stays. Before that boot, they are rolled back like any package.

The packages are stand-ins with Debian's names, sources and dependencies. tests/boot/shim has the real ones.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable

from lab import machine_state
from lab.cases import SETTINGS, quick, run_cases
from lab.failures import status_text, unit_state
from lab.fleet import CONFIG, Lab
from lab.repo import SERVICE_UNIT, START_SERVICE, WANT_REBOOT, Repo
from lab.wait import until

from .patching_goes_on import reboot

# Each package's source and dependencies. `{}` is the package's own version.
BOOT_LOADER = {
    "shim-unsigned": ("shim", ""),
    "shim-helpers-amd64-signed": ("shim-helpers-amd64-signed", "shim-unsigned (>= {})"),
    "shim-signed-common": ("shim-signed", ""),
    "shim-signed": ("shim-signed", "shim-signed-common (>= {}), shim-helpers-amd64-signed, grub-efi-amd64-bin, grub2-common"),
    "grub-common": ("grub2", "lab-libefi, lab-libfont"),
    "grub2-common": ("grub2", "grub-common (= {})"),
    "grub-efi-amd64-bin": ("grub2", "grub-common (= {})"),
    "grub-efi-amd64": ("grub2", "grub-common (= {}), grub2-common (= {}), grub-efi-amd64-bin (= {})"),
    "grub-efi-amd64-signed": ("grub-efi-amd64-signed", "grub-common (>= {})"),
}
EFI_LIBRARY = {
    "lab-libbase": ("lab-libbase", ""),
    "lab-libefi": ("lab-efi", "lab-libbase (>= {})"),
    "lab-efi-tools": ("lab-efi", "lab-libefi (= {})"),
}
# grub-customizer is no boot loader, in spite of its name.
OTHERS = {"lab-libfont": ("lab-libfont", ""), "grub-customizer": ("grub-customizer", "grub2-common")}
STAND_INS = BOOT_LOADER | EFI_LIBRARY | OTHERS
APP = "lab-app"
PACKAGES = [*STAND_INS, APP]
# A reboot empties /run.
INSTALLED_IN_THIS_BOOT = "/run/lab-app-installed"
FAILS_AFTER_A_REBOOT = f"test -e {INSTALLED_IN_THIS_BOOT}"


def build_stand_ins(repo: Repo, version: str, stand_ins: dict[str, tuple[str, str]]) -> None:
    """Each has the configuration file /etc/NAME.conf, which contains its version."""
    for name, (source, depends) in stand_ins.items():
        fields = f"Source: {source}\n" if source != name else ""
        fields += f"Depends: {depends.replace('{}', version)}\n" if depends else ""
        repo.custom(name, version, fields, conffile=version)


def build_app(repo: Repo, version: str, start_check: str = "true", wants_reboot: bool = False) -> None:
    """The service starts only if the command `start_check` succeeds."""
    unit = SERVICE_UNIT.format(name=APP, start=f"/usr/bin/sleep infinity\nExecStartPre={start_check}")
    postinst = f"touch {INSTALLED_IN_THIS_BOOT}\n{START_SERVICE.format(name=APP)}{WANT_REBOOT.format(name=APP) if wants_reboot else ''}"
    repo.configuration(APP, version, {f"/lib/systemd/system/{APP}.service": unit, f"/etc/{APP}.conf": version}, postinst)


class Server:
    """A single machine. Each case has its own versions, so that nothing is skipped because of an earlier case."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self._series = lab, 0
        self.old = self.new = self.next = ""
        [self.node] = lab.boot(["server"], members=0, with_workloads=False)
        self.node.write(CONFIG, SETTINGS.format(lock='strategy = "reboot"', verify=quick(timeout=2)))
        self.node.run("systemctl", "restart", "lockkeeperd.service")

    def wait_idle(self) -> None:
        until("no cycle is under way", lambda: self.node.phase() == "steady", 30, 0.2, self.node.explain)

    def install_old_versions(self) -> None:
        self.wait_idle()
        self._series += 1
        self.old, self.new, self.next = (f"{self._series}.{minor}" for minor in range(3))
        self.lab.repo.replace_all([])
        build_stand_ins(self.lab.repo, self.old, STAND_INS)
        build_app(self.lab.repo, self.old)
        self.lab.publish()
        self.lab.install([self.node], PACKAGES)
        self.node.rebootctl("resume", check=False)
        self.lab.repo.replace_all([])

    def update(self, start_check: str = "true", wants_reboot: bool = False, grub_needs: str = "") -> str:
        """Offers the new version of all packages. Returns how the cycle has ended."""
        changes = {"grub-common": ("grub2", grub_needs)} if grub_needs else {}
        build_stand_ins(self.lab.repo, self.new, STAND_INS | changes)
        build_app(self.lab.repo, self.new, start_check, wants_reboot)
        self.lab.publish()
        return self.run_cycle("check")

    def run_cycle(self, *command: str) -> str:
        """Runs rebootctl, and returns how the cycle that it starts has ended."""
        node = self.node
        before = node.state().get("last")
        node.rebootctl(*command)

        def read_end() -> str | None:
            state = node.state()
            return state["last"]["ended"] if state["phase"]["is"] == "steady" and state.get("last") != before else None

        return until("the cycle ends", read_end, 60, 0.2, node.explain)

    def assert_only_new(self, names: Iterable[str]) -> None:
        """These packages and their configuration files have the new version, all others the old one, and the machine works."""
        node = self.node
        expected = dict.fromkeys(PACKAGES, self.old) | dict.fromkeys(names, self.new)
        wrong = dict(node.versions(PACKAGES).items() - expected.items())
        assert not wrong, f"wrong versions: {wrong}"
        files = {name: node.read(f"/etc/{name}.conf") for name in PACKAGES}
        assert files == expected, f"wrong configuration files: {dict(files.items() - expected.items())}"
        assert not node.script("dpkg --audit; apt-get -qq check")
        assert unit_state(node, APP) == "active", status_text(node)

    def read_last_log_entry(self) -> str:
        entries = json.loads(self.node.rebootctl("log", "--json").stdout)["entries"]
        return self.node.rebootctl("log", str(len(entries))).stdout

    def quarantined(self) -> set[str]:
        """The source packages that are quarantined in this case's new version."""
        entries = json.loads(self.node.rebootctl("quarantine", "--json").stdout)["entries"]
        return {version["name"] for entry in entries for version in entry["versions"] if version["version"] == self.new}


def assert_named_as_staying(text: str, *names: str) -> None:
    """A name in the list of the update's packages is not enough."""
    passage = re.search(r"^[^\n]*\bstay.*", text, re.IGNORECASE | re.MULTILINE | re.DOTALL)
    assert passage and all(name in passage[0] for name in names), f"{', '.join(names)} should be named as staying:\n{text}"


def scenario(lab: Lab) -> None:
    server = Server(lab)
    cases = [failure_before_a_reboot, failure_after_the_reboot, next_update_works, request_after_a_later_reboot, needed_library_stays]
    run_cases(lab, cases, lambda case: case(server))


def failure_before_a_reboot(server: Server) -> None:
    server.install_old_versions()
    before, boot = machine_state.capture(server.node), server.node.boot_id
    assert server.update(start_check="false") == "rolled-back"
    assert server.node.boot_id == boot, "the machine has rebooted"
    server.assert_only_new([])
    before.assert_restored()


def failure_after_the_reboot(server: Server) -> None:
    server.install_old_versions()
    before = machine_state.capture(server.node)
    assert server.update(FAILS_AFTER_A_REBOOT, wants_reboot=True) == "rolled-back"
    server.assert_only_new(BOOT_LOADER)
    before.assert_restored(*(f"*{name}*" for name in BOOT_LOADER))
    assert server.quarantined() == {APP}, server.quarantined()
    assert_named_as_staying(server.read_last_log_entry(), "shim", "grub")


def next_update_works(server: Server) -> None:
    """It continues from the previous case. No boot follows this update, so a request undoes all of it."""
    if server.node.versions([APP, "shim-signed"]) != {APP: server.old, "shim-signed": server.new}:
        failure_after_the_reboot(server)
    build_stand_ins(server.lab.repo, server.next, STAND_INS)
    build_app(server.lab.repo, server.next)
    server.lab.publish()
    server.node.look()
    assert server.run_cycle("resume") == "done"
    assert server.node.versions(PACKAGES) == dict.fromkeys(PACKAGES, server.next), server.node.versions(PACKAGES)
    assert server.run_cycle("rollback", "--yes", "--now") == "rolled-back"
    server.assert_only_new(BOOT_LOADER)


def request_after_a_later_reboot(server: Server) -> None:
    server.install_old_versions()
    assert server.update() == "done"
    reboot(server.node)
    server.wait_idle()
    preview = server.node.rebootctl("rollback", "--dry-run").stdout
    going_back = {words[0] for words in map(str.split, preview.splitlines()) if words[1:] == [server.new, server.old]}
    assert going_back == {APP, *EFI_LIBRARY, *OTHERS}, preview
    assert_named_as_staying(preview, "shim", "grub")
    assert server.run_cycle("rollback", "--yes", "--now") == "rolled-back"
    server.assert_only_new(BOOT_LOADER)
    entry = server.read_last_log_entry()
    assert_named_as_staying(entry, "shim", "grub")
    assert f"{APP} {server.new} → {server.old}" in entry and f"shim-signed {server.new} → {server.old}" not in entry, entry


def needed_library_stays(server: Server) -> None:
    """So do the library's own dependency, and a package that must match it. lab-libfont's old version is new enough."""
    server.install_old_versions()
    needs = f"lab-libefi (>= {server.new}), lab-libfont (>= {server.old})"
    assert server.update(FAILS_AFTER_A_REBOOT, wants_reboot=True, grub_needs=needs) == "rolled-back"
    server.assert_only_new(BOOT_LOADER | EFI_LIBRARY)
    assert_named_as_staying(server.read_last_log_entry(), "lab-libefi")
