"""Builds a machine's disk: Debian with lockkeeper, the test's own programs, and three states of an apt archive."""

from __future__ import annotations

import hashlib
import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from lab import archives
from lab.host import command
from lab.repo import Repo, field

from . import nvidia, run

HERE = Path(__file__).resolve().parent
META_PACKAGE = "linux-image-cloud-amd64"
DEADLINE = 60
ADDRESS = "10.0.2.15"
COMMON_PACKAGES = "apparmor dbus e2fsprogs gpgv iproute2 kmod linux-base systemd systemd-sysv tzdata udev zstd"


@dataclass(frozen=True)
class Variant:
    """A kind of machine. `loader` and `file_system` are arguments of make-disk."""

    loader: str
    file_system: str
    packages: str

    @property
    def has_grub(self) -> bool:
        return self.loader != "systemd-boot"


@dataclass(frozen=True)
class Kernel:
    """An unmodified kernel package of Debian."""

    release: str
    deb: Path

    @property
    def package(self) -> str:
        return f"linux-image-{self.release}"


@dataclass(frozen=True)
class Kernels:
    """The machine starts with `old`, and is updated to `new`. `fixed` is the version after that."""

    old: Kernel
    new: Kernel
    fixed: Kernel


# The stories start all checks themselves: a check keeps an emulated processor busy for many seconds.
SETTINGS = f"""
strategy = "reboot"
[check]
first = "7d"
interval = "7d"
spread = "0s"
[drain]
wait = "0s"
[hooks]
timeout = "1h"
[reboot]
kernel_deadline = "{DEADLINE}s"
[verify]
grace = "5s"
settle = "5s"
timeout = "45s"
[schedule]
min_remaining = "0s"
[packages]
origins = "all"
"""
WANTED = "[Install]\nWantedBy=multi-user.target\n"
FAULT_UNIT = """
[Unit]
DefaultDependencies=no
Before=local-fs.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/local/sbin/lab-fault root
[Install]
RequiredBy=local-fs.target
"""
UNITS = {
    "lab-agent": "[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=/usr/local/sbin/lab-agent\nRestart=always\nRestartSec=1s\n"
    + WANTED,
    "lab-app": "[Service]\nTimeoutStartSec=infinity\nExecStartPre=/usr/local/sbin/lab-fault service\nExecStart=/usr/bin/sleep infinity\n"
    + WANTED,
    "lab-shutdown": "[Service]\nRemainAfterExit=yes\nExecStop=/usr/local/sbin/lab-point shutdown\n" + WANTED,
    "lab-fault": FAULT_UNIT,
    "lab-web@": "[Service]\nExecStart=-/usr/local/sbin/lab-web\nStandardInput=socket\n",
}
DRACUT_SETTINGS = """
hostonly=no
compress="zstd -1"
dracutmodules="base systemd systemd-initrd dracut-systemd kernel-modules rootfs-block udev-rules lockkeeper lab"
drivers="virtio_pci virtio_blk"
"""
TEXT_FILES = {
    "etc/lockkeeper/lockkeeper.toml": SETTINGS,
    "etc/apt/sources.list.d/lab.sources": run.SOURCES,
    "etc/apt/apt.conf.d/lab": 'APT::Install-Recommends "false";\n',
    "etc/systemd/journald.conf.d/lab.conf": "[Journal]\nStorage=persistent\nForwardToConsole=yes\n",
    "etc/systemd/network/lab.network": f"[Match]\nType=ether\n[Network]\nAddress={ADDRESS}/24\nGateway=10.0.2.2\n",
    "etc/systemd/system/lab-web.socket": "[Socket]\nListenStream=127.0.0.1:80\nAccept=yes\n[Install]\nWantedBy=sockets.target\n",
    **{f"etc/systemd/system/{name}.service": text for name, text in UNITS.items()},
}
POINT = "/usr/local/sbin/lab-point"
SCRIPTS = {
    "etc/kernel/preinst.d/lab": f"{POINT} before-unpacking",
    "etc/kernel/postinst.d/00-lab": f"{POINT} before-initrd",
    "etc/kernel/postinst.d/zzz-lab": f"{POINT} kernel-configured",
    "etc/lockkeeper/health.d/lab": "/usr/local/sbin/lab-fault check",
    "etc/lockkeeper/hooks.d/pre-reboot/lab": f"{POINT} pre-reboot\nwhile [ -e /run/lab-hold ]; do sleep 1; done",
    "etc/lockkeeper/hooks.d/post-boot/lab": f"{POINT} post-boot",
    "etc/lockkeeper/hooks.d/in-service/lab": f"{POINT} in-service",
}
INITRAMFS_TEXT_FILES = {"etc/initramfs-tools/conf.d/lab": "MODULES=list\nCOMPRESS=zstd\nCOMPRESSLEVEL=1\nRESUME=none\n"}
INITRAMFS_SCRIPTS = {
    "etc/initramfs-tools/hooks/lab": '[ "$1" != prereqs ] || exit 0\n. /usr/share/initramfs-tools/hook-functions\n'
    "[ ! -x /usr/bin/btrfs ] || manual_add_modules btrfs crc32c_generic\n"
    "manual_add_modules virtio_pci virtio_blk\ncopy_file script /usr/local/sbin/lab-fault",
    # It runs after lockkeeper's script, and before udev loads any driver.
    "usr/share/initramfs-tools/scripts/init-top/lockkeeper-lab": '[ "$1" = prereqs ] || /usr/local/sbin/lab-fault initrd',
}
DRACUT_TEXT_FILES = {
    "etc/dracut.conf.d/lab.conf": DRACUT_SETTINGS,
    "usr/lib/dracut/modules.d/99lab/lab.sh": "/usr/local/sbin/lab-fault initrd\n",
}
DRACUT_SCRIPTS = {
    "usr/lib/dracut/modules.d/99lab/module-setup.sh": "install() {\n"
    'inst_script /usr/local/sbin/lab-fault\ninst_hook cmdline 99 "$moddir/lab.sh"\n}'
}


