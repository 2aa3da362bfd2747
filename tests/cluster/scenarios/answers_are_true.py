"""One server with php-fpm behind nginx, and PostgreSQL. A site that answers 502 is not healthy, `pg_isready` can fail, a
lost route ends the wait early, and unrelated failures roll nothing back. A crash after the update is noticed. `apply`
succeeds only if its fix is complete, and respects the administrator's exemptions from restarts.
"""

import json

from lab import net
from lab.cases import Cases, quick
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import SERVICE_UNIT, START_SERVICE, WANT_REBOOT, Kind
from lab.wait import until

from .harmless_noise import FAILING_BY_THEMSELVES, MAKE_THEM_FAIL

POOL, PAGE, DATABASE, ROUTE = "lab-pool", "lab-page", "lab-database", "lab-route"
TOOL, APP, REBOOTS = "lab-tool", "lab-app", "lab-reboots"
SHOP = "lab-shop"
NEEDS_DATABASE = """#!/bin/sh
echo 'helper: error while loading shared libraries: libgone.so.2: cannot open shared object file' >&2
[ -e /run/database-away ] || exec sleep infinity
echo 'cannot connect to the database' >&2
exit 1
"""
SOCKET = "/run/php/shop.sock"
CLUSTER = "postgresql@15-main.service"
MORE = "/etc/lockkeeper/conf.d/more.toml"
SERVICE_MEMORY = "/var/lib/lockkeeper-executor/in-service.json"
SITE = f"""
server {{ listen 443 ssl; server_name shop.example.com; root /srv/shop; include snippets/snakeoil.conf;
    location / {{ include fastcgi_params; fastcgi_param SCRIPT_FILENAME /srv/shop/index.php; fastcgi_pass unix:{SOCKET}; }} }}
"""
# A case fails if it waits for this timeout.
FAIL_FAST = f'{quick(120)}fail_fast = "2s"'


def scenario(lab: Lab) -> None:
    server = Cases(lab, "php-site")
    lab.repo.release |= {"Origin": "Debian", "Label": "Debian-Security", "Codename": "bookworm-security"}
    server.node.path("/etc/systemd/system/nginx.service").unlink()
    server.node.write("/etc/nginx/sites-enabled/shop", SITE)
    make_pool(lab, "1.0", SOCKET)
    make_page(lab, "1.0", "echo 'shop';")
    make_database(lab, "1.0", "/run/postgresql")
    make_route(lab, "1.0", f"replace default via {net.HOST}")
    make_app(lab, "1.0")
    for name, kind in ((TOOL, Kind.PLAIN), (REBOOTS, Kind.REBOOT)):
        lab.repo.package(name, "1.0", kind)
    server.boot([POOL, PAGE, DATABASE, ROUTE, TOOL, APP, REBOOTS])
    server.run(
        renamed_socket_is_rolled_back,
        server_error_is_rolled_back,
        pg_isready_can_fail,
        lost_route_fails_fast,
        unrelated_failures_roll_nothing_back,
        later_crash_is_a_problem,
        passing_fault_is_forgiven,
        exempted_service_is_not_fixed,
        mistyped_name_fails,
        kept_back_fix_is_not_nothing_to_do,
        refused_reboot_has_changed_the_machine,
    )


def renamed_socket_is_rolled_back(server: Cases) -> None:
    expected = {f"socket {SOCKET}", "socket /run/postgresql/.s.PGSQL.5432", "http 80", "http 443 shop.example.com"}
    facts = server.facts()
    server.lab.say(f"  {sorted(facts)}")
    make_pool(server.lab, "2.0", "/run/php/shop-new.sock")
    reason = server.update("rolled-back", FAIL_FAST)
    assert f"socket {SOCKET} is no longer open" in reason and "shop.example.com:443/ answers with 502" in reason, reason
    assert expected <= facts and not any(fact.startswith("http 5432") for fact in facts), facts


def server_error_is_rolled_back(server: Cases) -> None:
    make_page(server.lab, "2.0", "removed_function();")
    assert "answers with 500" in server.update("rolled-back", quick(4))
    make_page(server.lab, "3.0", "removed_function();")
    server.update("done", f'{quick(4)}ignore = ["http *"]')


