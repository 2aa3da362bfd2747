"""Projects with the shapes of 15 well-known ones, on Debian 13. After lockkeeper's update each equals its twin on another
machine, which was updated by hand. So it does after `docker system prune -af`, which removes the one-shot services.
"""

from __future__ import annotations

from lab.cases import SETTINGS, quick
from lab.compose_shapes import assert_equal
from lab.fleet import CONFIG, Lab, each
from lab.node import Node
from lab.stand_ins import Registry
from lab.wait import PATIENCE
from lab.well_known_projects import PROJECTS

IMAGES = [image for project in PROJECTS for image in project.images]
MIGRATING = ("erpnext", "plausible", "zabbix", "zammad")


def scenario(lab: Lab) -> None:
    compare(lab, *lab.boot(["server", "by-hand"], members=0, with_workloads=False, engines=True, suite="trixie"))


def compare(lab: Lab, node: Node, twin: Node, **daemon: object) -> None:
    """`daemon`: further settings of Docker."""
    twin.script("systemctl disable --now lockkeeperd.service >&2")
    node.script("systemctl mask --now podman.socket >&2")
    registry = Registry(lab.dir, twin)
    each([node, twin], lambda own: registry.log_in(own, **daemon))
    registry.publish_all(IMAGES, 1)
    each([node, twin], lambda own: [project.start(own, registry.address) for project in PROJECTS])
    config = SETTINGS.format(lock='strategy = "reboot"', verify=f'{quick(60)}fail_fast = "10s"')
    node.write(CONFIG, f'{config}\n[containers]\nupdate = ["*"]\n')
    node.script("systemctl restart lockkeeperd.service")
    for version in (2, 3):
        registry.publish_all(IMAGES, version)
        for project in PROJECTS:
            project.update_by_hand(twin)
        done = node.run("rebootctl", "apply", "--wait", check=False, timeout=1200 * PATIENCE)
        assert done.returncode == 0, (done.stdout, done.stderr, node.explain())
        assert_equal(node, twin)
        schemas = {name: node.read(f"/srv/{name}/schema/schema") for name in MIGRATING}
        assert set(schemas.values()) == {f"{version}\n"}, schemas
        lab.say(f"version {version}: all {len(PROJECTS)} projects equal those that were updated by hand")
        each([node, twin], lambda own: own.script("docker system prune -af >&2"))
