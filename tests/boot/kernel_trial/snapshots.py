"""Prepares a machine once, and starts copies of it from snapshots that include its memory."""

from __future__ import annotations

import contextlib
import enum
import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from lab.host import command

from . import run, steps
from .disk import Kernels, Variant, build_disk
from .guest import Guest

OVMF = Path("/usr/share/OVMF")
# Code and initial variables.
FIRMWARE = {"signed-grub": ("OVMF_CODE_4M.ms.fd", "OVMF_VARS_4M.ms.fd"), "systemd-boot": ("OVMF_CODE_4M.fd", "OVMF_VARS_4M.fd")}
DISK, VARIABLES = "disk.qcow2", "variables.qcow2"
# A snapshot can only be loaded with disks of the same size.
PACKAGE_DISK_SIZE = 1 << 30


class Snapshot(enum.Enum):
    IDLE = "idle"  # The old kernel runs, and no update is available.
    INSTALLED = "installed"  # The update is installed, and a pre-reboot hook waits until /run/lab-hold is removed.


class Snapshots:
    """A directory with a machine's disk, and a subdirectory for each snapshot."""

    def __init__(self, directory: Path, variant: Variant, kernels: Kernels, deb: Path) -> None:
        self._directory, self._variant, self._kernels, self._deb = directory, variant, kernels, deb
        self._digest = hashlib.sha256(deb.read_bytes()).hexdigest()[:12]
        self._package_disk = directory / f"package-{self._digest}.tar"

    def prepare(self, needed: set[Snapshot], say: Callable[[str], None]) -> None:
        """Makes the snapshots that the directory does not have yet."""
        self._write_package_disk()
        if not (self._directory / Snapshot.IDLE.value).exists():
            say("building the disk")
            with tempfile.TemporaryDirectory(dir=self._directory) as scratch:
                build_disk(self._directory / "disk", Path(scratch), self._variant, self._kernels, self._deb)
            self._save(Snapshot.IDLE, None, steps.finish_installation, say)
        if Snapshot.INSTALLED in needed and not (self._directory / Snapshot.INSTALLED.value).exists():
            self._save(Snapshot.INSTALLED, Snapshot.IDLE, steps.install_update, say)

    @contextlib.contextmanager
    def start(self, name: str, snapshot: Snapshot | None, fault: str, say: Callable[[str], None]) -> Iterator[Guest]:
        """Runs a copy of the machine, in which the new kernel has that fault. Its console is kept in build/boot."""
        with tempfile.TemporaryDirectory(prefix=f"{name}-", dir=self._directory) as temporary:
            directory = Path(temporary)
            self._copy_disks(snapshot, directory)
            machine = run.Machine(directory, self._hardware(directory, fault), ["-loadvm", snapshot.value] if snapshot else [])
            try:
                guest = Guest(machine, self._variant, self._kernels, say, restored=snapshot is not None)
                self._update_lockkeeper(guest, snapshot)
                yield guest
            finally:
                machine.kill()
                if machine.console.exists():
                    shutil.copy(machine.console, self.console_path(name))

    def console_path(self, name: str) -> Path:
        return run.CACHE / f"kernels-{self._variant.loader}-{name}.console"

    def _save(self, snapshot: Snapshot, origin: Snapshot | None, step: Callable[[Guest], None], say: Callable[[str], None]) -> None:
        with self.start(snapshot.value, origin, "none", say) as guest:
            step(guest)
            guest.machine.save(snapshot.value)
            guest.machine.kill()
            partial = self._directory / "partial"
            partial.mkdir(exist_ok=True)
            for file in guest.machine.console.parent.glob("*.qcow2"):
                file.rename(partial / file.name)
            partial.rename(self._directory / snapshot.value)
        say(f"saved the snapshot {snapshot.value}")

    def _copy_disks(self, snapshot: Snapshot | None, directory: Path) -> None:
        if snapshot:
            command("cp", "--sparse=always", *(self._directory / snapshot.value).iterdir(), directory, timeout=300)
            return
        command("qemu-img", "create", "-q", "-f", "qcow2", "-b", self._directory / "disk", "-F", "raw", directory / DISK)
        if firmware := FIRMWARE.get(self._variant.loader):
            command("qemu-img", "convert", "-O", "qcow2", OVMF / firmware[1], directory / VARIABLES)

    def _hardware(self, directory: Path, fault: str) -> list[str]:
        """QEMU's options. The network reaches nothing outside of QEMU. pstore uses UEFI's variables, or else ACPI's ERST."""
        options = ["-m", "768", "-smbios", f"type=1,serial={self._kernels.new.release}:{fault}"]
        options += run.drive(directory / DISK, "qcow2")
        options += ["-drive", f"file={self._package_disk},if=virtio,format=raw,readonly=on"]
        options += ["-netdev", "user,id=net,restrict=on,ipv6=off", "-device", "virtio-net-pci,netdev=net,romfile="]
        if firmware := FIRMWARE.get(self._variant.loader):
            options += ["-drive", f"if=pflash,format=raw,readonly=on,file={OVMF / firmware[0]}"]
            options += ["-drive", f"if=pflash,format=qcow2,file={directory / VARIABLES}"]
        else:
            options += ["-object", f"memory-backend-file,id=erst,mem-path={directory / 'erst'},size=64K,share=on"]
            options += ["-device", "acpi-erst,memdev=erst"]
        if self._variant.loader == "signed-grub":
            options += ["-M", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on"]
        return options

    def _write_package_disk(self) -> None:
        if not self._package_disk.exists():
            with tempfile.TemporaryDirectory(dir=self._directory) as scratch:
                command("dpkg-deb", "-x", self._deb, f"{scratch}/files", timeout=300)
                command("tar", "-C", f"{scratch}/files", "-cf", f"{scratch}/tar", "etc", "usr", timeout=300)
                os.truncate(f"{scratch}/tar", PACKAGE_DISK_SIZE)
                os.rename(f"{scratch}/tar", self._package_disk)

    def _update_lockkeeper(self, guest: Guest, snapshot: Snapshot | None) -> None:
        """Copies the files of a newer package into a snapshot from an earlier run. Initrds and menu stay as they are."""
        if snapshot and guest.run("cat /srv/package-digest") != self._digest:
            guest.run("tar -C / --keep-directory-symlink -xf /dev/vdb && sync")
            if snapshot is Snapshot.IDLE:
                guest.run("systemctl daemon-reload && systemctl try-restart apparmor lockkeeper-executor lockkeeperd")
            guest.say(f"copied the files of {self._deb.name}")
        guest.run(f"echo {self._digest} > /srv/package-digest")