def download_kernels() -> Kernels:
    """Downloads the three newest cloud kernels of Debian 12, unless they are cached."""
    pattern = re.compile(r"linux-image-(\d+\.\d+\.0)-(\d+)-cloud-amd64")
    matches = map(pattern.fullmatch, run.kernel_names())
    names = [match[0] for match in sorted(filter(None, matches), key=lambda match: int(match[2]))]
    assert len(names) >= 3, f"Debian 12's archive needs three cloud kernels, and has {names}"
    return Kernels(*(Kernel(name.removeprefix("linux-image-"), run.kernel_package(name)) for name in names[-3:]))


def build_base(variant: Variant) -> Path:
    """Returns a cached tar file of Debian. Unlike `run.base`, it has no kernel, and only the variant's boot loader."""
    packages = f"{COMMON_PACKAGES} {variant.packages}".split()
    target = run.CACHE / f"{run.SUITE}-{hashlib.sha256(','.join(packages).encode()).hexdigest()[:12]}.tar"
    if not target.exists():
        run.bootstrap.build(target, run.SUITE, packages, archives.sources(run.SUITE)[:1])
    return target


def write_archives(directory: Path, files: Path, kernels: Kernels) -> None:
    """Writes /srv/archives/RELEASE for each kernel. Each has only that kernel; the later two also update lab-tool.

    The last kernel has no NVIDIA modules.
    """
    repo = Repo(directory, network=None)
    try:
        for kernel, tool_version in [(kernels.old, "1.0"), (kernels.new, "2.0"), (kernels.fixed, "2.0")]:
            repo.replace_all([kernel.deb])
            repo.custom(META_PACKAGE, field(kernel.deb, "Version"), f"Depends: {kernel.package}\n")
            repo.package("lab-tool", tool_version)
            if kernel != kernels.fixed:
                nvidia.add_packages(repo, kernel.release, kernel.deb, tool_version)
            repo.publish()
            shutil.copytree(directory / "tree", files / "srv/archives" / kernel.release)
    finally:
        repo.close()
    (files / "srv/archive").symlink_to(f"archives/{kernels.old.release}")
    write_file(files / "usr/share/keyrings/lab.gpg", (directory / "archive.gpg").read_bytes(), 0o644)


def write_file(path: Path, content: bytes, mode: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    path.chmod(mode)


def build_disk(disk: Path, scratch: Path, variant: Variant, kernels: Kernels, deb: Path) -> None:
    files = scratch / "files"
    has_dracut = "dracut" in variant.packages.split()
    for path, text in (TEXT_FILES | (DRACUT_TEXT_FILES if has_dracut else INITRAMFS_TEXT_FILES)).items():
        write_file(files / path, text.encode(), 0o644)
    for path, text in (SCRIPTS | (DRACUT_SCRIPTS if has_dracut else INITRAMFS_SCRIPTS)).items():
        write_file(files / path, f"#!/bin/sh\n{text}\n".encode(), 0o755)
    for program in (HERE / "bin").iterdir():
        write_file(files / "usr/local/sbin" / program.name, program.read_bytes(), 0o755)
    write_archives(scratch / "repo", files, kernels)
    disk.unlink(missing_ok=True)
    inputs = [build_base(variant), files, deb, kernels.new.deb, kernels.fixed.deb]
    command(HERE / "make-disk", variant.loader, variant.file_system, disk, *inputs, timeout=20 * run.MINUTES)
