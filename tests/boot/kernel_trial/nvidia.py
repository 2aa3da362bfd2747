"""Stand-ins for Ubuntu's prebuilt NVIDIA packages, with their dependencies, and a module that the kernel really loads."""

from __future__ import annotations

import tempfile
from pathlib import Path

from lab.host import command
from lab.repo import Repo

META_PACKAGE = "linux-modules-nvidia-550-cloud-amd64"
DRIVER = "nvidia-kernel-common-550"
SIGNATURE_END = b"~Module signature appended~\n"


def build_module(kernel_deb: Path) -> bytes:
    """Turns a small module of the kernel into an unsigned one from outside its tree. The names are equally long."""
    with tempfile.TemporaryDirectory() as scratch:
        extract = 'dpkg-deb --fsys-tarfile "$1" | tar -C "$2" -x --wildcards "*/tcp_lp.ko"'
        command("sh", "-ec", extract, "sh", kernel_deb, scratch, timeout=300)
        [module] = Path(scratch).rglob("tcp_lp.ko")
        return module.read_bytes().removesuffix(SIGNATURE_END).replace(b"tcp_lp", b"nvidia").replace(b"intree=Y", b"origin=N")


def add_packages(repo: Repo, release: str, kernel_deb: Path, version: str) -> None:
    """The modules need exactly one version of the driver, so a new driver removes those of the running kernel."""
    modules, needs_driver = f"linux-modules-nvidia-550-{release}", f"{DRIVER} (<= {version}), {DRIVER} (>= {version})"
    files = {f"/lib/modules/{release}/kernel/nvidia-550/nvidia.ko": build_module(kernel_deb)}
    depmod = f"depmod {release}"
    repo.files(modules, version, files, f"Depends: linux-image-{release}, {needs_driver}\n", postinst=depmod, postrm=depmod)
    repo.custom(META_PACKAGE, version, f"Depends: {modules}, {needs_driver}\n")
    repo.custom(DRIVER, version)
