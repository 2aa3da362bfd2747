"""One server with nginx, Redis, a timer's job and a Compose project, and what can be read of it without lockkeeper."""

from __future__ import annotations

import json
import re
import subprocess
import threading
from dataclasses import dataclass, field

from lab import host
from lab.crowded import LIBRARY_FILE, Crowd
from lab.fleet import Lab
from lab.node import Node
from lab.stand_ins import Registry

from .disk import MEGABYTES, Disk
from .publisher import SHOP, number_of
from .setup import Setup

# The lab gives a node the next address.
_NUMBERING = threading.Lock()
PROJECT, CONTAINER = "/srv/shop", "shop-web-1"
# Debian 12 has only Compose 1.
COMPOSE = f'cd {PROJECT}; compose() {{ $(command -v docker-compose || echo docker compose) "$@"; }}; compose'
# On a crowded server, Apache has port 80.
NGINX_PORT, SHOP_PORT, REDIS_PORT, APP_PORT = 8000, 8080, 6379, 3001
# A file system of its own, which can be filled.
SMALL_DISK = "/var/lib/lockkeeper-executor"
APT = "DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=20 -o Dpkg::Options::=--force-confold"
# The times that a night has no room for. The checks come from `Site.check`.
SETTINGS = """
check = {{ first = "6h", interval = "6h" }}
drain.wait = "0s"
fleet_lock.interval = "2s"
verify = {{ grace = "20s", settle = "3s", timeout = "60s", fail_fast = "8s" }}
containers = {{ update = ["{registry}/*"], start_cycle = true }}
"""
PROBES = f"""
[[probe]]
name = "nginx"
http = "http://127.0.0.1:{NGINX_PORT}/"
[[probe]]
name = "redis-server"
command = ["/usr/bin/redis-cli", "ping"]
"""
UNITS = {
    "report.service": "[Service]\nExecStart=/bin/sh /var/lib/report/script\n",
    "report.timer": "[Timer]\nOnActiveSec=5s\nOnUnitInactiveSec=10s\nAccuracySec=1s\n[Install]\nWantedBy=timers.target\n",
}
COMPOSE_FILE = """
services:
  web:
    image: {registry}/shop:1
    container_name: {container}
    restart: unless-stopped
    ports: ["{port}:80"]
    volumes: ["./data:/data"]
"""
START = f"""
printf '%s\\n' 'bind *' 'protected-mode no' 'appendonly yes' 'appendfsync always' >> /etc/redis/redis.conf
systemctl restart redis-server
systemctl enable --now report.timer
{COMPOSE} up --detach
touch --date='1 hour ago' /var/lib/dpkg/status /var/lib/dpkg/updates
"""


@dataclass(frozen=True)
class Change:
    """A version that dpkg has begun to unpack, or an image that has begun to run."""

    name: str
    old: int
    new: int


@dataclass(eq=False)
class Server:
    name: str
    groups: tuple[str, ...]
    # The packages that the publisher updates.
    watched: list[str]
    node: Node = field(init=False)
    disk: Disk = field(init=False)
    crowd: Crowd | None = None
    boots_of_setup: int = 0
    # The ports of the apps that a person has started, by their names.
    apps: dict[str, int] = field(default_factory=dict)
    # The files that a new installation gets again.
    settings: dict[str, str] = field(default_factory=dict)

    def install(self, lab: Lab, registry: Registry, setup: Setup) -> None:
        """Sets up a new machine under this name. lockkeeper is installed, but not set up."""
        with _NUMBERING:
            node = lab.node(f"{self.name}.{len(lab.nodes)}", setup.base)
        node.write("/etc/hostname", f"{self.name}\n")
        node.path("/etc/systemd/system/nginx.service").unlink()
        node.path("/etc/nginx/sites-enabled/default").unlink()
        node.write("/etc/nginx/conf.d/site.conf", f"server {{ listen {NGINX_PORT}; return 200; }}\n")
        disk = Disk(node.part(SMALL_DISK, MEGABYTES))
        node.write("/etc/lockkeeper/conf.d/51-own.toml", 'services.never = ["redis*"]\n' * setup.exempt + PROBES * setup.probes)
        node.write("/etc/lockkeeper/conf.d/50-short.toml", SETTINGS.format(registry=registry.address))
        for path, text in self.settings.items():
            node.write(path, text)
        for name, text in UNITS.items():
            node.write(f"/etc/systemd/system/{name}", text)
        node.write("/var/lib/report/script", "")
        node.write(f"{PROJECT}/compose.yml", COMPOSE_FILE.format(registry=registry.address, port=SHOP_PORT, container=CONTAINER))
        crowd = Crowd(lab, node) if setup.crowded else None
        if crowd:
            node.write(LIBRARY_FILE, crowd.library())
        node.start()
        node.wait_up(180)
        registry.log_in(node)
        node.script(START)
        if crowd:
            node.script(f"ufw allow {NGINX_PORT},{SHOP_PORT},{REDIS_PORT},{APP_PORT}/tcp")
            crowd.set_up_services()
        self.node, self.disk, self.crowd, self.boots_of_setup, self.apps = node, disk, crowd, node.boots, {}

    def switch_on(self) -> None:
        """lockkeeper had no part in this boot, so it need not miss the apps."""
        self.apps.clear()
        if not self.node.powered:
            self.node.start()
        self.node.wait_up(180)

    def type(self, script: str, timeout: float = 120) -> subprocess.CompletedProcess | None:
        """Runs commands as a person would, who waits for a reboot and tries again. Returns `None` if they fail."""
        while self.node.powered:
            self.node.wait_up(180)
            boot = self.node.boot_id
            try:
                return self.node.run("/bin/sh", "-c", script, timeout=timeout)
            except (host.CommandFailed, subprocess.TimeoutExpired):
                if self.node.boot_id == boot and self.ask("systemctl", "is-system-running") in ("running", "degraded"):
                    break
        return None

    def ask(self, *command: str) -> str:
        """Returns what a command prints, or nothing while the machine is down."""
        try:
            return self.node.enter(*command, check=False).stdout.strip()
        except (host.CommandFailed, subprocess.TimeoutExpired):
            return ""

    def configure(self, path: str, text: str) -> bool:
        """Returns whether the agent has read the file, or will at its next boot."""
        self.settings[path] = text
        self.node.write(path, text)
        return bool(self.type("systemctl reload lockkeeperd")) or not self.node.powered

    def packages(self, also_unfinished: bool = False) -> dict[str, int]:
        """The number of each package's release, if it is completely installed."""
        versions = self.node.versions(self.watched) if self.node.boot_id else {}
        return {name: number_of(version.split()[0]) for name, version in versions.items() if also_unfinished or "(" not in version}

    def installed(self) -> dict[str, int]:
        """The same, with the image that the shop's container has."""
        found = self.packages()
        for shop in json.loads(self.ask("docker", "container", "inspect", CONTAINER) or "[]"):
            found[SHOP] = int(shop["Config"]["Labels"]["version"])
        return found

    def changes(self) -> tuple[list[Change], list[Change]]:
        """All changes so far of the packages, and of the image."""
        upgrades = re.findall(r" upgrade (\S+):\S+ (\S+) (\S+)", self.node.read("/var/log/dpkg.log") or "")
        started = [int(line) for line in (self.node.read(f"{PROJECT}/data/started") or "").split()]
        return (
            [Change(name, number_of(old), number_of(new)) for name, old, new in upgrades if name in self.watched],
            [Change(SHOP, old, new) for old, new in zip(started, started[1:], strict=False) if old != new],
        )
