"""A real Kubernetes API server on one node, and a stand-in for the kubelet on the others.

No controller marks a silent node as NotReady, so a stale status stays Ready. No scheduler replaces an evicted pod.
"""

from __future__ import annotations

import fcntl
import json
import shutil
import ssl
from collections.abc import Callable
from pathlib import Path

from . import host
from .base import CACHE
from .certificates import KEY, Certificates
from .fleet import Lab
from .net import Net
from .node import Node
from .wait import until

VERSION = "1.34"
PORT = 6443
CREDENTIALS = "/etc/kubernetes"
KUBELET = "/usr/local/lib/kubelet.sh"
PODS = "/api/v1/namespaces/default/pods"
UNIT = "[Service]\n{more}ExecStart={start}\nRestart=always\nRestartSec=2\n[Install]\nWantedBy=multi-user.target\n"


def fetch_programs(say: Callable[[str], None]) -> Path:
    """The directory with the programs of Kubernetes. Debian has no API server, so they come from conda-forge, once."""
    target = CACHE / f"kubernetes-{VERSION}"
    with open(f"{target}.lock", "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not target.is_dir():
            assert shutil.which("micromamba"), f"install micromamba, or put the programs of Kubernetes {VERSION} into {target}"
            say(f"downloading Kubernetes {VERSION} into {target}")
            partial = Path(f"{target}.partial")
            shutil.rmtree(partial, ignore_errors=True)
            packages = [f"kubernetes-{part}={VERSION}" for part in ("server", "client")]
            host.command("micromamba", "create", "-y", "-p", partial, "-c", "conda-forge", *packages, timeout=900)
            # The programs are linked statically, so they need nothing else of the environment.
            (partial / "bin").rename(target)
            shutil.rmtree(partial)
    return target


def make_credentials(directory: Path, address: str) -> None:
    """Writes the certificates, the key that signs tokens, and an administrator's kubeconfig."""
    certificates = Certificates(directory)
    certificates.issue("server", address)
    admin = ["-subj", "/O=system:masters/CN=admin", "-keyout", directory / "admin.key", "-out", directory / "admin.pem"]
    host.command("openssl", "req", "-x509", *KEY, "-days", "2", "-CA", certificates.ca, "-CAkey", directory / "ca.key", *admin)
    host.command("openssl", "genrsa", "-out", directory / "tokens.key", "2048")
    kubeconfig = {
        "current-context": "lab",
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin"}}],
        "clusters": [{"name": "lab", "cluster": {"server": f"https://{address}:{PORT}", "certificate-authority": "ca.pem"}}],
        "users": [{"name": "admin", "user": {"client-certificate": "admin.pem", "client-key": "admin.key"}}],
    }
    (directory / "admin.conf").write_text(json.dumps(kubeconfig))


def control_plane_flags(credentials: str, address: str) -> dict[str, str]:
    """The flags of each program. Only the controllers for service accounts run."""
    return {
        "kube-apiserver": (
            f"--etcd-servers=http://127.0.0.1:2379 --bind-address={address} --advertise-address={address} --secure-port={PORT} "
            f"--tls-cert-file={credentials}/server.pem --tls-private-key-file={credentials}/server.key "
            f"--client-ca-file={credentials}/ca.pem --authorization-mode=RBAC --service-account-issuer=https://lab.example "
            f"--service-account-key-file={credentials}/tokens.key --service-account-signing-key-file={credentials}/tokens.key "
            "--service-cluster-ip-range=10.96.0.0/24 --endpoint-reconciler-type=none --watch-cache=false "
            "--disable-admission-plugins=ServiceAccount"
        ),
        "kube-controller-manager": (
            f"--kubeconfig={credentials}/admin.conf --leader-elect=false --secure-port=0 --controllers=serviceaccount-token "
            f"--service-account-private-key-file={credentials}/tokens.key --root-ca-file={credentials}/ca.pem"
        ),
    }


class Api:
    """The API server, as its administrator."""

    def __init__(self, net: Net, address: str, credentials: Path) -> None:
        self._net, self._address = net, address
        self._tls = ssl.create_default_context(cafile=credentials / "ca.pem")
        self._tls.load_cert_chain(credentials / "admin.pem", credentials / "admin.key")

    def request(self, path: str, body: dict | None = None) -> dict | None:
        """Reads an object, or creates `body`; `None` if the path does not exist."""
        data = json.dumps(body).encode() if body else None
        status, content = self._net.http(self._address, PORT, path, data, 30, self._tls)
        assert status in (200, 201) or (status == 404 and not body), f"{path}: {status} {content!r}"
        return None if status == 404 else json.loads(content)

    def is_ready(self) -> bool:
        try:
            has_started = self._net.http(self._address, PORT, "/readyz", tls=self._tls)[0] == 200
            return has_started and all(self.request(f"/api/v1/namespaces/{name}") for name in ("default", "kube-node-lease"))
        except OSError:
            return False

    def add_node(self, name: str) -> None:
        """Registers a node, which is not Ready until its kubelet says so."""
        metadata = {"metadata": {"name": name}}
        self.request("/api/v1/nodes", metadata)
        self.request("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", metadata)

    def add_pod(self, node: str) -> None:
        """Gives the node its one pod, unless it has it."""
        if self.request(f"{PODS}/on-{node}"):
            return
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "shop", "uid": "shop", "controller": True}
        spec = {"nodeName": node, "containers": [{"name": "shop", "image": "shop"}]}
        self.request(PODS, {"metadata": {"name": f"on-{node}", "ownerReferences": [owner]}, "spec": spec})

    def nodes_with_pods(self) -> set[str]:
        return {pod["spec"]["nodeName"] for pod in self._items(PODS) if "deletionTimestamp" not in pod["metadata"]}

    def cordoned_nodes(self) -> set[str]:
        return {node["metadata"]["name"] for node in self._items("/api/v1/nodes") if node["spec"].get("unschedulable")}

    def ready_nodes(self) -> set[str]:
        nodes = self._items("/api/v1/nodes")
        return {node["metadata"]["name"] for node in nodes if any(c["status"] == "True" for c in node["status"].get("conditions", []))}

    def _items(self, path: str) -> list[dict]:
        return (self.request(path) or {})["items"]