def pg_isready_can_fail(server: Cases) -> None:
    server.node.write(MORE, '[[probe]]\nname = "database"\ncommand = ["/usr/bin/pg_isready", "-h", "/run/postgresql"]\n')
    make_database(server.lab, "2.0", "/tmp")
    try:
        reason = server.update("rolled-back", f'{quick(4)}ignore = ["socket *"]')
    finally:
        server.node.write(MORE, "")
    assert "probe database" in reason and "no response" in reason, reason


def lost_route_fails_fast(server: Cases) -> None:
    make_route(server.lab, "2.0", "delete default")
    assert "the IPv4 default route is gone" in server.update("rolled-back", FAIL_FAST)


def unrelated_failures_roll_nothing_back(server: Cases) -> None:
    node = server.node
    for name, text in FAILING_BY_THEMSELVES.items():
        node.write(f"/etc/systemd/system/{name}", text)
    node.script("systemctl daemon-reload; systemctl start greet.socket worker")
    server.lab.repo.custom(TOOL, "2.0", postinst=MAKE_THEM_FAIL)
    try:
        server.update("done", quick(10, settle=5))
        failed = node.script("systemctl --failed --plain --no-legend")
        assert "greet@" in failed and "nightly.service" in failed, failed
    finally:
        node.script("systemctl stop greet.socket worker; systemctl reset-failed")


def later_crash_is_a_problem(server: Cases) -> None:
    node = server.node
    make_app(server.lab, "2.0")
    server.update("done")
    node.script(f"systemctl start nightly || true; systemctl restart {APP}; systemctl kill --signal=SEGV {APP}")
    until("the crash is noticed", lambda: node.explain()["verdict"]["code"] == "failed-later", 30, 1, node.explain)
    text = node.explain()["verdict"]["text"]
    assert f"{APP}.service is failed" in text and "`rebootctl rollback`" in text and "nightly" not in text, text
    assert node.rebootctl("healthy", check=False).returncode == 1
    assert 'kind="failed-later"' in node.rebootctl("metrics").stdout
    until("it is quarantined", lambda: f"{APP} 2.0" in node.rebootctl("quarantine").stdout, 10)
    assert on(node, "2.0", [APP])
    node.rebootctl("rollback", "--yes", "--now", "--wait")
    node.script("systemctl reset-failed")
    assert on(node, "1.0", [APP]) and node.rebootctl("healthy").stdout == "healthy\n"


def passing_fault_is_forgiven(server: Cases) -> None:
    """The service's database is away for longer than the loader's errors are waited for, and a helper has such an error."""
    node = server.node
    unit = SERVICE_UNIT.format(name=SHOP, start=f"/usr/bin/{SHOP}\nRestart=always\nRestartSec=1")
    files = {f"/usr/bin/{SHOP}": NEEDS_DATABASE.encode(), f"/lib/systemd/system/{SHOP}.service": unit.encode()}
    start = START_SERVICE.format(name=SHOP)
    server.lab.repo.files(SHOP, "1.0", files, postinst=start)
    server.lab.publish()
    server.lab.install([node], [SHOP])
    node.write(MORE, "fleet.keep_majority = true\n")
    server.configure()
    until("it is watched", lambda: node.rebootctl("healthy", check=False) and SHOP in (node.read(SERVICE_MEMORY) or ""))
    away = "touch /run/database-away; systemd-run --on-active=25 --timer-property=AccuracySec=1 rm /run/database-away"
    server.lab.repo.files(SHOP, "2.0", files, postinst=f"{away}\n{start}")
    server.update("done", 'grace = "1s"\nsettle = "4s"\ntimeout = "2m"', timeout=120)
    try:
        assert node.rebootctl("healthy", check=False).stdout == "healthy\n", node.explain()
    finally:
        node.write(MORE, "")


