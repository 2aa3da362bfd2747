"""Compose projects that have the shapes of well-known ones, with the images of `stand_ins`."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass

from .node import Node
from .stand_ins import inspect


@dataclass(frozen=True)
class Shape:
    """A project in `/srv/NAME`. In its files, `REGISTRY` stands for the registry's address, and `-> PATH` for a link."""

    name: str
    files: dict[str, str]
    # The first is the one that gets a bad version.
    images: list[str]
    options: str = ""

    def start(self, node: Node, registry: str) -> None:
        """Writes the project's files, and starts it."""
        for path, text in self.files.items():
            node.write(f"/srv/{self.name}/{path}", text.replace("REGISTRY", registry))
            if text.startswith("-> "):
                node.script(f"ln -sf {text[3:]} /srv/{self.name}/{path}")
        self._compose(node, "up --detach")

    def update_by_hand(self, node: Node) -> None:
        """Does what the project's own manual would say."""
        self._compose(node, "pull", "up --detach")

    def _compose(self, node: Node, *commands: str) -> None:
        # The nodes have no buildx.
        start = f"cd /srv/{self.name}; exec >&2; export HOME=/root DOCKER_BUILDKIT=0"
        node.script("; ".join([start, *(f"docker compose {self.options} {command}" for command in commands)]))


HEALTH_CHECK = "{test: [CMD, test, -e, /www/index.html], interval: 2s}"
NEXTCLOUD = f"""
services:
  db:
    image: REGISTRY/mariadb:lts
    restart: always
    env_file: [db.env]
    volumes: ["db:/var/lib/mysql"]
    healthcheck: {HEALTH_CHECK}
  app:
    image: REGISTRY/nextcloud:fpm
    restart: always
    env_file: [db.env]
    volumes: ["nextcloud:/var/www/html", /tmp/sessions]
    depends_on: {{db: {{condition: service_healthy}}}}
  cron:
    image: REGISTRY/nextcloud:fpm
    restart: always
    volumes: ["nextcloud:/var/www/html"]
    depends_on: [db]
  web:
    image: REGISTRY/nginx:stable
    restart: always
    ports: ["8101:80"]
    depends_on: {{app: {{condition: service_started, restart: true}}}}
volumes: {{db: {{}}, nextcloud: {{}}}}
"""
GITLAB = f"""
services:
  gitlab:
    image: REGISTRY/gitlab/gitlab-ce:latest
    container_name: gitlab
    hostname: gitlab.example.com
    restart: always
    shm_size: 256m
    environment:
      GITLAB_OMNIBUS_CONFIG: |
        external_url 'https://gitlab.example.com'
        gitlab_rails['lfs_enabled'] = true
    ports: ["8102:80"]
    volumes: ["$GITLAB_HOME/config:/etc/gitlab", "${{PWD}}/logs:/var/log/gitlab"]
    healthcheck: {HEALTH_CHECK}
"""
IMMICH = """
name: immich
services:
  server:
    image: REGISTRY/immich/server:${IMMICH_VERSION:-release}
    env_file: [.env]
    ports: ["8103:80"]
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    image: REGISTRY/immich/migrate:${IMMICH_VERSION:-release}
    command: migrate
    volumes: ["./schema:/data"]
  machine-learning:
    image: REGISTRY/immich/machine-learning:${IMMICH_VERSION:-release}
    extends: {file: hwaccel.ml.yml, service: cpu}
    env_file: [.env]
    deploy: {replicas: 2}
"""
TRAEFIK = """
include: [apps/whoami.yml]
services:
  traefik:
    image: REGISTRY/traefik:v3
    restart: unless-stopped
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    networks: [default, outside]
  dashboard:
    image: REGISTRY/whoami:latest
    profiles: [dashboard]
  debug:
    image: REGISTRY/busybox:latest
    profiles: [debug]
networks: {outside: {}}
"""
WHOAMI = """
services:
  whoami:
    image: REGISTRY/whoami:latest
    restart: unless-stopped
    labels: ["traefik.http.routers.whoami.rule=Host(`whoami.example.com`)"]
"""
VPN = f"""
services:
  vpn:
    image: REGISTRY/gluetun:latest
    cap_add: [NET_ADMIN]
    ports: ["8105:81"]
    healthcheck: {HEALTH_CHECK}
  client:
    image: REGISTRY/client:latest
    network_mode: service:vpn
    environment: [PORT=81]
    depends_on: {{vpn: {{condition: service_healthy}}}}
"""
SHAPES = [
    Shape("gitlab", {"compose.yml": GITLAB, "prod.env": "GITLAB_HOME=/srv/gitlab\n"}, ["gitlab/gitlab-ce:latest"], "--env-file prod.env"),
    Shape(
        "immich",
        {"docker-compose.yml": IMMICH, ".env": "IMMICH_VERSION=v2\n", "hwaccel.ml.yml": "services: {cpu: {init: true}}\n"},
        ["immich/migrate:v2", "immich/server:v2", "immich/machine-learning:v2"],
    ),
    Shape("nextcloud", {"compose.yaml": NEXTCLOUD, "db.env": "MYSQL_PASSWORD=secret\n"}, ["nextcloud:fpm"]),
    Shape(
        "traefik",
        {"compose.yml": TRAEFIK, "compose.override.yml": "services: {traefik: {ports: ['8104:80']}}\n", "apps/whoami.yml": WHOAMI},
        ["traefik:v3", "whoami:latest"],
        "--profile dashboard",
    ),
    Shape("vpn", {"compose.yml": VPN}, ["gluetun:latest"]),
]
# These never get a new version.
STABLE_IMAGES = ["mariadb:lts", "nginx:stable", "busybox:latest", "client:latest"]


