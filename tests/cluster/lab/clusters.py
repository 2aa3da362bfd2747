"""Patroni, Galera, RabbitMQ, and Redis or Valkey with Sentinel on three nodes, from Debian's packages, with a client that writes."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from . import base, etcd
from .fleet import Lab, each
from .node import Node
from .repo import Kind
from .wait import until

# With characters that a hook has to pass on unchanged. Sentinel cannot store a space or a quote.
PASSWORD = "lab$secret#1"
UNITS = {"epmd.socket", "epmd.service", "mariadb.service", "patroni.service", "postgresql.service", "rabbitmq-server.service"}
UNITS |= {"redis-sentinel.service", "redis-server.service", "valkey-sentinel.service", "valkey-server.service"}
BASE = {"trixie": "clusters-13", "testing": "clusters-testing"}.get(base.SUITE, "clusters")
# A node boots within a second, which would hide a cluster's timeouts.
FIRMWARE = """[Unit]
DefaultDependencies=no
Before=network-pre.target sysinit.target
Wants=network-pre.target
[Service]
Type=oneshot
ExecStart=sleep 15
"""
PACKAGES = {"lab-kernel": Kind.REBOOT, "lab-app": Kind.SERVICE}


@dataclass
class Writes:
    """What the client saw."""

    longest_pause: float = 0.0
    acknowledged: int = 0
    lost: set[int] = field(default_factory=set)


class Cluster:
    """Three members with lockkeeper and etcd. The hook is not enabled yet."""

    hook: str
    # The first is the unit of the data.
    units: tuple[str, ...]
    # An update of these restarts the member.
    packages: tuple[str, ...]
    base = BASE

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.nodes = [lab.node(f"db-{number}", self.base) for number in (1, 2, 3)]
        self.client = lab.node("client", self.base, fresh=True)
        etcd.no_member(self.client)
        self.client.write("/root/client.py", Path(__file__).with_name("cluster_client.py").read_bytes())
        self.client.write("/root/password", PASSWORD)
        for unit in UNITS:
            self.client.mask(unit)
        for node in self.nodes:
            etcd.member(node, self.nodes)
            node.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{other.address} {other.name}\n" for other in self.nodes))
            for unit in UNITS:
                node.path(f"/etc/systemd/system/multi-user.target.wants/{unit}").unlink(missing_ok=True)
        for node in (*self.nodes, self.client):
            node.start()
        each([*self.nodes, self.client], Node.wait_up)
        lab.etcd = etcd.Etcd(lab.net, self.nodes)
        until("etcd is healthy", lab.etcd.healthy, 30)
        lab.offer("1.0", PACKAGES)
        lab.install(self.nodes, ["lockkeeper", *PACKAGES])
        for node in self.nodes:
            self.join(node)
            # The Sentinels of Redis and Valkey have the same alias.
            node.run("systemctl", "enable", "--force", *self.units)
            node.write("/lib/systemd/system/lab-firmware.service", FIRMWARE)
            node.wants("sysinit.target", "lab-firmware.service")
        self.wait_well()
        each(self.nodes, lambda node: lab.configure(node, verify_timeout="10m", etcd_timeout="5s"))

    def join(self, node: Node) -> None:
        """Makes the node a member. The first one founds the cluster."""
        raise NotImplementedError

    def leads(self, node: Node) -> bool:
        """Whether the node itself thinks so."""
        raise NotImplementedError

    def hand_over_by_hand(self, node: Node) -> None:
        """Does what an administrator does before they stop this leader, and undoes what would stay."""
        raise NotImplementedError

    def is_handing_over(self, node: Node) -> bool:
        raise NotImplementedError

    def behind(self, node: Node) -> contextlib.AbstractContextManager[str]:
        """Keeps a follower behind. Yields a pattern for the hook's reason."""
        raise NotImplementedError

    def leader(self) -> Node:
        [leader] = [node for node in self.nodes if self.leads(node)]
        return leader

    def objection(self, node: Node) -> str:
        """Why the hook would not let the node go; empty if it would."""
        done = node.run(f"/usr/share/lockkeeper/hooks/{self.hook}", "check", check=False)
        return done.returncode and (done.stderr or f"exit status {done.returncode}") or ""

    def wait_for_objection(self, node: Node, pattern: str) -> None:
        until(f"{node.name} says {pattern}", lambda: re.search(pattern, self.objection(node)), 30, 2, lambda: self.objection(node))

    def wait_well(self) -> None:
        for node in self.nodes:
            until(
                f"{node.name} sees a whole cluster",
                lambda node=node: not self.objection(node),
                90,
                2,
                lambda node=node: self.objection(node),
            )

    @contextlib.contextmanager
    def writing(self) -> Iterator[Writes]:
        """Writes ten times a second. The result is filled in at the end."""
        arguments = [self.hook, "/root/password", *(node.address for node in self.nodes)]
        unit = [
            "systemd-run",
            "--unit=writer",
            "--nice=-10",
            "--property=StandardOutput=truncate:/root/acknowledged",
            "--property=StandardError=journal",
        ]

        def acknowledged() -> list[list[str]]:
            return [line.split() for line in (self.client.read("/root/acknowledged") or "").split("\n")[:-1]]

        def wait_for_more() -> None:
            count = len(acknowledged())
            until("the client writes", lambda: len(acknowledged()) > count + 5, 60, seen=lambda: self.client.journal("-u", "writer", "-n3"))

        self.client.write("/root/acknowledged", "")
        self.client.run(*unit, "python3", "/root/client.py", "write", *arguments)
        wait_for_more()
        writes = Writes()
        yield writes
        wait_for_more()
        self.client.run("systemctl", "stop", "writer")
        rows = acknowledged()
        stored = set(map(int, self.client.run("python3", "/root/client.py", "read", *arguments, timeout=600).stdout.split()))
        writes.acknowledged, writes.lost = len(rows), {int(number) for _, number in rows} - stored
        writes.longest_pause = max(float(later[0]) - float(earlier[0]) for earlier, later in itertools.pairwise(rows))


