"""What happens only on a crowded server."""

from __future__ import annotations

from lab.crowded import USER

from ..excuses import Cause
from ..publisher import DAEMONS, LIBUV, NFTABLES
from ..server import APP_PORT, Server
from ..site import Site
from .event import Blocks, Kind, Steps, Target, event

APP = "/srv/unsaved.js"

good = event(target=Target.PUBLISHER, kind=Kind.GOOD_VERSION, mid_cycle=0, needs_crowd=True)


@good
def firewall_is_fixed(site: Site, _: Server) -> None:
    site.publisher.release(NFTABLES)


@good
def library_of_node_is_fixed(site: Site, _: Server) -> None:
    site.publisher.release(LIBUV)


@good
def daemons_are_fixed(site: Site, _: Server) -> None:
    for name in DAEMONS:
        site.publisher.release(name)


@event(Cause.UNSAVED, APP, Blocks.ALL, mid_cycle=0, needs_crowd=True)
def app_is_not_saved(_: Site, server: Server) -> Steps:
    """A restart of pm2 or a reboot loses it. The versions of that update wait until it is back."""
    server.node.write(APP, f"require('http').createServer().listen({APP_PORT});\n")
    if not server.type(f"runuser -l {USER} -c 'pm2 start {APP}'"):
        return
    server.apps[APP] = APP_PORT
    yield
    # From now on it comes back by itself.
    server.type(f"runuser -l {USER} -c 'pm2 start {APP}; pm2 save'")
