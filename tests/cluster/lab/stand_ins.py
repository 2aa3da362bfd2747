"""A registry with a password, and small images in it that stand in for real ones. Their environment says how they behave."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import platform
import tarfile
from pathlib import Path
from typing import NamedTuple

from . import registry
from .node import Node
from .wait import until

USER, PASSWORD = "lab", "lab-password"
PASSWORD_HASH = "$2b$04$0vKU1jEsjMYs.NdyjaT98efMwWURti0CsQsmYYGlMhkEZy8mfFE2."
SETTINGS = """
version: 0.1
log: {level: warn}
storage: {filesystem: {rootdirectory: /var/lib/registry}}
http: {addr: ':5000'}
auth: {htpasswd: {realm: lab, path: /etc/lab-registry.passwords}}
"""
STORAGE = "/var/lib/registry/docker/registry/v2"
MEDIA_TYPE = "application/vnd.docker"
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
# `migrate` converts the data and exits. `serve` serves its version, and `convert` first converts the data itself.
# No version starts on the data of a later one. One with FRAGILE exits while /data/poison exists.
PROGRAM = b"""#!/bin/busybox sh
trap 'sleep ${STOP_DELAY:-0}; exit 0' TERM
[ -z "$EXIT" ] || { echo "fatal: version $VERSION does not start"; exit $EXIT; }
[ "$(cat /data/schema 2>/dev/null || echo 0)" -le $VERSION ] || { echo "fatal: the data is too new"; exit 1; }
[ $1 = serve ] || echo $VERSION > /data/schema
[ $1 != migrate ] || exit 0
sleep ${START_DELAY:-0} & wait
[ -n "$NO_PAGE" ] || echo $VERSION > /www/index.html
httpd -f -p ${PORT:-80} -h /www &
[ -n "$FRAGILE" ] || wait
until [ -e /data/poison ]; do sleep 1 & wait $!; done
echo "fatal: version $VERSION cannot read the request"; exit 1
"""
# Settings of Docker. A node's disk is an overlay, which cannot hold another.
CONTAINERD_STORE = {"features": {"containerd-snapshotter": True}, "storage-driver": "native"}
COMMANDS = ("sh", "cat", "sleep", "httpd", "test")
HEALTH_CHECK = {"Test": ["CMD", "test", "-e", "/www/index.html"], "Interval": 2 * 10**9, "Retries": 2}


class Layer(NamedTuple):
    diff_id: str
    blob: dict


class Registry:
    """Runs on `node`, for the whole lab."""

    def __init__(self, base: Path, node: Node) -> None:
        self.node = node
        self.address = f"{node.address}:5000"
        # The id that Docker's classic store gives each image, by the digest of its manifest.
        self.ids: dict[str, str] = {}
        self._last_manifest: dict = {}
        self._layer = self.put_layer(_root_file_system(node.path("/usr/bin/busybox").read_bytes()))
        node.write("/etc/lab-registry.passwords", f"{USER}:{PASSWORD_HASH}\n")
        registry.start(base, node, SETTINGS)

    def log_in(self, node: Node, **daemon: object) -> None:
        """Has root on the node log in. `daemon`: further settings of Docker."""
        path = "/etc/docker/daemon.json"
        settings = json.loads(node.read(path) or "{}") | {"insecure-registries": [self.address]} | daemon
        node.write(path, json.dumps(settings))
        node.script("systemctl restart docker.service")
        login = f"echo {PASSWORD} | docker login --username {USER} --password-stdin {self.address}"
        until("the login works", lambda: node.run("/bin/sh", "-c", login, check=False).returncode == 0, 20, 0.3)

    def put_layer(self, tar: bytes) -> Layer:
        return Layer(_digest(tar), self._put_blob(gzip.compress(tar, 1, mtime=0), "image.rootfs.diff.tar.gzip"))

    def publish(self, name: str, version: int, health: dict | None = None, **environment: object) -> str:
        """Points `name`, a repository with its tag, to a new stand-in, and returns the digest of its manifest."""
        variables = {"PATH": "/bin", "IMAGE": name, "VERSION": version} | environment
        return self.publish_image(name, version, variables, {"Entrypoint": ["/bin/stand-in"], "Cmd": ["serve"], "Healthcheck": health})

    def publish_all(self, names: list[str], version: int, **environment: object) -> None:
        for name in names:
            self.publish(name, version, **environment)

    def publish_image(self, name: str, version: int, variables: dict, settings: dict, *more: Layer) -> str:
        """Like `publish`, for an image with these settings, and with `more` on top of the stand-ins' layer."""
        layers = [self._layer, *more]
        settings = settings | {"Env": [f"{key}={value}" for key, value in variables.items()], "Labels": {"version": str(version)}}
        files = {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]}
        document = {"architecture": ARCHITECTURE, "os": "linux", "config": settings, "rootfs": files}
        config = self._put_blob(json.dumps(document).encode(), "container.image.v1+json")
        blobs = [layer.blob for layer in layers]
        for blob in (config, *blobs):
            self._link(name, f"_layers/{blob['digest'].replace(':', '/')}", blob["digest"])
        self._last_manifest = self._tag(name, "distribution.manifest.v2+json", {"config": config, "layers": blobs})
        digest = self._last_manifest["digest"].removeprefix("sha256:")
        self.ids[digest] = config["digest"]
        return digest

    def publish_index(self, name: str, build: int) -> None:
        """Points `name` to an index of the image that was published last, and of that `build` for another platform."""
        own = self._last_manifest
        self.publish(name, build)
        platforms = {ARCHITECTURE: own, "s390x": self._last_manifest}
        manifests = [manifest | {"platform": {"os": "linux", "architecture": cpu}} for cpu, manifest in platforms.items()]
        self._tag(name, "distribution.manifest.list.v2+json", {"manifests": manifests})
        self._last_manifest = own

    def _tag(self, name: str, kind: str, fields: dict) -> dict:
        blob = self._put_blob(json.dumps({"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.{kind}"} | fields).encode(), kind)
        for directory in (f"revisions/{blob['digest'].replace(':', '/')}", f"tags/{name.split(':')[1]}/current"):
            self._link(name, f"_manifests/{directory}", blob["digest"])
        return blob

    def _link(self, name: str, directory: str, digest: str) -> None:
        self.node.write(f"{STORAGE}/repositories/{name.split(':')[0]}/{directory}/link", digest)

    def _put_blob(self, content: bytes, kind: str) -> dict:
        digits = _digest(content).removeprefix("sha256:")
        self.node.write(f"{STORAGE}/blobs/sha256/{digits[:2]}/{digits}/data", content)
        return {"mediaType": f"{MEDIA_TYPE}.{kind}", "size": len(content), "digest": _digest(content)}


