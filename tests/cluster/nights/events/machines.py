"""What happens to machines without anybody's doing."""

from __future__ import annotations

from ..publisher import NGINX, REDIS, SHOP
from ..server import FULL_DISK, Server
from ..site import Site
from .event import Blocks, Steps, Target, event


@event(Target.SYSTEM, Blocks.GROUP, mid_cycle=0.8)
def power_is_cut(_: Site, server: Server) -> None:
    server.node.power_cut()
    server.switch_on()


@event(Target.SYSTEM, Blocks.ALL)
def is_switched_off(_: Site, server: Server) -> Steps:
    """It may have the first trial of a version, for which all groups wait."""
    server.node.power_cut()
    yield
    server.switch_on()


@event(Target.SERVER, Blocks.GROUP)
def disk_is_full(_: Site, server: Server) -> Steps:
    server.type(f"fallocate --length $(df --output=avail -B1 {FULL_DISK} | tail -1) {FULL_DISK}/ballast")
    yield
    server.type(f"rm -f {FULL_DISK}/ballast")


@event(Target.SERVER, Blocks.GROUP)
def nginx_crashes(site: Site, server: Server) -> Steps:
    server.type("systemctl kill --signal=SEGV nginx")
    with site.publisher.suspecting(NGINX):
        yield
    server.type("systemctl start nginx")


@event(Target.SERVER)
def redis_crashes_once(_: Site, server: Server) -> None:
    server.type("systemctl kill --signal=KILL redis-server")


@event(Target.SERVER, Blocks.GROUP)
def container_crashes_once(site: Site, server: Server) -> Steps:
    server.type("kill -KILL $(docker inspect --format '{{.State.Pid}}' shop-web-1 | grep -vx 0)")
    with site.publisher.suspecting(SHOP):
        yield


@event(Target.FLEET)
def job_fails(_: Site, server: Server) -> Steps:
    server.node.write("/var/lib/report/script", "exit 1\n")
    yield
    server.node.write("/var/lib/report/script", "")


@event(Target.FLEET)
def job_takes_long(_: Site, server: Server) -> None:
    server.node.write("/var/lib/report/script", ": > /var/lib/report/script; sleep 20\n")


@event(Target.FLEET, mid_cycle=0.9)
def agent_is_killed(_: Site, server: Server) -> None:
    server.type("systemctl kill --signal=KILL lockkeeperd")


@event(Target.SERVER, Blocks.GROUP, mid_cycle=0.9)
def executor_is_killed(_: Site, server: Server) -> None:
    server.type("systemctl kill --signal=KILL lockkeeper-executor")


@event(Target.SYSTEM, Blocks.ALL, mid_cycle=0)
def is_reinstalled(site: Site, server: Server) -> Steps:
    """The administrator clears up after it some days later."""
    if site.is_store_down or site.publisher.outages:
        return
    old = site.reinstall(server)
    with site.holding([server], REDIS):
        yield
    while site.setup.store and not server.type(f"rebootctl forget {old} 2>&1 | grep -E 'no longer in|no machine is called'"):
        yield
