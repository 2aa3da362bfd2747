"""The packages' life on a machine of Debian 12 and on one of 13: who may call what is settled right after
installation, an upgrade leaves an update in flight alone, removal keeps configuration and state, a purge
leaves nothing. The hub's package, too, alone and beside the other.
"""

import shutil
from pathlib import Path

from lab.cli import hub_of
from lab.fleet import Lab, each
from lab.node import Node

SCRIPTS = Path(__file__).resolve().parents[2] / "packaging"


def scenario(lab: Lab) -> None:
    assert lab.deb
    debs = [lab.deb, hub_of(lab.deb)]
    nodes = lab.boot(["debian-12"], members=0, with_workloads=False, fresh=True)
    nodes += lab.boot(["debian-13"], members=0, with_workloads=False, fresh=True, suite="trixie")

    def live(node: Node) -> None:
        for file in [*debs, *SCRIPTS.iterdir()]:
            shutil.copy(file, node.path("/opt"))
        node.script(f"/opt/lifecycle {' '.join(f'/opt/{deb.name}' for deb in debs)}", timeout=240)

    each(nodes, live)
