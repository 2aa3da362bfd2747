"""A machine never waits for a lock that is gone, and never keeps a slot that it does not need: etcd goes back to a copy
in which the machine had its slot, and later moves to another port while the machine holds one. Each time the slot is
free soon, and the next update comes. A colleague's name for a machine does to unlock it, and a wrong one is refused.
"""

from lab.fleet import Lab, cycle_paused, wait_until_paused
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-kernel": Kind.REBOOT}
KEY = "/lockkeeper/v1/groups/default/slots"
PORTS = "/etc/default/etcd"


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    node = lab.single(PACKAGES)
    listen(node, "http://0.0.0.0:2379,http://0.0.0.0:23790")
    old_way = f'"http://{node.address}:23790"'
    lab.configure(node, endpoints=old_way)

    lab.offer("2.0", PACKAGES)
    copy = until("the machine holds the slot", lambda: held(lab, node), 60, 0.05)
    lab.wait_updated([node], "2.0", PACKAGES)
    node.write("/root/copy", copy)
    node.script(f"ETCDCTL_API=3 etcdctl put {KEY} < /root/copy")
    until("it gives back what it does not need", lambda: not holders(lab), 90, 0.3)

    with cycle_paused(node):
        lab.offer("3.0", PACKAGES)
        wait_until_paused(node)
        assert held(lab, node)
        listen(node, "http://0.0.0.0:2379")
        lab.configure(node, verb="reload")
    lab.wait_updated([node], "3.0", PACKAGES, 240)
    until("the new way is in force", lambda: not node.status()["config_problem"], 30)

    node.rebootctl("lock", "--reason", "disk swap")
    second = node.rebootctl("lock", "--reason", "firmware", check=False)
    assert second.returncode == 1 and "disk swap" in second.stderr, second
    wrong = node.rebootctl("unlock", "web-9", check=False)
    assert wrong.returncode == 1 and "web-1" in wrong.stderr, wrong
    node.rebootctl("unlock", "web-1")
    assert not holders(lab)


def listen(node: Node, urls: str) -> None:
    """Has etcd listen there."""
    node.script(f"sed -i 's|^ETCD_LISTEN_CLIENT_URLS=.*|ETCD_LISTEN_CLIENT_URLS={urls}|' {PORTS}; systemctl restart etcd")


def holders(lab: Lab) -> list[dict]:
    """Who holds a slot."""
    return lab.etcd.slots()["holders"]


def held(lab: Lab, node: Node) -> str:
    """The lock as etcd has it, while the machine holds a slot."""
    text = lab.etcd.keys("/groups/default/").get("/groups/default/slots", "")
    return text if node.id in text else ""
