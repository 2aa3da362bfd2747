"""A cluster hook that cannot judge its cluster refuses, and shows the real error without any secret. The error is in the
end of its output, which lockkeeper quotes.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
from collections.abc import Iterator

from lab.cases import run_cases
from lab.fleet import Lab
from lab.node import Node
from scenarios.hooks_distrust_services import boot, start_patroni, start_redis, wrap

SECRET = "secret-of-the-service"


def scenario(lab: Lab) -> None:
    node = boot(lab)
    cases = [
        systemd_does_not_answer,
        stopped_unit_is_named,
        redis_is_unreachable,
        sentinel_refuses_a_command,
        redis_hides_a_setting,
        patroni_is_unreachable,
        patroni_has_a_broken_configuration,
        mariadb_refuses_the_login,
        rabbitmq_has_another_cookie,
        rabbitmq_reports_in_another_format,
    ]
    run_cases(lab, cases, lambda case: case(node))


def assert_refuses(node: Node, hook: str, error: str, point: str = "pre-lock") -> str:
    """Returns all the output."""
    done = node.run("sh", "-c", f": | LOCKKEEPER_HOOK={point} /usr/share/lockkeeper/hooks/{hook} 2>&1", check=False, timeout=120)
    assert done.returncode, f"{hook} accepts at {point}"
    assert error in "\n".join(done.stdout.splitlines()[-3:])[-300:], done.stdout
    assert SECRET not in done.stdout, done.stdout
    return done.stdout


@contextlib.contextmanager
def wrapped(node: Node, program: str, script: str) -> Iterator[None]:
    wrap(node, program, script)
    try:
        yield
    finally:
        node.path(f"/usr/local/bin/{program}").unlink()


@contextlib.contextmanager
def replaced(node: Node, path: str, text: str) -> Iterator[None]:
    """Keeps the file's owner and mode."""
    before = node.read(path)
    node.path(path).write_text(text)
    try:
        yield
    finally:
        node.path(path).write_text(before)


def systemd_does_not_answer(node: Node) -> None:
    """That is not the same as a stopped member, which these points pass over."""
    for verb in ("list-units", "show"):
        with wrapped(node, "systemctl", f'[ "$1" != {verb} ] || {{ echo Connection timed out >&2; exit 1; }}; exec /bin/systemctl "$@"'):
            for point in ("post-boot", "in-service"):
                assert_refuses(node, "galera", "Connection timed out", point)


def stopped_unit_is_named(node: Node) -> None:
    node.write("/etc/systemd/system/valkey-sentinel.service", "[Service]\nExecStart=true\n[Install]\nWantedBy=multi-user.target\n")
    node.script("systemctl disable redis-sentinel; systemctl enable valkey-sentinel")
    assert_refuses(node, "redis-sentinel", "valkey-sentinel.service is not running")


def redis_is_unreachable(node: Node) -> None:
    start_redis(node)
    with replaced(node, "/etc/redis/redis.conf", f"port 6390\nrequirepass {SECRET}\n"):
        assert_refuses(node, "redis-sentinel", "Connection refused")


def sentinel_refuses_a_command(node: Node) -> None:
    """An error is not an empty list of Sentinels."""
    start_redis(node)
    node.script("redis-cli -p 26379 acl setuser default '-sentinel|sentinels'")
    try:
        assert_refuses(node, "redis-sentinel", "NOPERM")
    finally:
        node.script("redis-cli -p 26379 acl setuser default +@all")


def redis_hides_a_setting(node: Node) -> None:
    """That matters only if the setting is in use."""
    start_redis(node)
    node.script("redis-cli acl setuser default '-config|get'")
    try:
        start_redis(node)
        node.script("redis-cli config set min-replicas-to-write 1")
        assert_refuses(node, "redis-sentinel", "NOPERM")
    finally:
        node.script("redis-cli acl setuser default +@all; redis-cli config set min-replicas-to-write 0")


def patroni_is_unreachable(node: Node) -> None:
    start_patroni(node)
    config = "/etc/patroni/config.yml"
    with replaced(node, config, node.read(config).replace(":8008", ":8009")):
        assert_refuses(node, "patroni", "Connection refused")


def patroni_has_a_broken_configuration(node: Node) -> None:
    start_patroni(node)
    with replaced(node, "/etc/patroni/config.yml", f"scope: shop\npassword: {SECRET}: x\n"):
        assert_refuses(node, "patroni", "line 2 of /etc/patroni/config.yml")


def mariadb_refuses_the_login(node: Node) -> None:
    """The second login, with Debian's file, fails for another reason."""
    node.write(
        "/etc/mysql/mariadb.conf.d/90-lab.cnf",
        "[mysqld]\nbinlog_format = row\nwsrep_on = on\nwsrep_provider = /usr/lib/galera/libgalera_smm.so\n"
        f"wsrep_cluster_address = gcomm://{node.address}\nwsrep_node_address = {node.address}\n",
    )
    node.script("galera_new_cluster; rm -f /etc/mysql/debian.cnf")
    node.write("/root/.my.cnf", f"[client]\nuser = former\npassword = {SECRET}\n", 0o600)
    assert_refuses(node, "galera", "Access denied for user 'former'")


def rabbitmq_has_another_cookie(node: Node) -> None:
    node.run("systemctl", "start", "rabbitmq-server", timeout=300)
    with replaced(node, "/var/lib/rabbitmq/.erlang.cookie", SECRET):
        output = assert_refuses(node, "rabbitmq", "Erlang distribution failed")
    assert base64.b64encode(hashlib.md5(SECRET.encode()).digest()).decode() not in output, output


def rabbitmq_reports_in_another_format(node: Node) -> None:
    """A missing list of alarms is not an empty one."""
    node.run("systemctl", "start", "rabbitmq-server", timeout=300)
    with wrapped(node, "rabbitmqctl", '/usr/sbin/rabbitmqctl "$@" | sed s/Alarms/Alerts/'):
        assert_refuses(node, "rabbitmq", 'no section "Alarms"')
