"""A pair of real nginx servers at a hub is never down together: not after a crash that follows an update, which is rolled
back by itself, and not while one is switched off, even if a proxy answers the queued one with 500 in the hub's place. When
the partner is back, the update goes on. A machine moves to another group with one command, and keeps its rights.
"""

from lab import hubs
from lab.fleet import CONFIG, Lab, each
from lab.pair import TIMEOUT, Pair
from lab.wait import until

BROKEN_PROXY = """
events {}
http {
    server {
        listen 3333 ssl;
        ssl_certificate /etc/lockkeeper-hub/tls.crt;
        ssl_certificate_key /etc/lockkeeper-hub/tls.key;
        return 500;
    }
}
"""


def scenario(lab: Lab) -> None:
    pair = Pair(lab, with_etcd=False)
    hub = pair.lock
    hubs.install(hub, lab.deb)
    hub.write(CONFIG, hubs.SHORT_TIMES)
    printed = hubs.run(hub, "init", "--address", hub.address, "--join", "--group", "web")
    each(pair.nodes, lambda node: hubs.join(node, printed, "--group", "web", "--window", "any"))
    assert hub.status()["groups"] == ["web"]
    hub.rebootctl("join", "--group", "lock")
    assert hub.status()["groups"] == ["lock"]
    hub.rebootctl("set-max", "1", "--group", "web")

    pair.late_crash_is_rolled_back()
    with pair.second_switched_off():
        hub.write("/root/proxy.conf", BROKEN_PROXY)
        hub.script("systemctl stop lockkeeper-hub; systemd-run --unit=proxy --service-type=forking nginx -c /root/proxy.conf")
        pair.first.look()
        until("the first asks the proxy for a slot", lambda: pair.first.phase() == "queued", TIMEOUT, 0.5, pair.verdicts)
        lab.say(pair.await_verdict(pair.first, "lock-store-unreachable", "is not an answer of the hub"))
        hub.script("systemctl stop proxy; systemctl start lockkeeper-hub")
