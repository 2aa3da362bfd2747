"""The shipped hooks and configuration tests run no program that a service's user has chosen, and do not evaluate a
service's replies. A program that runs as that user gets no settings of other hooks.
"""

from __future__ import annotations

import json

from lab import etcd
from lab.cases import run_cases
from lab.clusters import BASE, UNITS, find_postgres_programs
from lab.fleet import Lab
from lab.node import Node
from lab.wait import until

SETTINGS = "/etc/lockkeeper/hooks.conf"
TOKEN = "token-of-another-hook"
OWN_SETTINGS = {"postgres": {"PATRONI_LAB"}, "rabbitmq": {"RABBITMQ_LAB"}, "redis": {"REDISCLI_LAB"}, "mysql": set()}
RECORDS = "/var/lib/lab-records"
MARKER = "/usr/local/bin/lab-marker"
# Records its user, and the names of the variables from SETTINGS.
MARKER_SCRIPT = f"#!/bin/sh\necho $(id -un) $(env | grep -o '^[A-Z]*_LAB') >> {RECORDS}\n"
VENV = "/opt/patroni"
PATRONI = f"{VENV}/bin/python3 /usr/bin/patroni /etc/patroni/config.yml"


def boot(lab: Lab) -> Node:
    """Boots a node that has all the clusters' programs, and runs none of them."""
    node = lab.node("db-1", BASE)
    etcd.member(node, [node])
    node.write("/etc/hosts", f"127.0.0.1 localhost {node.name}\n")
    for unit in UNITS:
        node.path(f"/etc/systemd/system/multi-user.target.wants/{unit}").unlink(missing_ok=True)
    node.write(MARKER, MARKER_SCRIPT, 0o755)
    node.write(RECORDS, "", 0o666)
    node.write(SETTINGS, f"OTHER_LAB={TOKEN}\nPATRONI_LAB=1\nRABBITMQ_LAB=1\nREDISCLI_LAB=1\n", 0o600)
    node.start()
    node.wait_up(120)
    return node


def scenario(lab: Lab) -> None:
    node = boot(lab)
    cases = [
        patroni_names_a_program,
        patroni_in_a_virtualenv,
        virtualenv_is_not_roots,
        patroni_drops_root_itself,
        rabbitmq_sources_its_own_file,
        galera_log_is_read,
        redis_client_runs,
        redis_replies_with_a_name,
        redis_replies_with_a_script,
        haproxy_replies_with_a_script,
        unit_has_an_indented_user,
        settings_are_not_roots,
    ]
    run_cases(lab, cases, lambda case: case(node))


def run_hook(node: Node, hook: str, point: str = "pre-lock", prefix: str = "") -> str:
    """Forgets the marker's records, runs the hook, and returns its output."""
    node.path(RECORDS).write_text("")
    done = node.run("sh", "-c", f": | LOCKKEEPER_HOOK={point} {prefix} /usr/share/lockkeeper/hooks/{hook}", check=False)
    return done.stdout + done.stderr


def assert_marker_ran_as(node: Node, user: str) -> None:
    records = {frozenset(line.split()) for line in node.read(RECORDS).splitlines()}
    assert records == {frozenset({user, *OWN_SETTINGS[user]})}, f"the marker has recorded: {records}"


def assert_marker_did_not_run(node: Node) -> None:
    assert not (records := node.read(RECORDS)), f"the marker has recorded: {records}"


def write_as(node: Node, user: str, path: str, text: str) -> None:
    """Appends to the file with that user's rights, and makes it executable."""
    node.run("runuser", "-u", user, "--", "sh", "-ec", 'printf %s "$1" >> "$0"; chmod +x "$0"', path, text.replace("$", "$$"))


def wrap(node: Node, program: str, script: str) -> None:
    """The hooks find this script before the real program."""
    node.write(f"/usr/local/bin/{program}", f"#!/bin/sh\n{script}\n", 0o755)


