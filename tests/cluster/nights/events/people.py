"""What people do on their machines. They undo it themselves."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

from ..publisher import NGINX, PACKAGES, REDIS, SED, SHOP
from ..server import APT, PROJECT, Server
from ..site import Site
from .event import Blocks, Steps, Target, event

FREEZE = "/etc/lockkeeper/conf.d/freeze.toml"


@event(Target.SYSTEM)
def apt_is_run_by_hand(site: Site, server: Server) -> None:
    good = [name for name in PACKAGES if name != REDIS and not site.publisher.newest(name, served=True).fault]
    server.type(f"{APT} update && {APT} install --only-upgrade {' '.join(good)}")


@event(Target.SYSTEM, mid_cycle=0)
def compose_is_run_by_hand(site: Site, server: Server) -> None:
    if not site.publisher.newest(SHOP).fault:
        server.type(f"cd {PROJECT}; docker compose pull && docker compose up --detach")


@event(Target.FLEET)
def package_is_held(site: Site, server: Server) -> Steps:
    server.type(f"apt-mark hold {SED}")
    with site.holding([server], SED):
        yield
        while not server.type(f"apt-mark unhold {SED}"):
            yield


@event(Target.FLEET, Blocks.SERVER, mid_cycle=0)
def debconf_is_left_open(_: Site, server: Server) -> Steps:
    server.type("systemd-run --unit=forgotten flock /var/cache/debconf/config.dat sleep infinity")
    yield
    server.type("systemctl stop forgotten")


@event(Target.SERVER, Blocks.GROUP)
def redis_gets_a_typo(_: Site, server: Server) -> Steps:
    server.type("echo 'maxmemroy 1gb' >> /etc/redis/redis.conf")
    yield
    server.type("sed -i /maxmemroy/d /etc/redis/redis.conf; systemctl reset-failed redis-server; systemctl restart redis-server")


@event(Target.SERVER, Blocks.GROUP)
def nginx_gets_a_typo(_: Site, server: Server) -> Steps:
    server.node.write("/etc/nginx/conf.d/typo.conf", "gzpi on;\n")
    yield
    server.type("rm -f /etc/nginx/conf.d/typo.conf; systemctl restart nginx")


@event(Target.SERVER, mid_cycle=0)
def service_is_stopped(site: Site, server: Server) -> Steps:
    server.type("systemctl stop nginx")
    with site.stopping(server, NGINX):
        yield
    server.type("systemctl start nginx")


@event(Target.FLEET)
def docker_is_pruned(_: Site, server: Server) -> None:
    server.type("docker system prune --all --force")


@event(Target.SYSTEM, Blocks.GROUP)
def is_rebooted_by_hand(_: Site, server: Server) -> None:
    server.node.stop()
    server.switch_on()


@event(Target.FLEET, Blocks.ALL)
def freeze(site: Site, server: Server) -> Steps:
    first, last = (datetime.now(UTC).date() + timedelta(days=days) for days in (0, 2))
    if not site.setup.store:
        server.configure(FREEZE, f'[[freeze]]\nfrom = "{first}"\nto = "{last}"\n')
    elif not server.type(f"rebootctl config set freeze {first}..{last} --fleet"):
        return
    site.await_shared_settings(str(last), present=True)
    with site.forbidding("a freeze"):
        yield
    if not site.setup.store:
        server.configure(FREEZE, "")
    while site.setup.store and not server.type("rebootctl config unset freeze --fleet"):
        yield
    site.await_shared_settings(str(last), present=False)


@event(Target.FLEET, Blocks.ALL)
def halt(site: Site, server: Server) -> Steps:
    scope = "--fleet" if site.setup.store else ""
    if server.type(f"rebootctl halt --reason migration {scope}"):
        with site.forbidding("a halt"):
            yield
        while not server.type(f"rebootctl resume {scope}"):
            yield


@event(Target.SYSTEM, Blocks.GROUP, mid_cycle=0)
def update_is_rolled_back_by_hand(_: Site, server: Server) -> Steps:
    if not (answer := server.type("rebootctl rollback --yes --now --json")):
        return
    yield
    server.type("rebootctl cancel")
    for version in json.loads(answer.stdout)["versions"]:
        server.type(f"rebootctl allow {version['name']}")
