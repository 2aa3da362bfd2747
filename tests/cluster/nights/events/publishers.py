"""What the archive and the registry publish, and how they fail."""

from __future__ import annotations

from ..publisher import DBUS, GZIP, JEMALLOC, NGINX, PCRE, REDIS, SED, SHOP, Fault
from ..server import Server
from ..site import Site
from .event import Blocks, Kind, Steps, Target, event

good = event(target=Target.PUBLISHER, kind=Kind.GOOD_VERSION, mid_cycle=0)
bad = event(target=Target.PUBLISHER, kind=Kind.BAD_VERSION)
trouble = event(target=Target.PUBLISHER)
outage = event(blocks=Blocks.ALL, target=Target.PUBLISHER)


def _publish_good(site: Site, name: str, is_fix: bool = True) -> None:
    """A bad version stays the newest until its own event ends."""
    if not site.publisher.newest(name).fault:
        site.publisher.release(name, is_fix=is_fix)


def _publish_bad(site: Site, name: str, fault: Fault) -> Steps:
    site.publisher.release(name, fault)
    yield
    site.publisher.release(name)


@good
def nginx_is_updated(site: Site, _: Server) -> None:
    _publish_good(site, NGINX, is_fix=False)


@good
def nginx_is_fixed(site: Site, _: Server) -> None:
    _publish_good(site, NGINX)


@good
def redis_is_fixed(site: Site, _: Server) -> None:
    _publish_good(site, REDIS)


@good
def tool_is_updated(site: Site, _: Server) -> None:
    _publish_good(site, GZIP, is_fix=False)


@good
def tool_is_fixed(site: Site, _: Server) -> None:
    _publish_good(site, SED)


@good
def library_of_redis_is_fixed(site: Site, _: Server) -> None:
    _publish_good(site, JEMALLOC)


@good
def library_of_everything_is_fixed(site: Site, _: Server) -> None:
    _publish_good(site, PCRE)


@good
def fix_needs_a_reboot(site: Site, _: Server) -> None:
    _publish_good(site, DBUS)


@good
def image_is_updated(site: Site, _: Server) -> None:
    _publish_good(site, SHOP)


@bad
def script_fails(site: Site, _: Server) -> Steps:
    yield from _publish_bad(site, GZIP, Fault.SCRIPT)


@bad
def nginx_does_not_start(site: Site, _: Server) -> Steps:
    yield from _publish_bad(site, NGINX, Fault.START)


@bad
def redis_does_not_start(site: Site, _: Server) -> Steps:
    yield from _publish_bad(site, REDIS, Fault.START)


@bad
def nginx_crashes_later(site: Site, _: Server) -> Steps:
    yield from _publish_bad(site, NGINX, Fault.LATER)


@bad
def library_breaks_redis(site: Site, _: Server) -> Steps:
    yield from _publish_bad(site, JEMALLOC, Fault.LIBRARY)


@bad
def redis_comes_with_a_bad_library(site: Site, _: Server) -> Steps:
    """The restart by its own script shows the fault, even if Redis is exempt."""
    _publish_good(site, REDIS)
    yield from _publish_bad(site, JEMALLOC, Fault.LIBRARY)


@bad
def image_does_not_start(site: Site, _: Server) -> Steps:
    yield from _publish_bad(site, SHOP, Fault.START)


@bad
def bad_version_is_withdrawn(site: Site, _: Server) -> Steps:
    release = site.publisher.release(SED, Fault.SCRIPT)
    yield
    site.publisher.withdraw(release)


@trouble
def redis_converts_its_data(site: Site, _: Server) -> None:
    site.publisher.redis_series += 1
    site.publisher.release(REDIS)


@outage
def archive_is_down(site: Site, _: Server) -> Steps:
    yield from site.publisher.archive_outage(site.lab.repo.take_away)


@outage
def archive_has_a_bad_signature(site: Site, _: Server) -> Steps:
    yield from site.publisher.archive_outage(site.lab.repo.break_signature)


@outage
def archive_lags(site: Site, _: Server) -> Steps:
    yield from site.publisher.archive_outage(lambda: None)


@outage
def downloads_break_off(site: Site, _: Server) -> Steps:
    site.lab.repo.hang_up_on(NGINX)
    yield
    site.lab.repo.hang_up_on(None)


@trouble
def registry_is_down(site: Site, _: Server) -> Steps:
    site.store.script("systemctl stop lab-registry")
    with site.holding(site.servers, SHOP):
        yield
    site.store.script("systemctl start lab-registry")