def exempted_service_is_not_fixed(server: Cases) -> None:
    node = server.node
    node.write("/usr/sbin/policy-rc.d", '#!/bin/sh\ncase "$1" in postgresql*) exit 101 ;; esac\n', 0o755)
    node.write("/etc/needrestart/conf.d/own.conf", "$nrconf{override_rc}{qr(^php)} = 0;\n")
    units = (CLUSTER, "php8.2-fpm.service", "nginx.service")
    before = [main_pid(node, unit) for unit in units]
    server.lab.repo.add(server.packages.raised([server.packages.installed["zlib1g"]], 1)["zlib1g"].file)
    result = apply(server, 1, "zlib1g")
    assert [main_pid(node, unit) == pid for unit, pid in zip(units, before, strict=True)] == [True, True, False]
    assert result["changed"] and result["message"].startswith("not fixed: zlib1g is installed, but "), result
    left = next(verdict["text"] for verdict in node.verdicts() if verdict["code"] == "stale-left")
    assert f"{CLUSTER} (/usr/sbin/policy-rc.d forbids" in left and "php8.2-fpm.service (it is exempted" in left, left
    assert not apply(server, 1, "zlib1g")["changed"]
    incomplete = "the security update of zlib1g is installed, but "
    until("status tells it", lambda: incomplete in " ".join(node.rebootctl("status", check=False).stdout.split()), 20)
    # The login message has only the first thing to tell.
    for entry in json.loads(node.rebootctl("quarantine", "--json").stdout)["entries"]:
        node.rebootctl("quarantine", "lift", entry["id"])
    node.look()
    until("it is not up to date", lambda: node.explain()["verdict"]["code"] == "security-pending", 20, 0.5, node.explain)
    assert incomplete in (login := node.rebootctl("status", "--brief", check=False).stdout), login
    node.script(f"systemctl restart {CLUSTER} php8.2-fpm")
    assert apply(server, 0, "zlib1g")["outcome"] == "nothing-to-do"
    assert incomplete not in str(node.verdicts())


def mistyped_name_fails(server: Cases) -> None:
    server.lab.repo.package(TOOL, "3.0")
    for changed in (True, False):
        result = apply(server, 1, TOOL, "opnessh-server")
        assert result["changed"] == changed and "no such package is installed: opnessh-server" in result["message"], result


def kept_back_fix_is_not_nothing_to_do(server: Cases) -> None:
    server.node.write(MORE, f'packages.deny = ["{TOOL}"]')
    server.lab.repo.package(TOOL, "4.0")
    assert f"{TOOL} 4.0 is kept back" in apply(server, 1)["message"]


def refused_reboot_has_changed_the_machine(server: Cases) -> None:
    inhibit = "systemd-run --unit=backup systemd-inhibit --what=shutdown sleep infinity; sleep 1"
    server.lab.repo.custom(REBOOTS, "2.0", postinst=f"{WANT_REBOOT.format(name=REBOOTS)}{inhibit}")
    result = apply(server, 1)
    assert result["changed"] and result["message"].startswith("installed, but not finished"), result


def apply(server: Cases, exit_code: int, *names: str) -> dict:
    server.configure()
    server.lab.publish()
    server.node.rebootctl("resume", check=False)
    done = server.node.enter("rebootctl", "apply", "--timeout", "90s", "--json", *names, check=False, timeout=100)
    assert done.returncode == exit_code, done
    return json.loads(done.stdout)


def main_pid(node: Node, unit: str) -> str:
    return node.script(f"systemctl show --property=MainPID --value {unit}")


def make_pool(lab: Lab, version: str, socket: str) -> None:
    pool = f"[shop]\nuser = www-data\nlisten = {socket}\nlisten.owner = www-data\npm = static\npm.max_children = 1\n"
    lab.repo.configuration(POOL, version, {"/etc/php/8.2/fpm/pool.d/shop.conf": pool}, "systemctl restart php8.2-fpm")


def make_page(lab: Lab, version: str, code: str) -> None:
    lab.repo.configuration(PAGE, version, {"/srv/shop/index.php": f"<?php {code}"}, "systemctl restart php8.2-fpm")


def make_database(lab: Lab, version: str, directory: str) -> None:
    files = {"/etc/postgresql/15/main/conf.d/lab.conf": f"unix_socket_directories = '{directory}'\n"}
    lab.repo.configuration(DATABASE, version, files, f"systemctl restart {CLUSTER}")


def make_route(lab: Lab, version: str, change: str) -> None:
    lab.repo.custom(ROUTE, version, postinst=f'[ "$1" != configure ] || ip route {change}')


def make_app(lab: Lab, version: str) -> None:
    unit = SERVICE_UNIT.format(name=APP, start="/usr/bin/sleep infinity")
    lab.repo.configuration(APP, version, {f"/lib/systemd/system/{APP}.service": unit}, START_SERVICE.format(name=APP))
