"""What people do on their machines. They undo it themselves."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

from ..excuses import LOCK, Cause
from ..publisher import NGINX, PACKAGES, REDIS, SED, SHOP
from ..server import APT, COMPOSE, NGINX_PORT, Server
from ..site import Site
from .event import Blocks, Steps, event

FREEZE = "/etc/lockkeeper/conf.d/freeze.toml"
OTHER_SERVER = f"""
[Unit]
Before=nginx.service
[Service]
ExecStart=perl -MIO::Socket -e '$$s = IO::Socket::INET->new(LocalPort => {NGINX_PORT}, Listen => 9, ReuseAddr => 1); 1 while $$s->accept'
ExecStartPost=sleep 1
[Install]
WantedBy=multi-user.target
"""


@event(Cause.BY_HAND)
def apt_is_run_by_hand(site: Site, server: Server) -> None:
    good = [name for name in PACKAGES if name != REDIS and not site.publisher.newest(name, served=True).fault]
    server.type(f"{APT} update && {APT} install --only-upgrade {' '.join(good)}")


@event(Cause.BY_HAND, SHOP, mid_cycle=0)
def compose_is_run_by_hand(site: Site, server: Server) -> None:
    if not site.publisher.newest(SHOP).fault:
        server.type(f"{COMPOSE} pull && compose up --detach")


@event()
def package_is_held(site: Site, server: Server) -> Steps:
    server.type(f"apt-mark hold {SED}")
    with site.holding([server], SED):
        yield
        while not server.type(f"apt-mark unhold {SED}"):
            yield


@event(blocks=Blocks.SERVER, mid_cycle=0)
def debconf_is_left_open(_: Site, server: Server) -> Steps:
    server.type("systemd-run --unit=forgotten flock /var/cache/debconf/config.dat sleep infinity")
    yield
    server.type("systemctl stop forgotten")


@event(Cause.BROKEN, REDIS, Blocks.GROUP)
def redis_gets_a_typo(_: Site, server: Server) -> Steps:
    server.type("echo 'maxmemroy 1gb' >> /etc/redis/redis.conf")
    yield
    server.type("sed -i /maxmemroy/d /etc/redis/redis.conf; systemctl reset-failed redis-server; systemctl restart redis-server")


@event(Cause.BROKEN, NGINX, Blocks.GROUP)
def nginx_gets_a_typo(_: Site, server: Server) -> Steps:
    server.node.write("/etc/nginx/conf.d/typo.conf", "gzpi on;\n")
    yield
    server.type("rm -f /etc/nginx/conf.d/typo.conf; systemctl restart nginx")


@event(Cause.STOPPED, NGINX, mid_cycle=0)
def service_is_stopped(site: Site, server: Server) -> Steps:
    """A failing probe takes the machine out of service."""
    server.type("systemctl stop nginx")
    with site.holding(site.partners(server) if site.setup.probes else [], *site.publisher.names):
        yield
    server.type("systemctl start nginx")


@event(Cause.STOPPED, NGINX, mid_cycle=0)
def port_is_taken_over(site: Site, server: Server) -> Steps:
    server.node.write("/etc/systemd/system/other.service", OTHER_SERVER)
    server.type("systemctl stop nginx; systemctl enable --now other")
    with site.holding(site.partners(server) if site.setup.probes else [], *site.publisher.names):
        yield
    server.type("systemctl disable --now other; systemctl reset-failed nginx; systemctl start nginx")


@event()
def docker_is_pruned(_: Site, server: Server) -> None:
    server.type("docker system prune --all --force")


@event(Cause.POWER, blocks=Blocks.GROUP)
def is_rebooted_by_hand(_: Site, server: Server) -> None:
    server.node.stop()
    server.switch_on()


@event(blocks=Blocks.ALL)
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


@event(Cause.HALTED, LOCK, Blocks.ALL)
def halt(site: Site, server: Server) -> Steps:
    scope = "--fleet" if site.setup.store else ""
    if server.type(f"rebootctl halt --reason migration {scope}"):
        with site.forbidding("a halt"):
            yield
        while not server.type(f"rebootctl resume {scope}"):
            yield


@event(Cause.UNDONE, blocks=Blocks.GROUP, mid_cycle=0)
def update_is_rolled_back_by_hand(_: Site, server: Server) -> Steps:
    if not (answer := server.type("rebootctl rollback --yes --now --json")):
        return
    yield
    server.type("rebootctl cancel")
    for version in json.loads(answer.stdout)["versions"]:
        server.type(f"rebootctl allow {version['name']}")
