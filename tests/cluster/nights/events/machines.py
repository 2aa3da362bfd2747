"""What happens to machines without anybody's doing."""

from __future__ import annotations

from ..disk import Disk
from ..excuses import INSTALLER, Cause
from ..publisher import GZIP, KILL_MARK, KILLED_ONCE, NGINX, REDIS, SHOP
from ..server import CONTAINER, Server
from ..site import Site
from .event import Blocks, Steps, event

# The nodes share the host's memory, and have no limit of their own. So the shortage is only shown to them.
LITTLE_MEMORY = (
    "sed -E 's/^(MemAvailable:|SwapFree:).*/\\1 20000 kB/' /proc/meminfo > /run/meminfo; mount --bind /run/meminfo /proc/meminfo"
)


@event(Cause.POWER, blocks=Blocks.GROUP, mid_cycle=0.8)
def power_is_cut(_: Site, server: Server) -> None:
    server.node.power_cut()
    server.switch_on()


@event(Cause.POWER, blocks=Blocks.ALL)
def is_switched_off(_: Site, server: Server) -> Steps:
    """It may have the first trial of a version, for which all groups wait."""
    server.node.power_cut()
    yield
    server.switch_on()


def _fill(server: Server, unit: str, left: int) -> Steps:
    if not server.disk.left:
        with server.disk.filled(unit, left):
            yield


@event(Cause.NO_ROOM, INSTALLER, Blocks.GROUP)
def disk_is_full(_: Site, server: Server) -> Steps:
    yield from _fill(server, "bytes", 0)


@event(Cause.NO_ROOM, INSTALLER, Blocks.GROUP)
def inodes_run_out(_: Site, server: Server) -> Steps:
    yield from _fill(server, "inodes", 0)


@event(Cause.NO_ROOM, INSTALLER, Blocks.SERVER, mid_cycle=0)
def disk_has_only_its_reserve(_: Site, server: Server) -> Steps:
    yield from _fill(server, "bytes", Disk.RESERVE["bytes"])


@event(blocks=Blocks.SERVER)
def memory_is_short(_: Site, server: Server) -> Steps:
    server.type(LITTLE_MEMORY)
    yield
    server.type("umount /proc/meminfo")


@event(Cause.KILLED, INSTALLER, mid_cycle=0)
def script_is_killed(site: Site, server: Server) -> Steps:
    """As by the kernel, when memory runs out. The version is good, and its second attempt shows that."""
    if site.publisher.newest(GZIP).fault:
        return
    site.publisher.release(GZIP, postinst=KILLED_ONCE)
    server.node.write(KILL_MARK, "")
    with site.holding(site.servers, GZIP):
        yield
    server.node.path(KILL_MARK).unlink(missing_ok=True)


@event(Cause.KILLED, INSTALLER, Blocks.GROUP, mid_cycle=0.9)
def dpkg_is_killed(_: Site, server: Server) -> None:
    server.type("for _ in $(seq 30); do pkill -KILL -x dpkg && break; sleep 0.1; done")


@event(Cause.BROKEN, NGINX, Blocks.GROUP)
def nginx_crashes(site: Site, server: Server) -> Steps:
    server.type("systemctl kill --signal=SEGV nginx")
    with site.publisher.suspecting(NGINX):
        yield
    server.type("systemctl start nginx")


@event(Cause.KILLED, REDIS)
def redis_crashes_once(_: Site, server: Server) -> None:
    server.type("systemctl kill --signal=KILL redis-server")


@event(Cause.KILLED, SHOP, Blocks.GROUP)
def container_crashes_once(site: Site, server: Server) -> Steps:
    server.type("kill -KILL $(docker inspect --format '{{.State.Pid}}' " + CONTAINER + " | grep -vx 0)")
    with site.publisher.suspecting(SHOP):
        yield


@event()
def job_fails(_: Site, server: Server) -> Steps:
    server.node.write("/var/lib/report/script", "exit 1\n")
    yield
    server.node.write("/var/lib/report/script", "")


@event()
def job_takes_long(_: Site, server: Server) -> None:
    server.node.write("/var/lib/report/script", ": > /var/lib/report/script; sleep 20\n")


@event(mid_cycle=0.9)
def agent_is_killed(_: Site, server: Server) -> None:
    server.type("systemctl kill --signal=KILL lockkeeperd")


@event(Cause.INTERRUPTED, INSTALLER, Blocks.GROUP, mid_cycle=0.9)
def executor_is_killed(_: Site, server: Server) -> None:
    server.type("systemctl kill --signal=KILL lockkeeper-executor")


@event(Cause.BY_HAND, blocks=Blocks.ALL, mid_cycle=0)
def is_reinstalled(site: Site, server: Server) -> Steps:
    """The administrator clears up after it some days later."""
    if site.is_store_down or site.publisher.outages:
        return
    old = site.reinstall(server)
    with site.holding([server], REDIS):
        yield
    while site.setup.store and not server.type(f"rebootctl forget {old} 2>&1 | grep -E 'no longer in|no machine is called'"):
        yield
