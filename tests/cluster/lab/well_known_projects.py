"""The shapes of the official Compose files of 15 well-known projects, with the images of `stand_ins`.

Each keeps what is peculiar about its files and about how it is started, and drops the rest. All fit on one node: they share no image,
port or container name. Compose's name for each project is the name of its `Shape`. A service that migrates writes `schema/schema`.
"""

from __future__ import annotations

from .compose_shapes import HEALTH_CHECK, Shape

MAILCOW = """
services:
    unbound-mailcow:
      image: REGISTRY/mailcow/unbound:1
      restart: always
      tty: true
      networks: {mail: {ipv4_address: "${IPV4_NETWORK:-192.0.2}.30", aliases: [unbound]}}
    dovecot-mailcow:
      image: REGISTRY/mailcow/dovecot:2
      restart: always
      dns: ["${IPV4_NETWORK:-192.0.2}.30"]
      environment: ["DBPASS=${DBPASS}", "REPLICA=${REPLICA:-}"]
      labels:
        jobs.purge: "sh -c \\"[ -n $${REPLICA} ] || purge\\""
      ports: ["${ADMIN_PORT:-127.0.0.1:8400}:80"]
      networks: {mail: {ipv4_address: "${IPV4_NETWORK:-192.0.2}.29"}}
    nginx-mailcow:
      image: REGISTRY/mailcow/nginx:1
      restart: always
      depends_on: [dovecot-mailcow]
      volumes: ["./data/web:/web:ro,z"]
      ports: ["${HTTP_BIND:-}:${HTTP_PORT}:80"]
      networks: [mail]
networks:
  mail:
    driver_opts: {com.docker.network.bridge.name: br-mailcow}
    ipam: {config: [{subnet: "${IPV4_NETWORK:-192.0.2}.16/28"}]}
"""
MAILCOW_SETTINGS = "# Generated.\nCOMPOSE_PROJECT_NAME=mailcow\nDBPASS=secret\nHTTP_BIND=\nHTTP_PORT=8401\n"
PAPERLESS = """
version: "3.4"
services:
  broker: {image: "REGISTRY/paperless/redis:8", restart: unless-stopped, volumes: ["queue:/var/lib/redis"]}
  db: {image: "REGISTRY/paperless/postgres:17", restart: unless-stopped, volumes: ["db:/var/lib/postgresql"]}
  webserver:
    image: REGISTRY/paperless/paperless-ngx:latest
    pull_policy: missing
    restart: unless-stopped
    depends_on: [db, broker]
    env_file: docker-compose.env
    ports: ["8402:80"]
    volumes: ["./consume:/consume"]
volumes:
  queue:
  db:
"""
MASTODON = """
services:
  db:
    image: REGISTRY/mastodon/postgres:14-alpine
    restart: always
    shm_size: 128mb
    volumes: ["./postgres:/var/lib/postgresql/data"]
    networks: [inside]
  # search:
  #   image: REGISTRY/mastodon/elasticsearch:7
  web:
    # build: .
    image: REGISTRY/mastodon/mastodon:v4
    restart: always
    env_file: .env.production
    ports: ['127.0.0.1:8403:80']
    depends_on:
      - db
      # - search
    networks: [outside, inside]
  sidekiq:
    image: REGISTRY/mastodon/mastodon:v4
    restart: always
    command: serve
    env_file: .env.production
    depends_on: [db]
    networks: [outside, inside]
networks:
  outside:
  inside: {internal: true}
"""
IMMICH = """
name: immich
services:
  immich-server:
    container_name: immich_server
    image: REGISTRY/immich/immich-server:${IMMICH_VERSION:-release}
    restart: always
    env_file: [.env]
    volumes: ["${UPLOAD_LOCATION}:/upload"]
    ports: ["8404:80"]
    depends_on: [database]
    healthcheck: {disable: false}
  immich-machine-learning:
    container_name: immich_machine_learning
    image: REGISTRY/immich/immich-machine-learning:${IMMICH_VERSION:-release}
    extends: {file: hwaccel.ml.yml, service: cpu}
    restart: always
    env_file: [.env]
  database:
    container_name: immich_postgres
    image: REGISTRY/immich/postgres:14
    restart: always
    volumes: ["${DB_DATA_LOCATION}:/var/lib/postgresql/data"]
"""
PLAUSIBLE = f"""
services:
  plausible_events_db:
    image: REGISTRY/plausible/clickhouse:24-alpine
    restart: always
    ulimits: {{nofile: {{soft: 1024, hard: 1024}}}}
    volumes: ["./clickhouse/logs.xml:/etc/clickhouse/logs.xml:ro"]
    healthcheck: {HEALTH_CHECK}
  plausible_migrate:
    image: REGISTRY/plausible/migrate:v3
    command: migrate
    volumes: ["./schema:/data"]
    depends_on: {{plausible_events_db: {{condition: service_healthy}}}}
  plausible:
    image: REGISTRY/plausible/community-edition:v3
    restart: always
    environment: ["BASE_URL=${{BASE_URL}}", SECRET_KEY_BASE, MAILER_NAME]
    depends_on: {{plausible_migrate: {{condition: service_completed_successfully}}}}
"""
JITSI = """
services:
    web:
        image: REGISTRY/jitsi/web:${JITSI_IMAGE_VERSION:-stable}
        restart: ${RESTART_POLICY:-unless-stopped}
        ports: ['${HTTP_PORT}:80']
        volumes: ['${CONFIG}/web:/config:Z']
        environment: [PUBLIC_URL, ENABLE_AUTH]
        networks:
            meet.jitsi:
    prosody:
        image: REGISTRY/jitsi/prosody:${JITSI_IMAGE_VERSION:-stable}
        restart: ${RESTART_POLICY:-unless-stopped}
        expose: ['${XMPP_PORT:-5222}']
        networks:
            meet.jitsi: {aliases: ['${XMPP_SERVER:-xmpp.meet.jitsi}']}
networks:
    meet.jitsi:
"""
JIGASI = """
services:
    jigasi:
        image: REGISTRY/jitsi/jigasi:${JITSI_IMAGE_VERSION:-stable}
        restart: ${RESTART_POLICY:-unless-stopped}
        ports: ['8407:80/udp']
        depends_on: [prosody]
        networks:
            meet.jitsi:
"""
N8N = f"""
volumes: {{files: }}
x-n8n: &n8n
  image: REGISTRY/n8n/n8n
  restart: always
  environment: ["ENCRYPTION_KEY=${{ENCRYPTION_KEY}}"]
  links: [postgres]
  volumes: ["files:/home/node"]
  depends_on: {{postgres: {{condition: service_healthy}}}}
services:
  postgres:
    image: REGISTRY/n8n/postgres:16
    restart: always
    healthcheck: {HEALTH_CHECK}
  n8n:
    <<: *n8n
    ports:
      - 8408:80
  n8n-worker:
    <<: *n8n
    command: serve
    depends_on: [n8n]
"""
ERPNEXT = """
version: "3"
services:
  configurator:
    image: REGISTRY/erpnext/erpnext:v15
    command: migrate
    deploy: {restart_policy: {condition: none}}
    environment:
      STEPS: >
        configure --database $$DB_HOST;
        configure --queue "redis://$${QUEUE}";
    volumes: ["sites:/sites"]
  create-site:
    image: REGISTRY/erpnext/erpnext:v15
    command: migrate
    deploy: {restart_policy: {condition: none}}
    volumes: ["sites:/sites", "./schema:/data"]
  db:
    image: REGISTRY/erpnext/mariadb:10.6
    deploy: {restart_policy: {condition: on-failure}}
  frontend:
    image: REGISTRY/erpnext/erpnext:v15
    pull_policy: ${PULL_POLICY:-always}
    deploy: {restart_policy: {condition: on-failure}}
    volumes: ["sites:/sites"]
    ports: ["8409:80"]
volumes:
  sites:
"""
ZAMMAD = """
---
x-shared:
  application: &application
    image: ${IMAGE_REPO:-REGISTRY/zammad/zammad}:${VERSION:-6}
    restart: ${RESTART:-always}
    environment: &environment
      DATABASE_OPTIONS: ${DATABASE_OPTIONS:-?pool=5}
      STORAGE_URL:
    depends_on: [zammad-postgresql]
services:
  zammad-init:
    <<: *application
    command: [migrate]
    restart: on-failure
    user: 0:0
    volumes: ["./schema:/data"]
  zammad-railsserver:
    <<: *application
    command: [serve]
  zammad-nginx:
    <<: *application
    environment: {<<: *environment, UPSTREAM: zammad-railsserver}
    ports: ["${NGINX_EXPOSE_PORT:-8410}:80"]
    depends_on: [zammad-railsserver]
  zammad-postgresql:
    image: REGISTRY/zammad/postgres:${POSTGRES_TAG:-17-alpine}
    restart: ${RESTART:-always}
"""
NEXTCLOUD = """
services:
  db: {image: "REGISTRY/nextcloud/postgres:alpine", restart: always, env_file: [db.env], volumes: ["db:/var/lib/postgresql/data:Z"]}
  app:
    image: REGISTRY/nextcloud/nextcloud:fpm-alpine
    restart: always
    env_file: [db.env]
    volumes: ["html:/var/www/html:z"]
    depends_on: [db, proxy]
  cron:
    image: REGISTRY/nextcloud/nextcloud:fpm-alpine
    restart: always
    volumes: ["html:/var/www/html:z"]
    depends_on: [db]
  proxy:
    build: ./proxy
    restart: always
    environment: [VIRTUAL_HOST=]
    labels: [proxy.without-a-value]
    volumes: ["html:/var/www/html:z,ro"]
    ports: ["8411:80"]
volumes: {db: , html: }
"""
AUTHENTIK = f"""
---
services:
  postgresql:
    image: REGISTRY/authentik/postgres:16-alpine
    restart: unless-stopped
    env_file: [.env]
    environment:
      POSTGRES_PASSWORD: ${{PG_PASS:?set a password for the database}}
    healthcheck: {HEALTH_CHECK}
  server:
    image: ${{AUTHENTIK_IMAGE:-REGISTRY/authentik/server}}:${{AUTHENTIK_TAG:-2025.6}}
    restart: unless-stopped
    command: serve
    env_file: [.env]
    ports: ["${{COMPOSE_PORT_HTTP:-9000}}:80"]
    depends_on: {{postgresql: {{condition: service_healthy}}}}
  worker:
    image: ${{AUTHENTIK_IMAGE:-REGISTRY/authentik/server}}:${{AUTHENTIK_TAG:-2025.6}}
    restart: unless-stopped
    command: serve
    env_file: [.env]
    volumes: ["./certs:/certs"]
    depends_on: {{postgresql: {{condition: service_healthy}}}}
"""
NETBOX = f"""
services:
  netbox: &netbox
    image: REGISTRY/netbox/netbox:${{VERSION-v4.4}}
    env_file: env/netbox.env
    volumes: ["./configuration:/etc/netbox:z,ro"]
    depends_on: [redis]
    healthcheck: {HEALTH_CHECK}
  netbox-worker:
    <<: *netbox
    command: [serve]
    depends_on: {{netbox: {{condition: service_healthy}}}}
  redis:
    image: REGISTRY/netbox/redis:7
    env_file: env/redis.env
    environment:
      - ARGUMENTS=--requirepass $$REDIS_PASSWORD # Not for Compose to expand.
"""
SENTRY = """
x-restart: &restart {restart: unless-stopped}
x-local: &local {pull_policy: never}
x-started: &started {condition: service_started}
services:
  web:
    <<: [*restart, *local]
    image: sentry-web-local
    platform: ${DOCKER_PLATFORM:-}
    build: {context: ./sentry, args: [SENTRY_IMAGE]}
    environment:
      RETENTION_DAYS:
    ports: ["$SENTRY_BIND:80/tcp"]
    depends_on: {postgres: {<<: *started}}
  postgres:
    <<: *restart
    image: "REGISTRY/sentry/postgres:14"
    command: [
      # A comment inside the list.
      "serve",
    ]
    volumes: [{type: bind, source: ./sentry, target: /opt/sentry, read_only: true}]
  snuba-api:
    <<: *restart
    image: "$SNUBA_IMAGE"
    profiles: [feature-complete]
  geoipupdate:
    image: REGISTRY/sentry/geoipupdate:v6
    command: migrate
"""
SENTRY_SETTINGS = """
COMPOSE_PROFILES=errors-only
SENTRY_IMAGE=REGISTRY/sentry/sentry:nightly
SNUBA_IMAGE=REGISTRY/sentry/snuba:nightly
SENTRY_BIND=9000
RETENTION_DAYS=90
"""
ZABBIX = """
include: [compose_databases.yaml]
services:
 server-db-init:
  extends: {file: compose_components.yaml, service: base}
  image: "${SERVER_IMAGE}:${OS}-${RELEASE}"
  command: migrate
  restart: "no"
  read_only: true
  volumes: ["./schema:/data"]
  depends_on: [postgres-server]
 zabbix-server:
  extends: {file: compose_components.yaml, service: server}
  image: "${SERVER_IMAGE}:${OS}-${RELEASE}"
  depends_on: {server-db-init: {condition: service_completed_successfully}}
 zabbix-agent:
  extends: {file: compose_components.yaml, service: base}
  image: "REGISTRY/zabbix/agent:${OS}-${RELEASE}"
  profiles: [full, all]
networks:
 default: {ipam: {config: [{subnet: "${SUBNET}"}]}}
secrets:
 POSTGRES_PASSWORD: {file: "${ENV_VARS_DIRECTORY}/.POSTGRES_PASSWORD"}
"""
ZABBIX_COMPONENTS = """
services:
 base:
  init: true
  restart: "${RESTART_POLICY}"
  attach: false
  tmpfs: /tmp
  env_file:
   - path: ${ENV_VARS_DIRECTORY}/.env_srv
     required: true
   - path: ${ENV_VARS_DIRECTORY}/.env_srv_override
     required: false
 server:
  extends: {service: base}
  secrets: [POSTGRES_PASSWORD]
  ports: [{name: trapper, target: 80, published: "${SERVER_PORT}", protocol: tcp}]
"""
ZABBIX_DATABASES = """
services:
 postgres-server:
  image: REGISTRY/zabbix/postgres:17-alpine
  restart: "${RESTART_POLICY}"
  env_file: ["${ENV_VARS_DIRECTORY}/.env_db_pgsql"]
  volumes: ["${DATA_DIRECTORY}/postgresql:/var/lib/postgresql/data:rw"]
 db-data:
  image: REGISTRY/zabbix/busybox
  command: migrate
  volumes: ["${DATA_DIRECTORY}/postgresql:/var/lib/postgresql/data:rw"]
"""
ZABBIX_SETTINGS = """
OS=alpine
MAJOR=7.4
RELEASE=${MAJOR}-latest
SERVER_IMAGE=REGISTRY/zabbix/server-pgsql
SERVER_PORT=8415
RESTART_POLICY=unless-stopped
SUBNET=192.0.2.32/28
ENV_VARS_DIRECTORY=./env_vars
DATA_DIRECTORY=./zbx_env
"""
PI_HOLE = """
services:
  pihole:
    container_name: pihole
    image: REGISTRY/pihole/pihole:latest
    restart: unless-stopped
    network_mode: bridge
    ports: ["8416:80/tcp", "8416:80/udp"]
    cap_add: [NET_ADMIN]
    environment:
      HOSTS: |-
        192.0.2.100 printer
        192.0.2.101 scanner
    volumes: ['./etc-pihole/:/etc/pihole/']
  unbound:
    container_name: unbound
    image: REGISTRY/pihole/unbound:latest
    restart: unless-stopped
    network_mode: service:pihole
    environment: {PORT: 5335}
"""


