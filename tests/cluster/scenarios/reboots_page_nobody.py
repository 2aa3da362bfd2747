"""With the hook `alertmanager`, a rolling reboot of three machines pages nobody; without it, each machine does.
A machine that stays off pages when its silence reaches the limit, and a failed update pages at once. The hook's
silences do not let the next machine go. Prometheus, Alertmanager and node_exporter are Debian's.
"""

import time
from datetime import datetime

from lab import manual, paging
from lab.fleet import Lab, cycle_paused, each, on, wait_until_paused
from lab.node import Node
from lab.paging import Pager
from lab.repo import Kind
from lab.wait import always, until

GOOD = {"lab-app": Kind.SERVICE, "lab-kernel": Kind.REBOOT}
SETTINGS = "/etc/lockkeeper/hooks.conf"
BLOCKER = "/etc/lockkeeper/conf.d/alerts.toml"
# Addresses that other machines have too.
SHARED_ADDRESSES = """
ip address add 192.0.2.7/32 dev host0
ip link add docker0 type bridge
ip address add 192.0.2.129/25 dev docker0
"""


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    nodes = first, second, third = lab.fleet(GOOD, containers=False)
    third.write("/etc/hosts", "127.0.0.1 localhost\n127.0.1.1 web-3.example.com web-3\n")
    instances = {first: f"{first.address}:9100", second: "web-2:9100", third: "web-3.example.com:9100"}
    for node in nodes:
        paging.start_exporter(node)
    with paging.watching(lab, instances) as pager:
        lab.offer("2.0", GOOD)
        lab.wait_updated(nodes, "2.0", GOOD, 180)
        until("each machine has paged", lambda: {page[1] for page in pager.pages()} == set(instances.values()), 30)
        lab.say("without the hook, each machine pages")
        pager.reset()

        enable_hook(nodes, pager)
        rolling_reboot_pages_nobody(lab, instances, pager)
        machine_that_stays_off_pages(lab, third, instances[third], pager)
        missing_alertmanager_is_reported(lab, first, pager)
        failed_update_pages(lab, instances, pager)


def configure_hook(node: Node, *settings: str, url: str = Pager.url) -> None:
    node.write(SETTINGS, "\n".join([f"ALERTMANAGER_URLS={url}", *settings, ""]))


def enable_hook(nodes: list[Node], pager: Pager) -> None:
    nodes[0].script(SHARED_ADDRESSES)
    own = {"http://mon-1.example.com:9093": pager.url}
    said = each(nodes, lambda node: manual.Page(node, "docs/silences.md", own).follow("Set it up"))
    assert f"names one of: {nodes[0].address} web-1\n" in said[0], said[0]
    assert f"names one of: {nodes[2].address} web-3 web-3.example.com\n" in said[2], said[2]
    manual.Page(nodes[0], "docs/silences.md").type("/usr/share/lockkeeper/hooks/alertmanager check")


def rolling_reboot_pages_nobody(lab: Lab, instances: dict[Node, str], pager: Pager) -> None:
    nodes, fired = list(instances), set()
    boots = [node.boot_id for node in nodes]
    for node in nodes:
        configure_hook(node, "ALERTMANAGER_AFTER=30")
        node.write(BLOCKER, f'[blockers]\nalerts_url = "{pager.url}"\n')
        node.run("systemctl", "reload", "lockkeeperd.service")

    def at_most_one_fires() -> bool:
        fired.update(firing := pager.firing())
        return len(firing) <= 1

    def is_over() -> bool:
        return len(fired) == len(nodes) and not pager.silences()

    lab.offer("3.0", GOOD)
    always("no machine goes while another one's alert fires", at_most_one_fires, is_over, 400)
    lab.wait_updated(nodes, "3.0", GOOD)
    assert all(node.boot_id != boot for node, boot in zip(nodes, boots, strict=True))
    assert not pager.firing(), pager.firing()
    assert not pager.pages(), pager.pages()
    lab.say("with the hook, an alert has fired for each machine, and none has paged")
    for node in nodes:
        node.path(BLOCKER).unlink()
        node.run("systemctl", "reload", "lockkeeperd.service")


def machine_that_stays_off_pages(lab: Lab, node: Node, instance: str, pager: Pager) -> None:
    configure_hook(node, "ALERTMANAGER_LIMIT=20")
    with cycle_paused(node):
        node.enter("systemd-run", "--quiet", "--collect", "rebootctl", "reboot", "--now")
        wait_until_paused(node)
        [silence] = until("the machine is silenced", pager.silences)
        node.power_cut()
    name, paged, at = until("the machine pages", pager.pages, 60, 0.5)[0]
    assert (name, paged) == ("Down", instance), pager.pages()
    late = at - datetime.fromisoformat(silence["endsAt"]).timestamp()
    assert late >= 0, f"paged {-late} s before the limit"
    lab.say(f"a machine that stays off pages {late:.1f} s after the limit")
    configure_hook(node, "ALERTMANAGER_AFTER=30")
    node.start()
    node.wait_up()
    lab.wait_updated([node], "3.0", GOOD)
    until("no silence is left", lambda: not pager.silences(), 60, 0.5)
    pager.reset()


def missing_alertmanager_is_reported(lab: Lab, node: Node, pager: Pager) -> None:
    closed = pager.url.replace("9093", "9094")
    configure_hook(node, "ALERTMANAGER_WAIT=20", url=closed)
    boot = node.boot_id
    node.enter("systemd-run", "--quiet", "--collect", "rebootctl", "reboot", "--now")
    until("it says why it waits", lambda: "cannot silence alerts" in node.rebootctl("explain").stdout, 60, 0.5)
    until("it reboots nevertheless", lambda: node.boot_id not in (None, boot), 120, 0.5)
    node.wait_up()
    lab.wait_updated([node], "3.0", GOOD)
    assert "warning: the hook alertmanager could not" in node.rebootctl("hooks").stdout
    assert "hook-warns" in node.rebootctl("doctor", "--json", check=False).stdout
    assert closed in node.journal("--identifier=lockkeeper-hook")
    lab.say("without an Alertmanager, the machine waits, reboots and warns")
    configure_hook(node)
    pager.reset()


def failed_update_pages(lab: Lab, instances: dict[Node, str], pager: Pager) -> None:
    # Holds up the rollback, which would end the alert.
    hold = "#!/bin/sh\ntouch /var/lib/lab-failed\nuntil [ -e /var/lib/lab-paged ]; do sleep 0.3; done\n"
    for node in instances:
        node.write("/etc/lockkeeper/hooks.d/on-failure/90-hold", hold, 0o755)
    lab.offer("4.0", {"lab-app": Kind.BAD_SERVICE})
    until("a machine is silenced", pager.silences, 120)
    [node] = until("it fails", lambda: [n for n in instances if n.read("/var/lib/lab-failed") is not None], 120)
    failed_at = time.time()
    assert not pager.silences(), pager.silences()
    at = until("the failure pages", lambda: [p for p in pager.pages() if p[:2] == ("UnitFailed", instances[node])], 20)
    lab.say(f"a failed update pages after {at[0][2] - failed_at:.1f} s")
    node.write("/var/lib/lab-paged", "")
    always(
        "the rollback is not silenced",
        lambda: not pager.silences(),
        lambda: node.phase() == "steady" and on(node, "3.0", GOOD),
        180,
    )
