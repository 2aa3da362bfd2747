"""Two machines with a released lockkeeper and two with this one are one fleet: they take an update in turn, and each
obeys the other's halt. Then the old ones get the new package while they wait with a staged update, and install it.

`scripts/released-package` builds the old package.
"""

import json
import time
from pathlib import Path

from lab.fleet import Lab, each
from lab.node import Node
from lab.wait import always, until

BUILT = Path(__file__).resolve().parents[3] / "build" / "released"


def scenario(lab: Lab, commit: str = "cf58113") -> None:
    [released] = BUILT.glob(f"{commit}/lockkeeper_*.deb")
    lab.boot(["lock"], members=1, with_workloads=False, fresh=True)
    nodes = lab.boot(["old-1", "old-2", "new-1", "new-2"], members=0, with_workloads=False, fresh=True)
    old, new = nodes[:2], nodes[2:]
    lab.offer("1.0", lab.SET)
    each(old, lambda node: install(node, released))
    each(new, lambda node: install(node, lab.deb))
    lab.install(nodes, lab.SET)
    each(nodes, lab.configure)

    for version, halts, resumes, upgraded in (("2.0", new[0], old[0], []), ("3.0", old[0], new[0], old)):
        assert [is_new(node) for node in nodes] == [False, False, True, True]
        halts.rebootctl("halt", "--reason", "not yet")
        lab.offer(version, lab.SET)
        until("all wait for the halt", lambda: all(n.explain()["verdict"]["code"] == "halted" for n in nodes), 90)
        for node in nodes:
            assert set(json.loads(node.rebootctl("nodes", "--json").stdout)) == {n.id for n in nodes}
        each(upgraded, lambda node: upgrade(node, lab.deb))
        with lab.observe(nodes) as observer:
            resumes.rebootctl("resume")
            lab.wait_updated(nodes, version, lab.SET, 240)
        observer.check()
        assert [observer.boots(node) for node in nodes] == [1] * len(nodes), observer.chart()
        lab.say(f"all run {version}\n{observer.chart()}")
    assert all(is_new(node) for node in nodes)


def install(node: Node, package: Path) -> None:
    """Installs this very package, and keeps the archive's from replacing it."""
    node.write("/root/lockkeeper.deb", package.read_bytes())
    node.script("dpkg -i /root/lockkeeper.deb; apt-mark hold lockkeeper")


def switch(node: Node, package: Path) -> None:
    """Like `install`. The other executor goes on for a moment, and would answer a check."""
    old = set(node.processes("lockkeeper-executor.service"))
    install(node, package)
    until("the other executor has ended", lambda: old.isdisjoint(node.processes("lockkeeper-executor.service")))
    until("the agent answers", node.status, 30)


def upgrade(node: Node, package: Path) -> None:
    """The old executor outlives the upgrade, and lacks the newer methods. That is no outage."""
    call = "busctl call org.lockkeeper1.Executor /org/lockkeeper1/Executor org.lockkeeper1.Executor RebootEvidence"
    node.script(f"{call}; systemd-run --unit=keep-executor sh -c 'while sleep 10; do {call}; done'")
    install(node, package)
    end = time.monotonic() + 70
    always("it is in service", lambda: "out-of-service" not in json.dumps(node.explain()), lambda: time.monotonic() > end)
    node.script("systemctl stop keep-executor")


def is_new(node: Node) -> bool:
    """Tells the two packages apart."""
    return node.run("grep", "-rq", "RetryFacts", "/usr/libexec/lockkeeper", check=False).returncode == 0