def start_cluster(lab: Lab, control: Node, workers: list[Node]) -> Api:
    """Starts the API server on `control`, which runs etcd, and registers the workers. Their unit kubelet.service is up to the caller."""
    programs = fetch_programs(lab.say)
    credentials = lab.dir / "kubernetes"
    make_credentials(credentials, control.address)
    for node in (control, *workers):
        shutil.copytree(credentials, node.path(CREDENTIALS))
        shutil.copy(programs / "kubectl", node.path("/usr/local/bin"))
    control.path("/root/.kube").mkdir()
    for name in ("ca.pem", "admin.pem", "admin.key"):
        shutil.copy(credentials / name, control.path("/root/.kube"))
    shutil.copy(credentials / "admin.conf", control.path("/root/.kube/config"))
    for name, flags in control_plane_flags(CREDENTIALS, control.address).items():
        shutil.copy(programs / name, control.path("/usr/local/bin"))
        control.write(f"/etc/systemd/system/{name}.service", UNIT.format(more="", start=f"/usr/local/bin/{name} {flags}"))
    control.script("systemctl daemon-reload; systemctl start kube-apiserver")
    api = Api(lab.net, control.address, credentials)
    until("the API server is ready", api.is_ready, 90, 0.5)
    control.run("systemctl", "start", "kube-controller-manager")
    for node in workers:
        node.write(KUBELET, Path(__file__).with_name("kubelet.sh").read_text(), 0o755)
        node.write("/etc/default/kubelet", f"API=https://{control.address}:{PORT}\nCREDENTIALS={CREDENTIALS}\nNODE={node.name.lower()}\n")
        api.add_node(node.name.lower())
    return api


def kubelet_unit(start: str = KUBELET) -> str:
    """The text of kubelet.service."""
    return UNIT.format(more="EnvironmentFile=/etc/default/kubelet\n", start=start)
