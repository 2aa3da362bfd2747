"""Projects with the shapes of GitLab, Immich, Nextcloud, Traefik and a VPN sidecar, on Debian 13, from a registry with a
password. After lockkeeper's update each equals its twin on another machine, which was updated by hand. Each survives
a bad image, a power cut while Compose replaces its containers, and a reboot afterwards.
"""

import contextlib
import json
import re
from pathlib import Path

from lab.cases import SETTINGS, quick
from lab.compose_shapes import SHAPES, STABLE_IMAGES, Shape, assert_equal
from lab.fleet import CONFIG, Lab, each
from lab.node import Node
from lab.stand_ins import Registry, inspect, versions
from lab.wait import until

EXIT_ROLLED_BACK = 7
IMAGES = [image for shape in SHAPES for image in shape.images]
PAGES = {"nextcloud": 8101, "gitlab": 8102, "immich": 8103, "traefik": 8104, "vpn": 8105}


def scenario(lab: Lab) -> None:
    node, twin = lab.boot(["server", "by-hand"], members=0, with_workloads=False, engines=True, suite="trixie")
    twin.script("systemctl disable --now lockkeeperd.service >&2")
    node.script("systemctl mask --now podman.socket >&2")
    registry = Registry(lab.dir, twin)
    each([node, twin], registry.log_in)
    registry.publish_all(STABLE_IMAGES, 1)
    registry.publish_all(IMAGES, 1)
    each([node, twin], lambda own: [shape.start(own, registry.address) for shape in SHAPES])
    config = SETTINGS.format(lock='strategy = "reboot"', verify=f'{quick(30)}fail_fast = "3s"')
    node.write(CONFIG, f'{config}\n[containers]\nupdate = ["{registry.address}/*"]\n')
    node.script("systemctl restart lockkeeperd.service")

    before = each([node, twin], inspect)
    registry.publish_all(IMAGES, 2, STOP_DELAY=1)
    each([node, twin], lambda own: apply(own, 0) if own is node else [shape.update_by_hand(own) for shape in SHAPES])
    assert_equal(node, twin)
    touched = [restarted(old, inspect(own)) for old, own in zip(before, [node, twin], strict=True)]
    assert touched[0] == touched[1] and "nextcloud-web-1" in touched[0] and "nextcloud-db-1" not in touched[0], touched
    assert node.read("/srv/immich/schema/schema") == "2\n", "the migration has not run"
    assert anonymous_volumes(before[0]) == anonymous_volumes(inspect(node)) != []
    lab.say("updated: equal to the projects that were updated by hand")

    registry.publish_all(IMAGES, 3)
    node.look()
    node.rebootctl("apply")
    for shape in SHAPES:
        until(f"Compose replaces a container of {shape.name}", lambda own=shape: is_half_replaced(node, own), 120, 0.05)
        node.power_cut()
        assert is_half_replaced(node, shape), "the power was away too late"
        if shape is SHAPES[0]:
            interrupt_removal(node)
        node.start()
    for shape in SHAPES:
        shape.update_by_hand(twin)
    node.wait_up()
    node.rebootctl("wait")
    assert_equal(node, twin)
    lab.say("finished after a power cut in each project")

    good = versions(node)
    for shape in SHAPES:
        bad = registry.publish(shape.images[0], 4, EXIT=1)
        said = apply(node, EXIT_ROLLED_BACK)
        assert "version 4 does not start" in said, said
        assert bad[:12] in node.rebootctl("quarantine").stdout
        assert versions(node) == good, versions(node)
        node.rebootctl("resume")
    assert_equal(node, twin)
    lab.say("rolled back a bad image in each project")

    boot = node.boot_id
    node.rebootctl("reboot", "--now")
    until("it has rebooted", lambda: node.boot_id not in (None, boot), 60)
    node.wait_up()
    node.rebootctl("wait")
    assert_equal(node, twin)
    silent = [name for name, port in PAGES.items() if not lab.net.answers(node.address, port)]
    assert not silent, silent


def apply(node: Node, exit_code: int) -> str:
    done = node.run("rebootctl", "apply", "--wait", check=False, timeout=400)
    assert done.returncode == exit_code, (done.stdout, done.stderr, node.explain())
    return done.stdout


def restarted(before: dict[str, dict], after: dict[str, dict]) -> set[str]:
    return {name for name, own in after.items() if own["State"]["StartedAt"] != before[name]["State"]["StartedAt"]}


def anonymous_volumes(containers: dict[str, dict]) -> list[str]:
    return [mount["Name"] for mount in containers["nextcloud-app-1"]["Mounts"] if mount["Destination"] == "/tmp/sessions"]


def stored_containers(node: Node) -> dict[Path, dict]:
    """Reads Docker's files, without those that it is writing or removing."""
    stored = {}
    for path in node.path("/var/lib/docker/containers").glob("*/config.v2.json"):
        with contextlib.suppress(OSError, ValueError):
            stored[path] = json.loads(path.read_text(encoding="utf-8"))
    return stored


def interrupt_removal(node: Node) -> None:
    """Leaves the containers that are being replaced as Docker stores them when it begins to remove them."""
    stored = stored_containers(node)
    names = {container["Name"] for container in stored.values()}
    for path, container in stored.items():
        if f"/{container['ID'][:12]}_{container['Name'][1:]}" in names:
            container["State"] |= {"Running": False, "Dead": True}
            path.write_text(json.dumps(container), encoding="utf-8")


def is_half_replaced(node: Node, shape: Shape) -> bool:
    """Has Docker stored a container with a temporary name whose predecessor takes a second to stop?"""
    return any(re.match(f"/[0-9a-f]{{12}}_{shape.name}(?!-migrate)", own["Name"]) for own in stored_containers(node).values())
