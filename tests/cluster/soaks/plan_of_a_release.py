"""A plan with real packages that commit bd3603d has staged is installed by this version, and rolled back without a
difference. That release has saved nginx with dpkg-repack, and the other packages from the archive.

`scripts/released-package` builds the old package.
"""

import json

from lab import machine_state, monitoring
from lab.fleet import CONFIG, Lab
from lab.real_packages import COMMON_UPDATES
from lab.server import Server
from soaks.fleet_with_a_release import BUILT, install

NGINX_CONF = "/etc/nginx/nginx.conf"


def scenario(lab: Lab) -> None:
    [released] = BUILT.glob("bd3603d/lockkeeper_*.deb")
    server = Server(lab, "web-server", fresh=True)
    node, packages = server.node, server.packages
    for package in ("dpkg-repack", "libdpkg-perl"):
        monitoring.unpack(node, package)
    # That release prompts if a configuration exists already.
    node.script(f"mv {CONFIG} /root/lockkeeper.toml")
    install(node, released)
    node.script(f"mv /root/lockkeeper.toml {CONFIG}; systemctl restart lockkeeperd")
    # dpkg-repack passes an edited conffile off as the package's own.
    edited = node.read(NGINX_CONF) + "# edited\n"
    node.write(NGINX_CONF, edited)

    updates = packages.updates_of(COMMON_UPDATES)
    server.offer(updates, keep=updates.keys() - set(packages.with_siblings(["nginx"])))
    server.stage()
    staged = node.state()["staged"]
    assert saved_by(server) == {"archive", "repacked"}

    install(node, lab.deb)
    server.stage()
    assert (node.state()["staged"], saved_by(server)) == (staged, {"archive", "repacked"}), "the plan was staged again"
    differences = server.roll_back()
    assert not differences, machine_state.report(differences)

    server.offer(updates | packages.raised([updates[name] for name in packages.with_siblings(["nginx"])], 3))
    server.allow()
    server.update()
    assert node.read(NGINX_CONF) == edited, "the good update has lost the edit"


def saved_by(server: Server) -> set[str]:
    """The ways in which the staged plan's previous versions were saved."""
    details = json.loads(server.node.rebootctl("plan", "--json").stdout)["details"]
    return {package["way_back"]["by"] for package in details["packages"]} - {"remove"}
