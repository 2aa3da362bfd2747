"""What happens to the hub, or to etcd."""

from __future__ import annotations

import contextlib
import json

from lab.wait import Timeout, until

from ..excuses import LOCK, Cause
from ..server import Server
from ..site import Site
from .event import Blocks, Steps, Target, event

PROXY = """
events {{}}
http {{ server {{ listen {listen}; return 502; }} }}
"""
NIGHTS_TO_FORGET = 2
HUB_TLS = "ssl; ssl_certificate /etc/lockkeeper-hub/tls.crt; ssl_certificate_key /etc/lockkeeper-hub/tls.key"

outage = event(Cause.UNREACHABLE, LOCK, Blocks.ALL, target=Target.STORE)


@outage
def store_is_down(site: Site, _: Server) -> Steps:
    if not site.is_store_down:
        with site.store_stopped():
            yield


@outage
def store_is_cut_off(site: Site, server: Server) -> Steps:
    """The server may hold a slot, or a first trial."""
    rule = f"to {server.node.address} sport {site.store_port} blackhole"
    site.store.script(f"ip rule add {rule}")
    yield
    site.store.script(f"ip rule delete {rule}")


@outage
def proxy_fails(site: Site, _: Server) -> Steps:
    if not site.is_store_down:
        with site.store_stopped():
            site.store.write("/root/proxy.conf", PROXY.format(listen=f"{site.store_port} {HUB_TLS * (site.setup.store == 'hub')}"))
            site.store.script("systemd-run --unit=proxy --service-type=forking nginx -c /root/proxy.conf")
            yield
            site.store.script("systemctl stop proxy")


@event(Cause.GONE, LOCK, Blocks.ALL, target=Target.STORE)
def store_is_restored(site: Site, server: Server) -> Steps:
    """From the backup that was made when the fleet was new. It lasts some nights for each machine that it brings back."""
    if site.is_store_down:
        return
    site.restore_store()
    if not site.replaced:
        return

    def states_of_replaced() -> list[str] | None:
        """Returns `None` while the store cannot be read."""
        listing = server.ask("rebootctl", "nodes", "--json")
        return [own["service"] for name, own in json.loads(listing).items() if name in site.replaced] if listing else None

    yield
    while (states := states_of_replaced()) is None:
        yield
    with contextlib.suppress(Timeout):
        until("the replaced machines count as silent", lambda: set(states_of_replaced() or []) <= {"not-heard"}, 600, 10)
    for _ in range(NIGHTS_TO_FORGET * len(states)):
        while (states := states_of_replaced()) is None:
            yield
        if states:
            yield
