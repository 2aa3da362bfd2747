"""A fleet with one machine on the third baseline, commit 62f15bc3, which knows no quarantine. A bad update that a new machine
tries halts the group, although the new machine is set to go on, and so does one that the old machine tries. Once the old
machine has the new package, it obeys what was quarantined.
"""

from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until
from soaks.fleet_with_a_release import BUILT, install

GOOD = {"lab-app": Kind.SERVICE, "lab-tool": Kind.PLAIN}
BAD = GOOD | {"lab-app": Kind.BAD_SERVICE}


def scenario(lab: Lab) -> None:
    [released] = BUILT.glob("62f15bc/lockkeeper_*.deb")
    lab.boot(["lock"], members=1, with_workloads=False, fresh=True)
    old, new = nodes = lab.boot(["old", "new"], members=0, with_workloads=False, fresh=True)
    lab.offer("1.0", GOOD)
    install(old, released)
    install(new, lab.deb)
    lab.install(nodes, GOOD)
    new.write("/etc/lockkeeper/conf.d/go-on.toml", 'packages.after_rollback = "continue"\n')
    each(nodes, lambda node: lab.configure(node, interval="1h", verify_timeout="8s"))
    each(nodes, Node.look)

    for version, first, second in (("2.0", old, new), ("3.0", new, old)):
        new.rebootctl("resume", check=False)
        lab.offer(version, BAD)
        first.look()
        halt = until("the group is halted", lambda: lab.etcd.slots().get("halt"), 120, 0.3)
        assert halt["by"] == first.name, halt
        until("the slot is free", lambda: not lab.etcd.slots()["holders"], 120, 0.3)
        second.look()
        until("the other waits", lambda node=second: node.explain()["verdict"]["code"] == "halted", 60, 0.3, second.explain)
        assert all(on(node, "1.0", GOOD) for node in nodes)
        if first is old:
            # The old machine has quarantined nothing, so the archive must withdraw the version before `resume`.
            lab.repo.replace_all([])
            lab.publish()
            each(nodes, Node.look)

    install(old, lab.deb)
    # The previous executor runs until it is idle, and would offer the bad version as a part of its plan.
    old.run("systemctl", "restart", "lockkeeper-executor.service")
    old.look()
    old.rebootctl("resume")
    lab.wait_updated(nodes, "3.0", ["lab-tool"])
    assert " 1.0 3.0" not in "".join(line for line in old.read("/var/log/dpkg.log").splitlines() if "lab-app" in line)