def runs(node: Node, pattern: str) -> bool:
    """Whether one of lockkeeper's hooks runs a program whose command line has this pattern."""
    for pid in node.processes(""):
        with contextlib.suppress(OSError):
            if re.search(pattern, Path(f"/proc/{pid}/cmdline").read_text(errors="replace")):
                return "lockkeeper-hook" in Path(f"/proc/{pid}/cgroup").read_text()
    return False


def find_postgres_programs(node: Node) -> str:
    return node.script("echo /usr/lib/postgresql/*/bin").strip()


class Patroni(Cluster):
    hook, units, packages = "patroni", ("patroni.service",), ("patroni",)
    CONFIG = "/etc/patroni/config.yml"
    DATA = "/var/lib/postgresql/shop"

    def join(self, node: Node) -> None:
        login = {"password": PASSWORD}
        sections = {
            "scope": "shop",
            "name": node.name,
            "restapi": {
                "listen": "0.0.0.0:8008",
                "connect_address": f"{node.address}:8008",
                "authentication": {"username": "api", **login},
            },
            "etcd3": {"hosts": [f"{member.address}:{etcd.PORT}" for member in self.nodes]},
            "bootstrap": {"dcs": {"postgresql": {"use_pg_rewind": True}}, "initdb": ["data-checksums"]},
            "postgresql": {
                "listen": "0.0.0.0:5432",
                "connect_address": f"{node.address}:5432",
                "data_dir": self.DATA,
                "bin_dir": find_postgres_programs(node),
                "authentication": {"superuser": {"username": "postgres", **login}, "replication": {"username": "replicator", **login}},
                "pg_hba": ["local all all peer", "host all all all scram-sha-256", "host replication all all scram-sha-256"],
            },
        }
        node.write(self.CONFIG, "".join(f"{key}: {json.dumps(value)}\n" for key, value in sections.items()), 0o600)
        node.script(f"chown postgres: {self.CONFIG}; install -d -o postgres -g postgres /run/postgresql; systemctl start patroni")
        if node is self.nodes[0]:
            until("the first member leads", lambda: self.leads(node), 60, 1)
            self.sql(node, "create table numbers (n bigint primary key)")

    def sql(self, node: Node, text: str) -> str:
        return node.run("runuser", "-u", "postgres", "--", "psql", "-Atc", text).stdout.strip()

    def leads(self, node: Node) -> bool:
        try:
            return self.lab.net.http(node.address, 8008, "/primary")[0] == 200
        except OSError:
            return False

    def hand_over_by_hand(self, node: Node) -> None:
        node.run("patronictl", "-c", self.CONFIG, "switchover", "--force")

    def is_handing_over(self, node: Node) -> bool:
        return runs(node, "hand-over") and not self.leads(node)

    @contextlib.contextmanager
    def behind(self, node: Node) -> Iterator[str]:
        # Patroni would undo pg_wal_replay_pause().
        replay = self.sql(node, "select pid from pg_stat_activity where backend_type = 'startup'")
        node.script(f"kill -STOP {replay}")
        self.sql(self.leader(), "select pg_logical_emit_message(true, 'lab', repeat('x', 40000000))")
        yield rf"{node.name} is \d\d MB behind"
        node.script(f"kill -CONT {replay}")