def assert_equal(node: Node, twin: Node) -> None:
    """Both have the same containers, with the same settings."""
    ours, theirs = (_settings(inspect(own)) for own in (node, twin))
    assert ours.keys() == theirs.keys(), ours.keys() ^ theirs.keys()
    for name, parts in ours.items():
        for key, value in parts.items():
            assert value == theirs[name][key], (name, key, value, theirs[name][key])


def _settings(containers: dict[str, dict]) -> dict[str, dict]:
    """What `docker inspect` says of each container, without ids, times and addresses, and with lists in one order."""
    names = {own["Id"]: name for name, own in containers.items()}

    def comparable(own: dict) -> dict:
        labels = own["Config"]["Labels"]
        # Both contain ids: that of the replaced container, and that of a network's owner.
        labels.pop("com.docker.compose.replace", None)
        labels["com.docker.compose.depends_on"] = labels.get("com.docker.compose.depends_on", "").split(",")
        if own["HostConfig"]["NetworkMode"].startswith("container:"):
            del labels["com.docker.compose.config-hash"]
        if "/" not in own["Config"]["Image"]:  # each machine has built its own
            own["Image"] = labels["com.docker.compose.image"] = ""
        networks = {name: network["Aliases"] for name, network in own["NetworkSettings"]["Networks"].items()}
        parts = {key: own[key] for key in ("Image", "Config", "HostConfig", "Mounts")}
        text = json.dumps(parts | {"Networks": networks, "Status": own["State"]["Status"]})
        for full_id, name in names.items():
            text = text.replace(full_id, name).replace(full_id[:12], name)
        return _in_order(json.loads(re.sub(r"(?<!sha256:)(?<!hash\": \")\b[0-9a-f]{64}\b", "ID", text)))

    return {name: comparable(own) for name, own in containers.items()}


def _in_order(value: object) -> object:
    if isinstance(value, dict):
        return {key: _in_order(own) for key, own in value.items()}
    # Docker turns some missing lists into empty ones when it is restarted.
    return sorted(map(_in_order, value), key=str) or None if isinstance(value, list) else value
