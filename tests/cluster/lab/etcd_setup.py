"""Bare machines on which docs/etcd-fleet.md is typed, and another tenant of their etcd."""

from __future__ import annotations

import itertools
import subprocess
from collections import Counter

from . import archives, host, manual
from .base import SUITE
from .blocks import Block
from .fleet import Lab
from .node import Node

PAGE = "docs/etcd-fleet.md"
SETUP = "/usr/share/lockkeeper/etcd-setup"
CA = "/root/etcd-ca"
CERTS = "/etc/etcd-fleet"
DATA = "/var/lib/etcd/fleet"
MEMBERS = [f"web-{number}.example.com" for number in (1, 2, 3)]
ENDPOINTS = ",".join(f"https://{name}:2379" for name in MEMBERS)
AS_MACHINE = f"--cacert={CERTS}/etcd-ca.pem --cert={CERTS}/client.crt --key={CERTS}/client.key"
# Prints the time of each write that etcd has confirmed. Like any client, it repeats a request that gets no response.
WRITER = f"""
cd /root/shop
while sleep 0.1; do
    if etcdctl --endpoints={ENDPOINTS} --cacert=etcd-ca.pem --cert=client.crt --key=client.key \\
        --command-timeout=500ms put /shop/counter x > /dev/null 2>&1; then
        echo "$EPOCHREALTIME" >> /root/shop/writes
    fi
done
"""


class Site:
    """Machines without etcd, openssl and lockkeeper. They resolve each other, and root can log in from one to another."""

    def __init__(self, lab: Lab, names: list[str]) -> None:
        self.lab = lab
        self.commands: Counter[Node] = Counter()
        downloads = lab.dir / "downloads"
        downloads.mkdir()
        for package in ("etcd-server", "etcd-client", "openssl"):
            lab.repo.add(archives.download(SUITE, package, downloads))
        lab.publish()
        self._key = lab.dir / "ssh-key"
        host.command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._key)
        self.nodes = {name: lab.node(name, "bare", fresh=True) for name in names}
        for node in self.nodes.values():
            self._boot(node)

    def _boot(self, node: Node) -> None:
        others = "".join(f"{other.address} {name}.example.com\n" for name, other in self.nodes.items() if other is not node)
        # As Debian's installer writes it.
        node.write("/etc/hosts", f"127.0.0.1 localhost\n127.0.1.1 {self.name_of(node)} {node.read('/etc/hostname')}{others}")
        node.write("/root/.ssh/id_ed25519", self._key.read_bytes(), 0o600)
        node.write("/root/.ssh/authorized_keys", self._key.with_suffix(".pub").read_bytes(), 0o600)
        node.write("/root/.ssh/config", "StrictHostKeyChecking accept-new\nBatchMode yes\n", 0o600)
        manual.give(node, self.lab.deb)
        node.start()
        node.wait_up()
        node.script("apt-get -q update")

    def reinstall(self, name: str) -> Node:
        """Cuts a machine's power, and boots one with an empty disk under its name and address."""
        old = self.nodes[name]
        old.power_cut()
        new = self.nodes[name] = self.lab.node(f"{name}-new", "bare", fresh=True)
        network = "/etc/systemd/network/10-host0.network"
        new.write(network, old.read(network))
        new.write("/etc/hostname", f"{name}\n")
        new.address = old.address
        self._boot(new)
        return new

    def name_of(self, node: Node) -> str:
        """The machine's name in its certificates."""
        return f"{node.read('/etc/hostname').strip()}.example.com"

    def type(self, node: Node, block: Block) -> str:
        """Types a block of the guide with this machine's own file, and counts its commands."""
        text = block.text.replace("\\\n", "")
        assert not set(text) & set(";&|"), f"{block}: more than one command on a line"
        self.commands[node] += len(text.splitlines())
        own = {"web-2.example.com.tgz": f"{self.name_of(node)}.tgz", "./lockkeeper_": "./build/lockkeeper_"}
        return "".join(manual.follow(node, [block], own))

    def fetch(self, node: Node, name: str = "") -> str:
        """Copies a file from the CA, by default the machine's own. Returns its path."""
        file = f"{name or self.name_of(node)}.tgz"
        node.write(f"/root/{file}", self.nodes["web-1"].path(f"{CA}/{file}").read_bytes(), 0o600)
        return f"/root/{file}"

    def as_root(self, arguments: str) -> str:
        """Runs etcdctl on web-1 as etcd's root, with the password."""
        password = f"--user=root:$(cat {CA}/root.password)"
        return self.nodes["web-1"].script(f"etcdctl --endpoints=https://{MEMBERS[0]}:2379 {AS_MACHINE} {password} {arguments}")

    def voters(self) -> dict[str, str]:
        """The id of each voting member, by its name."""
        rows = [line.split(", ") for line in self.as_root("member list").splitlines()]
        return {row[2]: row[0] for row in rows if row[5] == "false"}


def shell(node: Node, command: str) -> subprocess.CompletedProcess:
    """Runs a command that may fail."""
    return node.run("/bin/bash", "-c", command, check=False, timeout=240)


def snapshot(node: Node) -> str:
    """Everything that a refusal must leave as it is: settings, certificates, the CA, data directories, and etcd's process."""
    files = f"find /etc/default/etcd {CERTS} {CA} -type f -exec sha256sum {{}} + | sort"
    return shell(node, f"{files}; ls -i /var/lib/etcd; systemctl show -p InvocationID -p ActiveState etcd").stdout


def assert_refused(node: Node, arguments: str, reason: str, status: int = 1) -> None:
    """etcd-setup fails with this reason, and changes nothing."""
    before = snapshot(node)
    done = shell(node, f"{SETUP} {arguments}")
    assert done.returncode == status and reason in done.stderr, f"{node.name}: {arguments}: {done.returncode}: {done.stdout}{done.stderr}"
    assert snapshot(node) == before, f"{node.name}: {arguments} has changed something"


def assert_changes_nothing(node: Node, arguments: str) -> None:
    """etcd-setup succeeds, and finds nothing to do."""
    before = snapshot(node)
    node.script(f"{SETUP} {arguments}")
    assert snapshot(node) == before, f"{node.name}: {arguments} has changed something"


class Tenant:
    """Another program, with its own user and keys. It writes several times a second."""

    def __init__(self, site: Site, node: Node) -> None:
        self._node = node
        site.nodes["web-1"].script(f"{SETUP} add shop other")
        for step in ("user add shop --no-password", "role add shop", "role grant-permission --prefix=true shop readwrite /shop/"):
            site.as_root(step)
        site.as_root("user grant-role shop shop")
        node.script(f"apt-get -qy install etcd-client; mkdir /root/shop; tar -C /root/shop -xf {site.fetch(node, 'shop')}")
        node.write("/root/shop/writer", WRITER)
        node.enter("systemd-run", "--quiet", "--unit=shop", "/bin/bash", "/root/shop/writer")

    def writes(self) -> list[float]:
        """The times of the confirmed writes."""
        return [float(line) for line in (self._node.read("/root/shop/writes") or "").split("\n")[:-1]]

    def longest_wait(self, since: float, until: float) -> float:
        """The longest time without a confirmed write in this period, in seconds."""
        times = [since, *(time for time in self.writes() if since < time < until), until]
        return max(later - earlier for earlier, later in itertools.pairwise(times))
