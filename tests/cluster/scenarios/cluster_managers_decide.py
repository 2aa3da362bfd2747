"""Beside a real Pacemaker a database never runs twice: while one machine is updated and reboots it moves to the
other, and lockkeeper neither starts it again nor misses it, nor mounts a disk that the boot does not mount. And what
is still starting has not failed: a service that needs longer than `verify.timeout` keeps the slot, is named, and is
interrupted neither by an undo nor by a reboot, also when something else has failed.
"""

import json
from collections.abc import Callable

from lab import etcd, machine_state, pacemaker
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

GOOD = {"lab-kernel": Kind.REBOOT, "lab-app": Kind.SERVICE}
BAD = GOOD | {"lab-app": Kind.BAD_SERVICE}
PORT = 8090
DATABASE = f"[Service]\nExecStart=/usr/bin/busybox httpd -f -p {PORT} -h /srv\n"
DISK = "tmpfs /srv/shared tmpfs noauto 0 0\n"
# After a boot it copies its data, for as long as it takes: longer than the lab's `verify.timeout`.
COPY = """[Service]
TimeoutStartSec=infinity
ExecStartPre=/bin/sh -c 'echo begun >> /var/lib/copy; [ -e /run/quick ] || sleep {secs}; echo done >> /var/lib/copy'
ExecStart=/usr/bin/sleep infinity
[Install]
WantedBy=multi-user.target
"""
TIMEOUT = 10


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    nodes = cluster(lab)
    each(nodes, lambda node: lab.configure(node, verify_timeout=f"{TIMEOUT}s", settle="5s"))

    lab.offer("2.0", GOOD)
    awaited = watch(lab, nodes, "the update is everywhere", lambda: settled(lab, nodes, "2.0"))
    assert awaited == {"db-1", "db-2"}, f"who said what is still starting: {awaited}"
    assert runs_on(lab, nodes), "the database runs"
    for node in nodes:
        assert node.boots == 2, f"{node.name} was booted {node.boots} times"
        assert node.run("systemctl", "is-active", "srv-shared.mount", check=False).stdout.strip() == "inactive"
        assert "shop-db.service is not running" not in node.journal("-u", "lockkeeper*"), "it was missed"

    before = {node.name: machine_state.capture(node) for node in nodes}
    lab.offer("3.0", BAD)
    watch(lab, nodes, "it has failed at one node, which is as before", lambda: rolled_back(lab, nodes, "2.0"))
    before[lab.etcd.slots()["halt"]["by"]].assert_restored()
    for node in nodes:
        copies = node.read("/var/lib/copy").split()
        assert copies == ["begun", "done"] * (len(copies) // 2), f"a copy was interrupted on {node.name}: {copies}"


def cluster(lab: Lab) -> list[Node]:
    """Two nodes with Pacemaker, a database on one of them, and etcd on a third."""
    lab.boot(["lock"], members=1, with_workloads=False, fresh=True)
    nodes = [lab.node(name, "pacemaker") for name in ("db-1", "db-2")]
    each(nodes, prepare)
    pacemaker.prepare(nodes)
    for node in nodes:
        node.start()
    each(nodes, Node.wait_up)
    lab.offer("1.0", GOOD)
    lab.install(nodes, ["lockkeeper", *GOOD])
    each(nodes, lambda node: node.script("touch /run/quick; systemctl enable --now copy.service >&2; mount /srv/shared"))
    pacemaker.run(nodes, "shop-db")
    until("the database runs", lambda: runs_on(lab, nodes), 60, 0.3)
    first = runs_on(lab, nodes)[0]
    rows = workloads(first)
    for name, why in (("shop-db.service", "managed by Pacemaker"), ("srv-shared.mount", "lockkeeper does not mount file systems")):
        assert rows[name]["comes"] == "left-down" and why in rows[name]["why"], rows[name]
    return nodes


def prepare(node: Node) -> None:
    """A database for the cluster, a disk that it may mount, and a service that takes its time."""
    etcd.no_member(node)
    node.write("/etc/systemd/system/shop-db.service", DATABASE)
    node.write("/etc/fstab", DISK)
    node.write("/etc/systemd/system/copy.service", COPY.format(secs=3 * TIMEOUT))
    node.path("/srv/shared").mkdir(parents=True)


def runs_on(lab: Lab, nodes: list[Node]) -> list[Node]:
    """Where the database answers."""
    return [node for node in nodes if lab.net.answers(node.address, PORT)]


def workloads(node: Node) -> dict[str, dict]:
    """What becomes of each workload in a reboot, by its name."""
    return {row["name"]: row for row in json.loads(node.rebootctl("workloads", "--json").stdout)["workloads"]}


def is_starting(node: Node) -> bool:
    """Does the node wait for what is still starting, and say for what?"""
    verdict = node.explain()["verdict"]
    return verdict["code"] == "still-starting" and "copy.service is activating" in verdict["text"]


def watch(lab: Lab, nodes: list[Node], what: str, end: Callable[[], object]) -> set[str]:
    """Waits for the end, while the database never runs twice. Answers with who said that something is starting."""
    awaited = set()

    def ended() -> bool:
        running = runs_on(lab, nodes)
        assert len(running) < 2, "the database runs on both machines"
        for node in nodes:
            if node.name not in awaited and node.phase() == "verifying" and is_starting(node):
                awaited.add(node.name)
                # The machine still boots, and what that starts is known all the same.
                assert workloads(node)["corosync.service"]["comes"] == "by-itself", workloads(node)
        return bool(end())

    until(what, ended, 300, 0.1, lambda: [(node.name, node.phase()) for node in nodes])
    return awaited


def settled(lab: Lab, nodes: list[Node], version: str) -> bool:
    """Is every node on that version, at rest, and the slot free?"""
    return lab.at_rest() and all(node.phase() == "steady" and on(node, version, GOOD) for node in nodes)


def rolled_back(lab: Lab, nodes: list[Node], version: str) -> bool:
    """Is the group halted, and the node that has done it back on that version, without a slot?"""
    slots = lab.etcd.slots()
    halt = slots.get("halt")
    return bool(halt) and not slots["holders"] and all(on(node, version, GOOD) for node in nodes if node.name == halt["by"])
