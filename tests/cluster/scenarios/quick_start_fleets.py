"""On fresh Debian 13: with two commands on each, three machines become a fleet
with TLS, tokens and a page, and update themselves one at a time. Then they move their lock to an etcd on themselves,
and secure that by hand.

Only the times are not the document's: a drop-in makes them short, and takes packages from the lab's archive.
"""

import re

from lab import etcd, manual, workloads
from lab.blocks import Block
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

SUITE = "trixie"
OUT_OF_SERVICE = {"draining", "recording", "applying", "deciding", "rebooting", "restoring", "verifying", "failed"}
PACKAGES = {"lab-kernel": Kind.REBOOT}
QUICK = """
window = []
[check]
first = "1s"
interval = "1h"
spread = "0s"
[drain]
wait = "1s"
[verify]
grace = "3s"
settle = "2s"
[fleet_lock]
interval = "1s"
[packages]
origins = "all"
"""


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    lab.offer("1.0", PACKAGES)
    nodes = fresh(lab, ["web-1", "web-2", "web-3"])
    with_hub(lab, nodes)
    with_etcd(lab, nodes)
    said = nodes[0].rebootctl("init").stdout
    assert "Nothing had to be changed" in said and nodes[0].status()["strategy"] == "etcd-lock", f"init keeps a fleet's strategy: {said}"


def fresh(lab: Lab, names: list[str]) -> list[Node]:
    """Machines without the package, that know each other by the document's names."""
    nodes = [lab.node(name, SUITE, fresh=True) for name in names]
    hosts = "".join(f"{node.address} web-{number}.example.com\n" for number, node in enumerate(nodes, 1))
    for node in nodes:
        node.write("/etc/hosts", f"127.0.0.1 localhost {node.name}\n{hosts}")
        workloads.without_engines(node)
        node.start()
    each(nodes, Node.wait_up)
    for node in nodes:
        manual.give(node, lab.deb)
        node.write("/etc/lockkeeper/conf.d/50-quick.toml", QUICK)
    each(nodes, lambda node: node.script(f"apt-get -q update && apt-get -qy install {' '.join(PACKAGES)}"))
    return nodes


def with_hub(lab: Lab, nodes: list[Node]) -> None:
    said = nodes[0].script("apt-get -q install /root/build/*.deb; lockkeeper-hub init --join", timeout=300)
    found = re.search(r"Page: (https://\S+)\nPassword.*: (\S+)\n(?s:.*)rebootctl join (\S+)", said)
    assert found, said
    page, password, string = found.groups()
    each(nodes[1:], lambda node: node.script(f"apt-get -q install /root/build/lockkeeper_*.deb; rebootctl join {string}", timeout=300))

    def page_has_all() -> bool:
        text = nodes[1].enter("curl", "-ks", "-u", f"viewer:{password}", page, check=False).stdout
        return all(node.name in text for node in nodes)

    until("the page shows all three", page_has_all, 60, 1)
    one_at_a_time(lab, nodes, "1.1")


def with_etcd(lab: Lab, nodes: list[Node]) -> None:
    for node in nodes:
        node.script("systemctl stop etcd; rm -r /var/lib/etcd/default")
        etcd.member(node, nodes)
    each(nodes, lambda node: node.script("systemctl daemon-reload; systemctl start etcd"))
    each(nodes, lambda node: manual.Page(node, "docs/etcd.md").follow("Joining"))
    assert all(node.status()["strategy"] == "etcd-lock" for node in nodes)
    until("each hears of the others", lambda: nodes[0].rebootctl("nodes", check=False).stdout.count("in-service") == 3, 60)
    secure_by_hand(nodes)
    lab.say(f"three machines with etcd:\n{nodes[0].rebootctl('doctor').stdout.strip()}")


def secure_by_hand(nodes: list[Node]) -> None:
    """Takes the running cluster through the TLS of docs/etcd.md. A restart of etcd returns only if the member has a quorum."""

    def type_on(node: Node, step: Block) -> None:
        own = {f"{before}web-1": f"{before}{node.name}" for before in ("name=", "--cert ", "--key ")}
        manual.follow(node, [step], own)

    workstation = manual.Page(nodes[0], "docs/etcd.md")
    workstation.follow("Certificates")
    for node in nodes[1:]:
        for file in nodes[0].path("/root/etcd-ca").iterdir():
            if file.name == "etcd-ca.pem" or file.name.startswith(node.name):
                node.write(f"/root/{file.name}", file.read_bytes(), 0o600)
    prepare, announce, switch = manual.section("docs/etcd.md", "TLS between the members")
    for step in (*manual.section("docs/etcd.md", "TLS, with the CA only"), *manual.section("docs/etcd.md", "Mutual TLS"), prepare):
        for node in nodes:
            type_on(node, step)
    for node in nodes:
        member = f"$(etcdctl member list | grep ', {node.name},' | cut -d , -f 1)"
        manual.follow(nodes[0], [announce], {"update ID": f"update {member}", "web-1.example.com:2380": f"{node.name}.example.com:2380"})
        type_on(node, switch)
    listed = nodes[0].script("bash -c '. /root/.shell-etcd; cd $PWD; etcdctl member list; etcdctl endpoint health --cluster'")
    assert "http://" not in listed, listed


def one_at_a_time(lab: Lab, nodes: list[Node], version: str) -> None:
    """Offers an update that needs a reboot: each machine takes it, while the others are in service."""
    before = [node.boot_id for node in nodes]
    order: list[str] = []
    lab.offer(version, PACKAGES)
    each(nodes, Node.look)

    def done() -> bool:
        out = [node.name for node in nodes if node.phase() in OUT_OF_SERVICE]
        assert len(out) < 2, f"out of service together: {out}"
        order.extend(name for name in out if name not in order)
        return all(node.phase() == "steady" and on(node, version, PACKAGES) for node in nodes)

    until(f"all are on {version}", done, 240, 0.2, lambda: {node.name: node.phase() for node in nodes})
    assert len(order) == len(nodes), order
    assert not {node.boot_id for node in nodes} & set(before), "not all have rebooted"
    lab.say(f"on {version}, one after another: {', '.join(order)}")
