"""With Debian 12's Compose 1, an update starts no service of an unused profile, and a user's project can be approved."""

from __future__ import annotations

from lab.container_host import Host
from lab.fleet import Lab
from lab.stand_ins import inspect


def scenario(lab: Lab) -> None:
    host = Host(lab, "bookworm")
    host.node.script("useradd --create-home guest")
    host.run(unused_profile_stays_off, project_is_approved)


def start(host: Host, folder: str, port: str) -> str:
    """Starts a project that has an unused profile, offers a new image, and returns the project's name."""
    name = folder.rpartition("/")[2]
    image = f"image: {host.registry.address}/{name}:1"
    host.publish(f"{name}:1", 1)
    services = f"  web: {{{image}, ports: ['127.0.0.1:{port}']}}\n  debug: {{{image}, profiles: [debug]}}\n"
    host.node.write(f"{folder}/docker-compose.yml", f"services:\n{services}")
    host.node.script(f"cd {folder}; docker-compose up --detach >&2")
    host.publish(f"{name}:1", 2)
    return name


def update(host: Host, name: str) -> None:
    host.apply()
    assert list(inspect(host.node, name)) == [f"{name}_web_1"], list(inspect(host.node, name))
    assert host.versions()[f"{name}_web_1"] == 2


def unused_profile_stays_off(host: Host) -> None:
    update(host, start(host, "/srv/shop", "8300:80"))


def project_is_approved(host: Host) -> None:
    for folder, port in (("/home/guest/blog", "8301:80"), ("/home/guest/wiki", "8302:80/tcp")):
        name = start(host, folder, port)
        host.node.script(f"chown -R guest: {folder}")
        host.node.rebootctl("allow", folder)
        update(host, name)
