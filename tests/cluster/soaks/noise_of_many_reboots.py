"""Two hundred updates on four machines full of harmless noise, with changing ports, changing DHCP addresses and outages
of the lock store: not one alarm. Nor in two hundred more, each with a reboot. Then twenty bad updates among the same
noise: each is found, named and undone.

LOCKKEEPER_LAB_QUICK_UPDATES=N sets the first number, and LOCKKEEPER_LAB_UPDATES=GOOD,BAD the others.
"""

import os
from collections.abc import Iterable

from lab import machine_state, workloads
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import WANT_REBOOT, Kind
from lab.wait import until
from scenarios import harmless_noise as noise

NODES = ("web-1", "web-2", "web-3", "web-4")
GOOD, BAD = (int(number) // len(NODES) for number in os.environ.get("LOCKKEEPER_LAB_UPDATES", "200,20").split(","))
SET = noise.KERNEL | {noise.APP: Kind.SERVICE}
QUICK = int(os.environ.get("LOCKKEEPER_LAB_QUICK_UPDATES", "200")) // len(NODES)
# In rounds of quick updates. They have no common divisor, so reboots come with and without an outage.
REBOOT_EVERY, OUTAGE_EVERY = 16, 3
# The commands that begin and end an outage: connections are refused, or get no response.
OUTAGES = (("systemctl stop etcd", "systemctl start etcd"), ("ip link set host0 down", "ip link set host0 up"))
CHANGING = "lab-changing"
HOLD = "/var/lib/lab-hold"
# Each start takes another address with a lifetime, as from DHCP, another ephemeral port and another ordinary one.
CHANGING_FILES = {
    f"/usr/lib/{CHANGING}/start": f"""
n=$(($(cat /var/lib/{CHANGING} 2> /dev/null || echo 0) % 250 + 1))
echo $n > /var/lib/{CHANGING}
ip address flush dev host0 to 10.78.0.0/24
ip address add 10.78.0.$n/32 dev host0 valid_lft 3600 preferred_lft 3600
busybox httpd -f -p 0.0.0.0:0 -h /srv &
exec busybox httpd -f -p $((21000 + n)) -h /srv
""",
    f"/lib/systemd/system/{CHANGING}.service": "[Unit]\nAfter=network-online.target\nWants=network-online.target\n"
    f"[Service]\nExecStart=/bin/sh -e /usr/lib/{CHANGING}/start\n{noise.ENABLED}",
}
CHANGING_POSTINST = f"""
while [ -e {HOLD} ]; do sleep 0.3; done
systemctl enable -q {CHANGING}.service
systemctl restart {CHANGING}.service
"""


def scenario(lab: Lab) -> None:
    # Each on its own: a fleet would take its turns.
    nodes = lab.boot(NODES, members=1, with_workloads=False, engines=True, suite="trixie")
    each(nodes, workloads.configure_podman)
    lab.repo.configuration(CHANGING, "1.0", CHANGING_FILES, CHANGING_POSTINST)
    lab.offer("1.0", SET)
    lab.install(nodes, ["lockkeeper", CHANGING, *SET])
    for node in nodes:
        noise.start(node)
        # Nobody does anything by hand after these boots, so what comes late waits for nobody.
        node.write("/srv/once/people", "")
    quick_updates(lab, nodes)
    each(nodes, lambda node: lab.configure(node, strategy="reboot", interval="1h", verify_timeout="60s"))
    for number in range(2, GOOD + 2):
        lab.offer(f"{number}.0", noise.KERNEL)
        each(nodes, lambda node, version=f"{number}.0": good(node, version))
        lab.say(f"{(number - 1) * len(nodes)} updates, no alarm")
    each(nodes, lambda node: lab.configure(node, strategy="reboot", interval="1h", verify_timeout="30s"))
    for number in range(GOOD + 2, GOOD + BAD + 2):
        captures = each(nodes, machine_state.capture)
        lab.offer(f"{number}.0", noise.KERNEL | {noise.APP: Kind.BAD_SERVICE})
        each(nodes, lambda node, before=f"{number - 1}.0": bad(node, before))
        for capture in captures:
            capture.assert_restored()
        each(nodes, lambda node, version=f"{number}.0": go_on(node, version))
        lab.say(f"{(number - GOOD - 1) * len(nodes)} bad updates, all undone")


def quick_updates(lab: Lab, nodes: list[Node]) -> None:
    """Each update changes the ports and the address. Few need a reboot, and some are verified without the lock store."""
    [store] = lab.boot(["etcd-1"], members=1, with_workloads=False, fresh=True)
    # Each is a fleet of its own. In one fleet, the others would wait for the first trial of each version.
    each(nodes, lambda node: node.write("/etc/lockkeeper/conf.d/own-fleet.toml", f'etcd.prefix = "/{node.name}"\n'))
    each(nodes, lambda node: lab.configure(node, group=node.name, interval="1h"))
    for number in range(1, QUICK + 1):
        version = f"1.{number}"
        reboot, outage = number % REBOOT_EVERY == 0, number % OUTAGE_EVERY == 0
        if outage:
            each(nodes, lambda node: node.write(HOLD, ""))
        postinst = CHANGING_POSTINST + (WANT_REBOOT.format(name=CHANGING) if reboot else "")
        lab.repo.configuration(CHANGING, version, CHANGING_FILES, postinst)
        lab.publish()
        each(nodes, Node.look)
        if outage:
            verify_during_outage(nodes, store, *OUTAGES[number % len(OUTAGES)])
        each(nodes, lambda node, version=version: wait_kept(node, version, [CHANGING]))
        lab.say(f"{number * len(nodes)} quick updates, no alarm{', with a reboot' * reboot}{', with an outage' * outage}")


def verify_during_outage(nodes: list[Node], store: Node, begin: str, end: str) -> None:
    """The lock store fails after the nodes have taken their baselines, and returns when all have confirmed the update."""

    def all_in(*wanted: str) -> bool:
        assert_no_alarm(nodes)
        return all(node.phase() in wanted for node in nodes)

    def phases() -> list[str]:
        return [node.phase() for node in nodes]

    until("all nodes install", lambda: all_in("applying"), 120, 0.3, phases)
    store.script(begin)
    for node in nodes:
        node.path(HOLD).unlink()
    until("all nodes have confirmed without the lock store", lambda: all_in("returning", "releasing"), 300, 0.5, phases)
    store.script(end)


def assert_no_alarm(nodes: list[Node]) -> None:
    for node in nodes:
        state = node.state()
        assert not state.get("denied") and node.phase() not in ("failed", "undoing"), f"{node.name}: {state}"


def halt(node: Node) -> str:
    """Why the node has halted itself, if it has."""
    return (node.status()["locks"][0]["halt"] or {}).get("reason", "")


def good(node: Node, version: str) -> None:
    """The update is installed and kept."""
    node.look()
    wait_kept(node, version, noise.KERNEL)


def wait_kept(node: Node, version: str, packages: Iterable[str]) -> None:
    def done() -> bool:
        assert_no_alarm([node])
        return on(node, version, packages) and node.phase() == "steady"

    until(f"{node.name} is at {version}", done, 300, 1, lambda: (node.phase(), node.explain()))
    assert not halt(node), f"{node.name} at {version}: {halt(node)}"


def bad(node: Node, before: str) -> None:
    """The update is undone, and the halt names what failed and nothing else."""
    node.look()

    def done() -> bool:
        return node.boot_id is not None and node.phase() == "steady" and bool(halt(node))

    until(f"{node.name} has undone it", done, 300, 1, lambda: (node.phase(), node.explain()))
    assert on(node, before, noise.KERNEL) and on(node, "1.0", [noise.APP]), node.versions([*SET])
    assert halt(node).startswith(f"{noise.APP}.service is failed (exit-code)"), halt(node)


def go_on(node: Node, version: str) -> None:
    """After `resume`, the rest of the update is installed without the quarantined package."""
    node.rebootctl("resume")

    def done() -> bool:
        return on(node, version, noise.KERNEL) and node.phase() == "steady"

    until(f"{node.name} has the rest of {version}", done, 300, 1, lambda: (node.phase(), node.explain()))
    assert on(node, "1.0", [noise.APP]) and not halt(node), (node.versions([*SET]), halt(node))
