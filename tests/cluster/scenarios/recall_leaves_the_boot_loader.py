"""A channel's release with a new shim and GRUB is recalled with `--back-to`, after the machine has booted them. It keeps those two,
and takes the rest back. It says so, starts no further cycle for them, and follows the next release.
"""

from __future__ import annotations

from lab.fleet import Lab, on
from lab.node import Node
from lab.wait import always

from .channel_is_followed import CONFIG, ROOT, SERVE, SITE, admin, release, runs, verdict
from .patching_goes_on import reboot
from .some_things_only_go_forward import APP, BOOT_LOADER, PACKAGES, STAND_INS, assert_named_as_staying, build_app, build_stand_ins


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    [node] = lab.boot(["web-1"], members=1, with_workloads=False)
    [origin] = lab.boot(["origin"], members=0, with_workloads=False)
    offer(lab, "1.0")
    lab.install([node, origin], ["lockkeeper", *PACKAGES])
    origin.write("/etc/nginx/conf.d/site.conf", SITE)
    origin.script(SERVE)
    admin(origin, "init")
    admin(origin, "publish", "/srv/www/channel")
    node.write(ROOT, origin.read("/root/fleet/public/metadata/1.root.json"))
    node.write("/etc/lockkeeper/conf.d/channel.toml", CONFIG.format(channel="alpha", origin=origin.address, mirror=origin.address))
    lab.configure(node)

    install_release(lab, origin, node, "1.0")
    install_release(lab, origin, node, "2.0")
    reboot(node)
    lab.wait_updated([node], "2.0", PACKAGES)

    admin(origin, "recall", "2.0.0", "--reason", "wrong invoices", "--back-to", "1.0.0")
    publish_channel(origin, node)
    lab.wait_updated([node], "1.0", [APP])
    expected = dict.fromkeys(PACKAGES, "1.0") | dict.fromkeys(BOOT_LOADER, "2.0")
    assert node.versions(PACKAGES) == expected, node.versions(PACKAGES)
    assert not node.script("dpkg --audit; apt-get -qq check")

    last, checks = node.state()["last"], lab.checks(node)
    always(
        "later checks start no cycle",
        lambda: on(node, "2.0", BOOT_LOADER) and node.state()["last"] == last,
        lambda: lab.checks(node) >= checks + 2,
    )
    note = verdict(node, "release") or ""
    assert note.startswith("release 1.0.0 of alpha runs here"), note
    assert_named_as_staying(note, "shim", "grub")

    install_release(lab, origin, node, "3.0")


def offer(lab: Lab, version: str) -> None:
    build_stand_ins(lab.repo, version, STAND_INS)
    build_app(lab.repo, version)
    lab.publish()


def publish_channel(origin: Node, node: Node) -> None:
    admin(origin, "publish", "/srv/www/channel")
    node.look()


def install_release(lab: Lab, origin: Node, node: Node, version: str) -> None:
    """Publishes all packages in this version as a release, and waits until the node runs it."""
    name = f"{version}.0"
    offer(lab, version)
    release(lab, origin, origin, name, version, publish=False, packages=PACKAGES)
    publish_channel(origin, node)
    lab.wait_updated([node], version, PACKAGES)
    runs([node], name)