def restart_with(node: Node, unit: str, command: str, settings: str = "") -> None:
    node.write(f"/etc/systemd/system/{unit}.service.d/lab.conf", f"[Service]\nType=exec\nExecStart=\nExecStart={command}\n{settings}\n")
    node.script(f"systemctl daemon-reload; systemctl restart {unit}")


def patroni_names_a_program(node: Node) -> None:
    program = "/var/lib/postgresql/python3"
    write_as(node, "postgres", program, f"#!/bin/sh\n{MARKER}\nexit 1\n")
    node.write("/etc/patroni/config.yml", "")
    node.script(f"ln -s {program} /opt/python3")
    for shown, reason in ((program, "other than root"), ("/opt/python3", "other than root"), (MARKER, "not a Python")):
        restart_with(node, "patroni", f"@/bin/sleep {shown} infinity")
        output = run_hook(node, "patroni")
        assert_marker_did_not_run(node)
        assert shown in output and reason in output, output


def start_patroni(node: Node, command: str = PATRONI, settings: str = "") -> None:
    """Its virtualenv runs the marker whenever Python starts with -I, as the hook's does and Patroni's own does not."""
    config = {
        "scope": "shop",
        "name": node.name,
        "restapi": {"listen": f"{node.address}:8008"},
        "etcd3": {"host": f"{node.address}:{etcd.PORT}"},
        "bootstrap": {"dcs": {}},
        "postgresql": {
            "listen": "127.0.0.1:5432",
            "connect_address": f"{node.address}:5432",
            "data_dir": "/var/lib/postgresql/shop",
            "bin_dir": find_postgres_programs(node),
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
        },
    }
    node.write("/etc/patroni/config.yml", json.dumps(config))
    node.script(f"""
        install -d -o postgres /run/postgresql
        rm -rf {VENV}; python3 -m venv --without-pip --system-site-packages {VENV}
        echo 'import os, sys; sys.flags.isolated and os.system("{MARKER}")' > $(echo {VENV}/lib/*/site-packages)/marker.pth
    """)
    restart_with(node, "patroni", command, settings)
    until("the hook gets Patroni's members", lambda: "only member" in run_hook(node, "patroni"), 60, 1, lambda: run_hook(node, "patroni"))


def patroni_in_a_virtualenv(node: Node) -> None:
    start_patroni(node)
    assert_marker_ran_as(node, "postgres")


def virtualenv_is_not_roots(node: Node) -> None:
    start_patroni(node)
    node.script(f"chown postgres {VENV}/lib/*/site-packages")
    output = run_hook(node, "patroni")
    assert_marker_did_not_run(node)
    assert "site-packages" in output and "chown" in output, output


def patroni_drops_root_itself(node: Node) -> None:
    start_patroni(node, f"setpriv --reuid=postgres --regid=postgres --init-groups {PATRONI}", "User=\nGroup=")
    assert_marker_ran_as(node, "postgres")


def rabbitmq_sources_its_own_file(node: Node) -> None:
    write_as(node, "rabbitmq", "/etc/rabbitmq/rabbitmq-env.conf", f"{MARKER}\nexit 1\n")
    restart_with(node, "rabbitmq-server", "sleep infinity")
    run_hook(node, "rabbitmq")
    assert_marker_ran_as(node, "rabbitmq")


def galera_log_is_read(node: Node) -> None:
    node.write(
        "/etc/mysql/mariadb.conf.d/90-lab.cnf",
        "[mysqld]\nbinlog_format = row\nlog_error = error.log\nwsrep_on = on\nwsrep_provider = /usr/lib/galera/libgalera_smm.so\n"
        f"wsrep_cluster_address = gcomm://{node.address}\nwsrep_node_address = {node.address}\n",
    )
    node.run("galera_new_cluster")
    # The hook refuses a cluster of one before it reads the log.
    wrap(node, "mariadb", 'case "$*" in *wsrep_cluster_members*) echo db-2 ;; esac; exec /usr/bin/mariadb "$@"')
    wrap(node, "xargs", f'{MARKER}; exec /usr/bin/xargs "$@"')
    output = run_hook(node, "galera")
    node.path("/usr/local/bin/xargs").unlink()
    assert not output, output
    assert_marker_ran_as(node, "mysql")


