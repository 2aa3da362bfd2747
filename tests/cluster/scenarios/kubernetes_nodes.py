"""Two nodes of a real kube-apiserver, set up as the manual says. Neither begins while another node is NotReady. An update
that restarts nothing evicts no pod, and one that restarts a service drains first. A node that comes back NotReady, or
whose Ready status is stale, is rolled back, and the other node is never drained.
"""

import json

from lab import kubernetes, manual
from lab.fleet import Lab, each, on
from lab.kubernetes import Api
from lab.node import Node
from lab.repo import Kind
from lab.wait import always, until

PAGE = "docs/kubernetes.md"
HOOKS_CONF = "/etc/lockkeeper/hooks.conf"
PACKAGES = {"lab-tool": Kind.PLAIN, "lab-kernel": Kind.REBOOT}
# No package has this unit, so only its process shows that it uses the package lab-daemon.
DAEMON = "[Service]\nExecStart=/usr/lib/lab-daemon/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
# Runs after the shipped hook, and records whether that has drained.
RECORD = "#!/bin/sh\n[ ! -e /var/lib/lockkeeper-hooks/kubectl ] || echo $LOCKKEEPER_HOOK >> /var/lib/drained-at\n"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    # The kubelet's name for the second node is in lower case.
    control, *nodes = lab.boot(["control", "web-1", "Web-2"], members=1, with_workloads=False)
    api = kubernetes.start_cluster(lab, control, nodes)
    lab.say("the API server is ready")
    add_daemon(lab, "1.0")
    add_kubelet(lab, "1.0", kubernetes.KUBELET)
    lab.offer("1.0", PACKAGES)
    lab.install(nodes, ["lab-daemon", "lab-kubelet", *PACKAGES])
    set_up(api, control, nodes)
    each(nodes, lambda node: lab.configure(node, interval="1h", verify_timeout="10s"))

    waits_for_other_nodes_and_evicts_nothing(lab, api, nodes)

    add_daemon(lab, "1.1")
    publish(lab, api, nodes)
    lab.wait_updated(nodes, "1.1", ["lab-daemon"])
    assert not api.nodes_with_pods() and not api.cordoned_nodes()
    assert [(drained_at(node), node.boots) for node in nodes] == [("pre-apply", 1)] * 2, [drained_at(node) for node in nodes]
    lab.say("an update that restarts a service has drained each node before it was installed")

    add_kubelet(lab, "1.1", "/usr/bin/sleep infinity")
    failed = is_rolled_back(lab, api, nodes, "lab-kubelet", "may be stale")
    assert drained_at(failed) == "pre-apply", drained_at(failed)
    lab.say(f"{failed.name} was rolled back: its new kubelet never reported, and the status was still Ready")

    lab.repo.lose("lab-kubelet", "1.1")
    lab.repo.package("lab-kernel", "1.1bad", Kind.REBOOT)
    failed = is_rolled_back(lab, api, nodes, "lab-kernel", "Ready is False")
    assert (drained_at(failed), failed.boots) == ("pre-reboot", 3), (drained_at(failed), failed.boots)
    lab.say(f"{failed.name} was drained before its reboot, came back NotReady, and was rolled back")


def add_daemon(lab: Lab, version: str) -> None:
    sleep = lab.nodes[0].path("/usr/bin/sleep").read_bytes()
    lab.repo.files("lab-daemon", version, {"/usr/lib/lab-daemon/sleep": sleep})


def add_kubelet(lab: Lab, version: str, start: str) -> None:
    files = {"/lib/systemd/system/kubelet.service": kubernetes.kubelet_unit(start)}
    lab.repo.configuration("lab-kubelet", version, files, "systemctl daemon-reload; systemctl enable -q kubelet; systemctl restart kubelet")


def set_up(api: Api, control: Node, nodes: list[Node]) -> None:
    page = manual.Page(control, PAGE)
    page.type("kubectl apply")
    until("the account has a token", lambda: "data" in (api.request("/api/v1/namespaces/kube-system/secrets/lockkeeper") or {}), 30, 0.5)
    page.type("server=")
    for node in nodes:
        node.write("/etc/lockkeeper/kubeconfig", control.read("/root/kubeconfig") or "", 0o600)
        node.write(HOOKS_CONF, "KUBE_READY_WAIT=20\n")
        manual.Page(node, PAGE).type("echo KUBECONFIG")
        assert not json.loads(node.rebootctl("hooks", "enable", "kubectl", "--json").stdout)["changed"]
        for point in ("pre-apply", "pre-reboot"):
            node.write(f"/etc/lockkeeper/hooks.d/{point}/90-record", RECORD, 0o755)
        node.write("/etc/systemd/system/lab-daemon.service", DAEMON)
        node.script("systemctl daemon-reload; systemctl enable -q --now lab-daemon")
    until("both nodes are Ready", lambda: api.ready_nodes() == names(nodes), 30, 0.5)


def waits_for_other_nodes_and_evicts_nothing(lab: Lab, api: Api, nodes: list[Node]) -> None:
    api.add_node("spare-1")
    lab.repo.package("lab-tool", "1.1")
    publish(lab, api, nodes)
    for node in nodes:
        until("the other node is named", lambda n=node: "not Ready: spare-1" in json.dumps(n.verdicts()), 30, 0.5, node.explain)
        assert on(node, "1.0", ["lab-tool"])
    lab.say("no node begins while spare-1 is NotReady")
    for node in nodes:
        node.script(f"echo 'KUBE_IGNORE_NODES=\"spare-*\"' >> {HOOKS_CONF}")
    each(nodes, Node.look)
    lab.wait_updated(nodes, "1.1", ["lab-tool"])
    assert api.nodes_with_pods() == names(nodes) and not any(map(drained_at, nodes)), nodes[0].journal("-g", "a restart")
    lab.say("an update that restarts nothing has evicted no pod")


def is_rolled_back(lab: Lab, api: Api, nodes: list[Node], package: str, why: str) -> Node:
    """Publishes a bad update; returns the one node that has tried it."""
    publish(lab, api, nodes)
    nodes[0].rebootctl("resume")
    [name] = until("a node is drained", api.cordoned_nodes, 60, 0.5, nodes[0].explain)
    failed, other = sorted(nodes, key=lambda node: node.name.lower() != name)

    def other_serves() -> bool:
        cordoned = api.cordoned_nodes()
        assert name in cordoned or name in api.ready_nodes(), "a node that is NotReady was uncordoned"
        return cordoned <= {name} and names([other]) <= api.nodes_with_pods()

    always("the other node is not drained", other_serves, lambda: failed.phase() == "steady" and not lab.etcd.slots()["holders"], 180)
    assert all(on(node, "1.0", [package]) for node in nodes), [node.versions([package]) for node in nodes]
    assert why in json.dumps(lab.etcd.slots()), lab.etcd.slots()
    assert api.nodes_with_pods() == names([other]) and not api.cordoned_nodes() and not drained_at(other)
    return failed


def publish(lab: Lab, api: Api, nodes: list[Node]) -> None:
    """Gives each node its pod back, and has it check for updates."""
    for node in nodes:
        api.add_pod(node.name.lower())
        node.path("/var/lib/drained-at").unlink(missing_ok=True)
    lab.publish()
    each(nodes, Node.look)


def drained_at(node: Node) -> str:
    """The first point at which the node was drained."""
    return (node.read("/var/lib/drained-at") or "").partition("\n")[0]


def names(nodes: list[Node]) -> set[str]:
    return {node.name.lower() for node in nodes}