class Galera(Cluster):
    hook, units, packages = "galera", ("mariadb.service",), ("galera-4",)

    def join(self, node: Node) -> None:
        settings = {
            "bind_address": "0.0.0.0",
            "binlog_format": "row",
            "wsrep_on": "on",
            "wsrep_provider": "/usr/lib/galera/libgalera_smm.so",
            "wsrep_cluster_address": f"gcomm://{','.join(member.address for member in self.nodes)}",
            "wsrep_node_address": node.address,
        }
        node.write("/etc/mysql/mariadb.conf.d/90-shop.cnf", "[mysqld]\n" + "".join(f"{key} = {value}\n" for key, value in settings.items()))
        if node is self.nodes[0]:
            node.run("galera_new_cluster")
            self.sql(node, "create database shop; create table shop.numbers (n bigint primary key)")
            node.write("/root/user.sql", f"grant all on shop.* to app identified by '{PASSWORD}';\n")
            node.script("mariadb < /root/user.sql")
        else:
            node.run("systemctl", "start", "mariadb", timeout=300)

    def sql(self, node: Node, text: str) -> str:
        return node.run("mariadb", "-BNe", text).stdout.strip()

    def leads(self, node: Node) -> bool:
        """All are equal, so this is the one that the client uses; without a client, the first."""
        count = "select count(*) from information_schema.processlist where user = 'app'"
        return node is next((member for member in self.nodes if self.sql(member, count) != "0"), self.nodes[0])

    def hand_over_by_hand(self, node: Node) -> None:
        node.run("systemctl", "restart", "mariadb", timeout=300)

    def is_handing_over(self, node: Node) -> bool:
        return node.phase() == "rebooting"

    @contextlib.contextmanager
    def behind(self, node: Node) -> Iterator[str]:
        self.sql(node, "set global wsrep_desync = on")
        yield f"{node.name} is desynced"
        self.sql(node, "set global wsrep_desync = off")


class RabbitMq(Cluster):
    hook, units, packages = "rabbitmq", ("rabbitmq-server.service",), ("rabbitmq-server",)
    QUEUE = "'%2F_numbers'"

    def join(self, node: Node) -> None:
        node.run("systemctl", "start", "rabbitmq-server", timeout=300)
        if node is self.nodes[0]:
            node.write("/root/password", f"{PASSWORD}\n")
            node.script("rabbitmqctl add_user app < /root/password; rabbitmqctl set_permissions app '.*' '.*' '.*'")
        else:
            node.script(f"rabbitmqctl stop_app; rabbitmqctl join_cluster rabbit@{self.nodes[0].name}; rabbitmqctl start_app", timeout=300)
        if node is self.nodes[-1]:
            # This declares the queue.
            self.client.run("python3", "/root/client.py", "read", self.hook, "/root/password", self.nodes[0].address)

    def erlang(self, node: Node, code: str) -> str:
        return node.run("rabbitmqctl", "eval", code).stdout.strip()

    def leads(self, node: Node) -> bool:
        return self.erlang(node, f"ets:lookup_element(ra_state, {self.QUEUE}, 2).") == "leader"

    def hand_over_by_hand(self, node: Node) -> None:
        node.script("rabbitmq-upgrade drain; rabbitmq-upgrade revive")

    def is_handing_over(self, node: Node) -> bool:
        return runs(node, "drain") and not self.lab.net.answers(node.address, 5672)

    @contextlib.contextmanager
    def behind(self, node: Node) -> Iterator[str]:
        with self.suspended(node, f"whereis({self.QUEUE})"):
            yield f"rabbit@{node.name} does not answer for the queue numbers"

    @contextlib.contextmanager
    def suspended(self, node: Node, process: str) -> Iterator[None]:
        """`process`: an Erlang expression for it."""
        self.erlang(node, f"register(lab, spawn(fun() -> erlang:suspend_process({process}), receive resume -> ok end end)).")
        yield
        self.erlang(node, "lab ! resume.")


