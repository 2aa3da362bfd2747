"""The 15 well-known projects on Debian testing's Docker, with containerd's image store, which is the default of Docker 29.
If micromamba is installed, the nodes get conda-forge's newest Compose.
"""

from __future__ import annotations

from lab import etcd
from lab.fleet import Lab, each
from lab.newest_compose import PLUGIN, newest_compose
from lab.node import Node
from scenarios.well_known_projects import compare


def scenario(lab: Lab) -> None:
    nodes, compose = [lab.node(name, "testing") for name in ("server", "by-hand")], newest_compose()
    for node in nodes:
        etcd.no_member(node)
        # A node's disk is an overlay, which cannot hold another.
        for path in ("/var/lib/containerd", "/var/lib/docker"):
            node.part(path, 2000)
        if compose:
            node.write(PLUGIN, compose, 0o755)
        node.start()
    each(nodes, Node.wait_up)
    compare(lab, *nodes, features={"containerd-snapshotter": True})
    driver = nodes[0].script("docker info --format '{{.ServerVersion}} {{.DriverStatus}}'")
    assert "io.containerd.snapshotter" in driver, driver
    lab.say(f"Docker {driver.strip()}, with Compose from {'conda-forge' if compose else 'Debian'}")
