"""A pair in which one agent is of the fourth baseline, commit 2b11f977. At a hub of that baseline, both take turns as before.
After the hub's upgrade, the old agent is also held back while its partner is out of service.
"""

import time

from lab import hubs
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.pair import KERNEL, Pair, crash_nginx
from lab.wait import always, until
from soaks.fleet_with_a_release import BUILT, install, is_new


def scenario(lab: Lab) -> None:
    [released] = BUILT.glob("2b11f97/lockkeeper_*.deb")
    pair = Pair(lab, with_etcd=False)
    new, old = pair.nodes
    install(old, released)
    assert is_new(new) and not is_new(old)
    hubs.install(pair.lock, released)
    printed = hubs.run(pair.lock, "init", "--address", pair.lock.address)
    each(pair.nodes, lambda node: hubs.join(node, printed, "--window", "any"))
    with pair.watched():
        version = pair.offer_reboot()
        each(pair.nodes, Node.look)
        pair.await_version(version)

        hubs.install(pair.lock, lab.deb)
        crash_nginx(new)
        until("the hub knows", lambda: "out of service" in old.rebootctl("nodes").stdout, 90, 1, pair.verdicts)
        version = pair.offer_reboot()
        old.look()
        pair.await_verdict(old, "queued")
        end = time.monotonic() + 20
        always("the old agent waits", lambda: old.phase() == "queued" and not on(old, version, KERNEL), lambda: time.monotonic() > end)
        new.script("systemctl start nginx")
        new.look()
        pair.await_version(version)