def inspect(node: Node, project: str = "") -> dict[str, dict]:
    """`docker inspect` of the containers of a Compose project, or of all, by name."""
    only = f"--filter label=com.docker.compose.project={project}" if project else ""
    found = node.enter("sh", "-ec", f"docker ps --all --quiet {only} | xargs --no-run-if-empty docker inspect", check=False)
    # An update may replace a container between the two commands.
    assert found.returncode == 0 or "no such object" in found.stderr.lower(), found.stderr
    return {container["Name"][1:]: container for container in json.loads(found.stdout or "[]")}


def versions(node: Node, project: str = "") -> dict[str, int]:
    """The version that each running container has."""
    running = {name: own for name, own in inspect(node, project).items() if own["State"]["Status"] == "running"}
    return {name: int(own["Config"]["Labels"]["version"]) for name, own in running.items()}


def _digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _root_file_system(busybox: bytes) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for folder in ("bin", "data", "etc", "tmp", "www"):
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o777
            tar.addfile(entry)
        for name, content in (("busybox", busybox), ("stand-in", PROGRAM)):
            entry = tarfile.TarInfo(f"bin/{name}")
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
        for name in COMMANDS:
            entry = tarfile.TarInfo(f"bin/{name}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(entry)
    return archive.getvalue()