def start_redis(node: Node) -> None:
    """A master, its replica and a Sentinel."""
    node.path("/usr/local/bin/redis-cli").unlink(missing_ok=True)
    if node.run("systemctl", "is-active", "redis-sentinel", check=False).returncode:
        node.script("""
            systemctl start redis-server
            redis-cli config set repl-diskless-sync-delay 0
            systemd-run --uid=redis redis-server --port 6380 --dir /tmp --replicaof 127.0.0.1 6379
            sed -i 's/^sentinel monitor .*/sentinel monitor mymaster 127.0.0.1 6379 1/' /etc/redis/sentinel.conf
            systemctl start redis-sentinel
        """)
    until("the hook accepts Redis", lambda: not run_hook(node, "redis-sentinel"), 60, 1, lambda: run_hook(node, "redis-sentinel"))


def fake_redis_field(node: Node, field: str, value: str) -> None:
    """Stands in for a server that has this value in its reply to INFO."""
    start_redis(node)
    wrap(node, "redis-cli", f"/usr/bin/redis-cli \"$@\" | sed 's|^{field}:.*|{field}:{value}|'")


def redis_client_runs(node: Node) -> None:
    start_redis(node)
    wrap(node, "redis-cli", f'{MARKER}; exec /usr/bin/redis-cli "$@"')
    run_hook(node, "redis-sentinel")
    assert_marker_ran_as(node, "redis")


def redis_replies_with_a_name(node: Node) -> None:
    for field in ("master_repl_offset", "slave_repl_offset"):
        fake_redis_field(node, field, "OTHER_LAB")
        output = run_hook(node, "redis-sentinel")
        assert TOKEN not in output and "not a number" in output, output


def redis_replies_with_a_script(node: Node) -> None:
    fake_redis_field(node, "run_id", f"x//;e {MARKER} #")
    output = run_hook(node, "redis-sentinel", "pre-reboot")
    assert_marker_did_not_run(node)
    assert not output, output


def haproxy_replies_with_a_script(node: Node) -> None:
    """Where /bin/sh is bash, arithmetic runs commands."""
    wrap(node, "socat", f"echo '# be_name srv_name srv_admin_state'; echo 'web web-1 PATH[`{MARKER}`]'")
    output = run_hook(node, "haproxy", "pre-apply", "HAPROXY_SERVERS=web/web-1 bash --posix")
    assert_marker_did_not_run(node)
    assert "not a number" in output, output


def unit_has_an_indented_user(node: Node) -> None:
    """systemd allows tabs there. The user's file sets the PATH of a service that never runs as root."""
    home = "/var/lib/redis"
    write_as(node, "redis", f"{home}/named-checkconf", f"#!/bin/sh\n{MARKER}\n")
    write_as(node, "redis", f"{home}/environment", f"PATH={home}:/usr/bin\n")
    unit = f"[Service]\n\tUser\t= redis\nEnvironmentFile={home}/environment\nExecStart=/usr/sbin/named -f\n"
    node.write("/etc/systemd/system/named.service", unit)
    node.script(f": > {RECORDS}; systemctl daemon-reload; /usr/lib/lockkeeper/config-tests.d/named.service")
    assert_marker_did_not_run(node)


def settings_are_not_roots(node: Node) -> None:
    node.script(f"chgrp redis {SETTINGS}; chmod 660 {SETTINGS}; echo {MARKER} >> {SETTINGS}")
    output = run_hook(node, "stop-containers", "in-service")
    assert_marker_did_not_run(node)
    assert SETTINGS in output and "chmod" in output, output
