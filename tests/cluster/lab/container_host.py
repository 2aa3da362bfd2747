"""One machine, by default Debian 13, with Docker and a registry, for cases that update its containers."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator

from . import workloads
from .cases import SETTINGS, Cases, quick
from .fleet import CONFIG, Lab
from .repo import Kind
from .stand_ins import PASSWORD, USER, Registry, versions

PLAIN = {"lab-plain": Kind.PLAIN}
OWN_CONFIG = "/etc/lockkeeper/conf.d/case.toml"
HOOK = "/etc/lockkeeper/hooks.d/pre-containers/backup"
ROLLED_BACK, OUT_OF_SERVICE = 7, 8
# Each line is ten times the one before.
EXPANDING_YAML = "x-0: &a0 [text]\n" + "".join(f"x-{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]\n" for n in range(1, 8))


class Host(Cases):
    """A machine with Docker and its own registry. Each case begins without containers."""

    def __init__(self, lab: Lab, suite: str = "trixie") -> None:
        self.lab = lab
        [self.node] = lab.boot(["server"], members=0, with_workloads=False, engines=True, suite=suite)
        if suite == "trixie":
            workloads.configure_podman(self.node)
        # Asking an idle Podman takes longer than all else.
        self.node.script("systemctl mask --now podman.socket >&2")
        self.registry = Registry(lab.dir, self.node)
        self.registry.log_in(self.node, **{"live-restore": True})
        self.publish = self.registry.publish
        lab.offer("1.0", PLAIN)
        lab.install([self.node], ["lockkeeper", *PLAIN])
        self.node.write(CONFIG, SETTINGS.format(lock='strategy = "reboot"', verify=f'{quick(4)}fail_fast = "2s"'))

    def _return_to_steady(self) -> None:
        super()._return_to_steady()
        remove_all = "docker ps --all --quiet | xargs --no-run-if-empty docker rm --force; docker network prune --force"
        self.node.script(f"exec >&2; rm -f {HOOK}; {remove_all}")
        self.node.rebootctl("resume", check=False)
        self.set()

    def set(self, more: str = "") -> None:
        """Updates the registry's images, with `more` after that key."""
        self.node.write(OWN_CONFIG, f'[containers]\nupdate = ["{self.registry.address}/*"]\n{more}\n')
        self.node.run("systemctl", "reload", "lockkeeperd.service")

    def project(self, name: str, services: dict[str, str], parent: str = "/srv", run_as: str = "") -> None:
        """Starts a project. Each service is given as its image, followed by further YAML."""
        lines = [f"  {service}: {{image: {self.registry.address}/{text}}}\n" for service, text in services.items()]
        self.node.write(f"{parent}/{name}/compose.yml", f"services:\n{''.join(lines)}")
        self.node.script(f"cd {parent}/{name}; docker compose pull >&2; {run_as} docker compose up --detach --wait >&2")

    @contextlib.contextmanager
    def quadlet(self, name: str, more: str = "") -> Iterator[Callable[[], str]]:
        """Runs the image `name`:1 with Podman. Yields a function that returns its container's status and version."""
        node, address = self.node, self.registry.address
        node.write("/etc/containers/registries.conf.d/own.conf", f'[[registry]]\nlocation = "{address}"\ninsecure = true\n')
        unit = f"[Container]\nImage={address}/{name}:1\nContainerName={name}\nNetwork=none\n{more}"
        node.write(f"/etc/containers/systemd/{name}.container", unit)
        node.script(f"exec >&2; podman login -u {USER} -p {PASSWORD} {address}; systemctl unmask podman.socket; systemctl start {name}")
        try:
            yield lambda: node.script("podman inspect --format '{{.State.Status}} {{.Config.Labels.version}}' " + name).strip()
        finally:
            node.script(f"exec >&2; systemctl stop {name}; podman logout {address}; systemctl mask --now podman.socket")

    def apply(self, exit_code: int = 0) -> str:
        done = self.node.run("rebootctl", "apply", "--wait", check=False, timeout=180)
        assert done.returncode == exit_code, (done.stdout, done.stderr)
        return done.stdout

    def says(self, *command: str) -> str:
        return self.node.rebootctl(*command, check=False).stdout

    def roll_back(self, *arguments: str) -> str:
        return self.node.rebootctl("rollback", "--yes", "--now", "--wait", *arguments).stdout

    def versions(self) -> dict[str, int]:
        return versions(self.node)

    def expect(self, expected: dict[str, int]) -> None:
        assert versions(self.node) == expected, versions(self.node)

    def upkeep(self, container: str) -> tuple[bool, str]:
        rows = json.loads(self.says("workloads", "--json"))["images"]
        return next((row["updated"], row["text"]) for row in rows if row["name"].split()[1] == container)
