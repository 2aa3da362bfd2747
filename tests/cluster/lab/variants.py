"""Archives and nodes with the CPU variant amd64v3, as in Ubuntu 26.04's cloud images. The nodes need apt 3.1 or later."""

from __future__ import annotations

import shutil
from pathlib import Path

from .host import command
from .node import Node
from .ubuntu import Archive

VARIANT = "amd64v3"
BUILDS = ("amd64", VARIANT)


def enable(node: Node) -> None:
    """Makes the node's apt take the variant. Debian's dpkg does not ship the table."""
    node.write("/usr/share/dpkg/varianttable", f"{VARIANT} amd64 avx,avx2\n")
    node.write("/etc/apt/apt.conf.d/90variants", f'APT::Architecture-Variants "{VARIANT}";\n')


def installed_build(node: Node, name: str) -> str:
    """Which of `BUILDS` a package's files are from."""
    return node.read(f"/usr/share/{name}/build") or ""


class VariantArchive(Archive):
    """Publishes each package that it is given in both builds."""

    def architectures(self) -> tuple[str, ...]:
        return BUILDS

    def index(self, packages: str, architecture: str) -> str:
        stanzas = []
        for line in packages.splitlines():
            if line.startswith("Filename: "):
                stanzas.append(self.stanza(self._rebuild(self.pool / Path(line.split()[1]).name, architecture)))
        return "".join(stanzas)

    def _rebuild(self, deb: Path, build: str) -> Path:
        result = deb.with_name(deb.name.replace("_all.deb", f"_{build}.deb"))
        if not result.exists():
            tree = self._dir / "variant"
            command("dpkg-deb", "--raw-extract", deb, tree)
            fields = "Architecture: amd64\n" + (f"Architecture-Variant: {build}\n" if build == VARIANT else "")
            control = tree / "DEBIAN/control"
            control.write_text(control.read_text().replace("Architecture: all\n", fields))
            (tree / "usr/share" / deb.name.split("_")[0] / "build").write_text(build)
            # A fixed time makes the files of two archives identical, as Ubuntu's are.
            command("env", "SOURCE_DATE_EPOCH=1000000000", "dpkg-deb", "--root-owner-group", "--build", tree, result)
            shutil.rmtree(tree)
        return result
