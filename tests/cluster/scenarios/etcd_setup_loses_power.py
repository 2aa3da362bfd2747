"""A machine loses power after any step of `etcd-setup init` or `replace`. The same command then finishes the job.

The CA stays the same, the cluster keeps its data, and the machine ends up with exactly one member. The members have IP addresses
instead of names.
"""

import itertools
from collections.abc import Callable

from lab.etcd_setup import AS_MACHINE, CA, CERTS, SETUP, Site, shell
from lab.fleet import Lab, each
from lab.node import Node
from lab.wait import until

# Stands in for the programs through which the script changes anything. It hangs after the step whose number is in /run/steps.
COUNTER = """#!/bin/bash
shopt -s extglob
/usr/bin/"${0##*/}" "$@" || exit
case "${0##*/} $*" in
mv* | systemctl*\\ @(stop|start|enable)\\ * | etcdctl\\ @(member|user|role|auth)\\ @(add|remove|promote|grant-*|enable)*) ;;
*) exit 0 ;;
esac
echo $(($(< /run/steps) - 1)) > /run/steps
if (($(< /run/steps) == 0)); then
    echo "${0##*/} $*" > /root/reached
    sleep infinity
fi
"""
RESET = f"""
systemctl stop etcd
rm -rf {CA} {CA}.new {CERTS} /var/lib/etcd/*
cp /root/packaged /etc/default/etcd
systemctl reset-failed etcd
systemctl start etcd
"""


def scenario(lab: Lab) -> None:
    nodes = list(Site(lab, ["web-1", "web-2", "web-3"]).nodes.values())
    first, second, third = nodes
    each(nodes, prepare)

    def etcdctl(arguments: str) -> str:
        return first.script(f"etcdctl --endpoints=https://{first.address}:2379 {AS_MACHINE} {arguments}")

    def check_init(ca: str | None) -> None:
        assert ca in (None, first.read(f"{CA}/etcd-ca.key")), "the CA was replaced"
        users = etcdctl(f"--user=root:$(cat {CA}/root.password) user list").split()
        assert sorted(users) == sorted(["root", *(node.address for node in nodes)]), users
        etcdctl("put /lockkeeper/v1/test kept")
        assert shell(first, f"etcdctl --endpoints=https://{first.address}:2379 {AS_MACHINE} put /other x").returncode
        assert all(first.path(f"{CA}/{node.address}.tgz").exists() for node in nodes)

    cut_after_each_step(lab, first, f"init {' '.join(node.address for node in nodes)}", check_init)
    for node in (second, third):
        node.script(f"scp web-1.example.com:etcd-ca/{node.address}.tgz /root/own.tgz; {SETUP} install /root/own.tgz")

    def check_replace(_: str | None) -> None:
        listed = etcdctl(f"--user=root:$(cat {CA}/root.password) member list")
        assert listed.count(", started,") == listed.count(", false") == len(listed.splitlines()) == 3, listed
        assert "kept" in third.script(f"etcdctl --endpoints=https://{third.address}:2379 {AS_MACHINE} get /lockkeeper/v1/test")

    cut_after_each_step(lab, third, "replace /root/own.tgz", check_replace)


def prepare(node: Node) -> None:
    node.script("apt-get -qy install etcd-server etcd-client openssl /root/build/lockkeeper_*.deb; cp /etc/default/etcd /root/packaged")
    for program in ("mv", "systemctl", "etcdctl"):
        node.write(f"/root/counters/{program}", COUNTER, 0o755)


def cut_after_each_step(lab: Lab, node: Node, arguments: str, check: Callable[[str | None], None]) -> None:
    """Each round begins with a newly installed etcd. `check` gets the CA's key from the time of the power cut, if there was one."""
    reached = node.path("/root/reached")
    for step in itertools.count(1):
        reached.unlink(missing_ok=True)
        node.script(f"{RESET}echo {step} > /run/steps")
        command = f"PATH=/root/counters:$PATH {SETUP} {arguments} > /root/output 2>&1; echo exit $? > /root/reached"
        node.write("/root/command", command)
        node.enter("systemd-run", "--quiet", "/bin/sh", "/root/command")
        last = until(f"step {step} is done", lambda: node.read("/root/reached"), 60, seen=lambda: node.read("/root/output"))
        ca = node.read(f"{CA}/etcd-ca.key")
        if last.startswith("exit"):
            assert last == "exit 0\n" and step > 10, f"{last}: {node.read('/root/output')}"
            check(ca)
            lab.say(f"{arguments.split()[0]}: finished after a power cut at each of {step - 1} steps")
            return
        node.power_cut()
        node.start()
        node.wait_up()
        try:
            node.script(f"{SETUP} {arguments}", timeout=240)
            check(ca)
        except Exception as error:
            error.add_note(f"after a power cut at step {step}: {last}")
            raise
        assert "ETCD_INITIAL_CLUSTER=" not in node.read("/etc/default/etcd"), f"after {last}: etcd could start without its data"