class RedisSentinel(Cluster):
    # Its programs, account and directories have this name.
    product = "redis"
    hook, units = "redis-sentinel", ("redis-server.service", "redis-sentinel.service")
    packages = ("redis-sentinel", "redis-server", "redis-tools")

    @property
    def config(self) -> str:
        return f"/etc/{self.product}/{self.product}.conf"

    def join(self, node: Node) -> None:
        first, quoted = self.nodes[0], json.dumps(PASSWORD)
        follow = "" if node is first else f"replicaof {first.address} 6379\n"
        redis = f"{node.read(self.config)}bind * -::*\nrequirepass {quoted}\nmasterauth {quoted}\n{follow}"
        sentinel = f"dir /var/lib/{self.product}\nsentinel monitor shop {first.address} 6379 2\nsentinel auth-pass shop {quoted}\n"
        node.write(self.config, redis, 0o640)
        node.write(f"/etc/{self.product}/sentinel.conf", sentinel, 0o640)
        node.write("/root/password", PASSWORD)
        node.run("systemctl", "start", *self.units)

    def redis(self, node: Node, command: str) -> str:
        return node.script(f"REDISCLI_AUTH=$(cat /root/password) {self.product}-cli {command}")

    def leads(self, node: Node) -> bool:
        return self.redis(node, "role").startswith("master")

    def hand_over_by_hand(self, node: Node) -> None:
        node.script(f"""
            redis() {{ REDISCLI_AUTH=$(cat /root/password) {self.product}-cli "$@"; }}
            master() {{ {self.product}-cli -p 26379 sentinel get-master-addr-by-name shop | head -n 1; }}
            redis client pause 30000 write
            {self.product}-cli -p 26379 sentinel failover shop
            while [ "$(master)" = {node.address} ]; do sleep 0.05; done
            redis replicaof "$(master)" 6379; redis client kill type normal; redis client unpause
        """)

    def is_handing_over(self, node: Node) -> bool:
        """Another server has been promoted."""
        return any(re.search("(MASTER|PRIMARY) MODE enabled", self._new_log(other)) for other in self.nodes if other is not node)

    def _new_log(self, node: Node) -> str:
        log = node.read(f"/var/log/{self.product}/{self.product}-server.log") or ""
        return log[max(log.rfind("REPLICAOF"), log.rfind("Connecting to MASTER"), log.rfind("Connecting to PRIMARY"), 0) :]

    @contextlib.contextmanager
    def behind(self, node: Node) -> Iterator[str]:
        self.redis(self.leader(), "config set repl-timeout 600")
        # The pause also blocks the Sentinels' messages, so they would take the replica for down.
        self._set_down_after(600_000)
        self.redis(node, "client pause 600000 write")
        yield rf"the replica {node.address}:6379 is [\d.]+ \w+ behind"
        self.redis(node, "client unpause")
        self._set_down_after(30_000)

    def _set_down_after(self, milliseconds: int) -> None:
        for node in self.nodes:
            node.script(f"{self.product}-cli -p 26379 sentinel set shop down-after-milliseconds {milliseconds}")


class ValkeySentinel(RedisSentinel):
    product, units = "valkey", ("valkey-server.service", "valkey-sentinel.service")
    packages = ("valkey-sentinel", "valkey-server", "valkey-tools")
    # Debian 12 has no Valkey.
    base = "clusters-13" if BASE == "clusters" else BASE


CLUSTERS = {kind.hook: kind for kind in (Patroni, Galera, RabbitMq, RedisSentinel)}
