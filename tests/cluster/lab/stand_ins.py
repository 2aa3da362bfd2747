"""A registry with a password, and small images in it that stand in for real ones. Their environment says how they behave."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import platform
import tarfile
from pathlib import Path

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
# `migrate` converts the data and exits. `serve` serves its version, and `convert` first converts the data itself.
# No version starts on the data of a later one.
PROGRAM = b"""#!/bin/busybox sh
trap 'sleep ${STOP_DELAY:-0}; exit 0' TERM
[ -z "$EXIT" ] || { echo "fatal: version $VERSION does not start"; exit $EXIT; }
[ "$(cat /data/schema 2>/dev/null || echo 0)" -le $VERSION ] || { echo "fatal: the data is too new"; exit 1; }
[ $1 = serve ] || echo $VERSION > /data/schema
[ $1 != migrate ] || exit 0
sleep ${START_DELAY:-0} & wait
[ -n "$NO_PAGE" ] || echo $VERSION > /www/index.html
httpd -f -p ${PORT:-80} -h /www & wait
"""
COMMANDS = ("sh", "cat", "sleep", "httpd", "test")
HEALTH_CHECK = {"Test": ["CMD", "test", "-e", "/www/index.html"], "Interval": 2 * 10**9, "Retries": 2}


class Registry:
    """Runs on `node`, for the whole lab."""

    def __init__(self, base: Path, node: Node) -> None:
        self.node = node
        self.address = f"{node.address}:5000"
        self._files = _root_file_system(node.path("/usr/bin/busybox").read_bytes())
        self._layer = self._put_blob(gzip.compress(self._files, 1, mtime=0), "image.rootfs.diff.tar.gzip")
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

    def publish(self, name: str, version: int, health: dict | None = None, **environment: object) -> str:
        """Points `name`, a repository with its tag, to a new image, and returns that image's id."""
        variables = {"PATH": "/bin", "IMAGE": name, "VERSION": version} | environment
        settings = {
            "Env": [f"{key}={value}" for key, value in variables.items()],
            "Entrypoint": ["/bin/stand-in"],
            "Cmd": ["serve"],
            "Labels": {"version": str(version)},
            "Healthcheck": health,
        }
        architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
        layers = {"type": "layers", "diff_ids": [_digest(self._files)]}
        document = {"architecture": architecture, "os": "linux", "config": settings, "rootfs": layers}
        config = self._put_blob(json.dumps(document).encode(), "container.image.v1+json")
        kind = "distribution.manifest.v2+json"
        document = {"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.{kind}", "config": config, "layers": [self._layer]}
        manifest = self._put_blob(json.dumps(document).encode(), kind)["digest"]
        repository, tag = name.split(":")
        links = {f"_layers/{blob['digest'].replace(':', '/')}": blob["digest"] for blob in (config, self._layer)}
        links |= {f"_manifests/revisions/{manifest.replace(':', '/')}": manifest, f"_manifests/tags/{tag}/current": manifest}
        for directory, digest in links.items():
            self.node.write(f"{STORAGE}/repositories/{repository}/{directory}/link", digest)
        return config["digest"].removeprefix("sha256:")

    def _put_blob(self, content: bytes, kind: str) -> dict:
        digits = _digest(content).removeprefix("sha256:")
        self.node.write(f"{STORAGE}/blobs/sha256/{digits[:2]}/{digits}/data", content)
        return {"mediaType": f"{MEDIA_TYPE}.{kind}", "size": len(content), "digest": _digest(content)}


def inspect(node: Node, project: str = "") -> dict[str, dict]:
    """`docker inspect` of the containers of a Compose project, or of all, by name."""
    only = f"--filter label=com.docker.compose.project={project}" if project else ""
    found = node.enter("sh", "-ec", f"docker ps --all --quiet {only} | xargs --no-run-if-empty docker inspect").stdout
    return {container["Name"][1:]: container for container in json.loads(found or "[]")}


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