def _project(name: str, files: dict[str, str], images: str, options: str = "") -> Shape:
    """`images`: separated by spaces, and without the `NAME/` in front."""
    return Shape(name, files, [f"{name}/{image}" for image in images.split()], options)


PROJECTS: list[Shape] = [
    # `.env` is a symbolic link. Static addresses, a named bridge, `$$` in a label, and a port whose address is empty.
    _project(
        "mailcow",
        {"docker-compose.yml": MAILCOW, "mailcow.conf": MAILCOW_SETTINGS, ".env": "-> mailcow.conf"},
        "dovecot:2 nginx:1 unbound:1",
    ),
    # One file of variables is for Compose, and another for the container. The obsolete `version` causes a warning.
    _project(
        "paperless",
        {"docker-compose.yml": PAPERLESS, ".env": "COMPOSE_PROJECT_NAME=paperless\n", "docker-compose.env": "#OCR_LANGUAGE=eng\n"},
        "paperless-ngx:latest postgres:17 redis:8",
    ),
    # Two networks, of which one is internal. A service and a `build` are commented out.
    _project("mastodon", {"docker-compose.yml": MASTODON, ".env.production": "DB_HOST=db\nDB_PASS=\n"}, "mastodon:v4 postgres:14-alpine"),
    # Fixed container names, and paths of mounts from `.env`, which is also an `env_file`. It extends an empty service.
    _project(
        "immich",
        {
            "docker-compose.yml": IMMICH,
            "hwaccel.ml.yml": "services:\n  cpu: {}\n",
            ".env": "UPLOAD_LOCATION=./library\nDB_DATA_LOCATION=./postgres\nIMMICH_VERSION=release\n",
        },
        "immich-server:release immich-machine-learning:release postgres:14",
    ),
    # The port is in an override file, and variables without a value pass through. Unlike the original, it migrates in its own service.
    _project(
        "plausible",
        {
            "compose.yml": PLAUSIBLE,
            "compose.override.yml": "services: {plausible: {ports: ['8405:80']}}\n",
            "clickhouse/logs.xml": "<clickhouse/>\n",
            ".env": "BASE_URL=https://plausible.example.com\nSECRET_KEY_BASE=c2Vj/cmV0+Cg==\n",
        },
        "community-edition:v3 migrate:v3 clickhouse:24-alpine",
    ),
    # A second `-f` adds a service. A mount begins with `~`, and the network's name has a dot.
    _project(
        "jitsi",
        {"docker-compose.yml": JITSI, "jigasi.yml": JIGASI, ".env": "CONFIG=~/.jitsi-meet-cfg\nHTTP_PORT=8406\n"},
        "web:stable prosody:stable jigasi:stable",
        "-f docker-compose.yml -f jigasi.yml",
    ),
    # An image without a tag, `links`, and a merged anchor whose `depends_on` is replaced.
    _project("n8n", {"docker-compose.yml": N8N, ".env": "ENCRYPTION_KEY='a$b #c'\n"}, "n8n:latest postgres:16"),
    # Nothing waits for the two one-shot services. Restart policies are below `deploy`. `-p` overrides the name in `.env`.
    _project("erpnext", {"pwd.yml": ERPNEXT, ".env": "COMPOSE_PROJECT_NAME=frappe\n"}, "erpnext:v15 mariadb:10.6", "-p erpnext -f pwd.yml"),
    # The migration has `restart: on-failure`, and nothing waits for it. Nested anchors, and an image made of defaults.
    _project("zammad", {"docker-compose.yml": ZAMMAD}, "zammad:6 postgres:17-alpine"),
    # The proxy is built locally and has no `image`. The application depends on it.
    _project(
        "nextcloud",
        {
            "compose.yaml": NEXTCLOUD,
            "db.env": "POSTGRES_PASSWORD=secret\n",
            "proxy/Dockerfile": "FROM REGISTRY/nextcloud/nginx-proxy:alpine\nENV UPLOAD_LIMIT=10G\n",
        },
        "nextcloud:fpm-alpine postgres:alpine nginx-proxy:alpine",
    ),
    # A required variable, with spaces in its message. Every service gets all of `.env`, which has a variable named `COMPOSE_...`.
    _project(
        "authentik",
        {"docker-compose.yml": AUTHENTIK, ".env": "PG_PASS=secret\nCOMPOSE_PORT_HTTP=8412\n"},
        "server:2025.6 postgres:16-alpine",
    ),
    # One service is the anchor of another. No restart policies, and the port is in an override file.
    _project(
        "netbox",
        {
            "docker-compose.yml": NETBOX,
            "docker-compose.override.yml": "services: {netbox: {ports: ['8413:80']}}\n",
            "env/netbox.env": "SECRET_KEY='a(b)$c%d'\n",
            "env/redis.env": "REDIS_PASSWORD=secret\n",
        },
        "netbox:v4.4 redis:7",
    ),
    # A local build with `pull_policy: never`, a list whose `]` is below its key, and a profile from the second of two `--env-file`.
    _project(
        "sentry",
        {
            "docker-compose.yml": SENTRY,
            ".env": SENTRY_SETTINGS,
            ".env.custom": "COMPOSE_PROFILES=feature-complete\nSENTRY_BIND=8414\n",
            "sentry/Dockerfile": "ARG SENTRY_IMAGE\nFROM ${SENTRY_IMAGE}\nENV SENTRY_CONF=/etc/sentry\n",
        },
        "snuba:nightly sentry:nightly postgres:14 geoipupdate:v6",
        "--env-file .env --env-file .env.custom",
    ),
    # Variables in the paths of `env_file` and of a secret, an optional file that is missing, two levels of `extends`, and a profile.
    _project(
        "zabbix",
        {
            "compose_pgsql.yaml": ZABBIX,
            "compose_components.yaml": ZABBIX_COMPONENTS,
            "compose_databases.yaml": ZABBIX_DATABASES,
            ".env": ZABBIX_SETTINGS,
            "env_vars/.env_srv": "ZBX_DEBUGLEVEL=3\n",
            "env_vars/.env_db_pgsql": "POSTGRES_DB=zabbix\n",
            "env_vars/.POSTGRES_PASSWORD": "secret\n",
        },
        "server-pgsql:alpine-7.4-latest agent:alpine-7.4-latest postgres:17-alpine busybox:latest",
        "-f compose_pgsql.yaml --profile full",
    ),
    # Fixed names, and one port for TCP and UDP. Unlike the original, it is on the default bridge, and shares that with a resolver.
    _project("pihole", {"docker-compose.yml": PI_HOLE}, "pihole:latest unbound:latest"),
]
