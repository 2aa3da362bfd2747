"""A rollback undoes only the update: a live SQLite database in /etc keeps every row, a revoked right stays revoked, killed
workloads come back, and the previous version really runs. An update that converts data waits for approval and is not rolled
back. A package that moves its data aside never serves an empty directory.
"""

import re
from collections.abc import Callable

from lab.fleet import CONFIG, Lab, on
from lab.node import Node
from lab.server import HEALTH_CHECK, REJECT, REQUIRED_VERSION
from lab.wait import PATIENCE, until

APP, SHOP = "lab-app", "lab-shop"
SETTINGS = f"""
strategy = "reboot"
check = {{ first = "1h", interval = "1h" }}
drain.wait = "0s"
verify = {{ grace = "1s", settle = "1s", timeout = "{6 * PATIENCE:.0f}s" }}
packages.origins = "all"
"""
DATABASE = "/etc/ledger/rows.db"
LEDGER = f"""#!/usr/bin/python3
import itertools, sqlite3, time
database = sqlite3.connect("{DATABASE}")
database.execute("create table rows (number)")
for number in itertools.count(1):
    with database:
        database.execute("insert into rows values (?)", (number,))
    print(number, flush=True)
    time.sleep(0.2)
"""
COUNT_ROWS = f"import sqlite3; print(*sqlite3.connect('{DATABASE}').execute('select count(*), max(number) from rows').fetchone())"
# Both services read the version once, so that no scan for replaced files finds them. Only the first is in the package.
READS_ONCE = f"[Service]\nExecStart=/bin/sh -c 'cp /usr/share/{APP}/version /run/%N.version; {{command}}'\n"
# As a DHCP server does, this one compacts its only file at each start. That is no loss of data.
COMPACTS = "[Service]\nStateDirectory=leases\nExecStart=/bin/sh -c 'cd /var/lib/leases; mv all all~; echo few > all; exec sleep infinity'\n"
APP_UNIT = {
    f"/usr/lib/systemd/system/{APP}.service": READS_ONCE.format(command="exec sleep infinity") + "ExecReload=true\n",
    "/usr/lib/systemd/system/leases.service": COMPACTS,
}
FRONT_UNIT = READS_ONCE.format(command="grep -q 2.0 /run/front.version && exec sleep infinity; exec busybox httpd -f -p 8100")
# A script waits in systemctl, as it does for a service that starts slowly.
PAUSE = "[ ! -e /run/armed ] || systemctl start slow"
SLOW_UNIT = "[Service]\nType=oneshot\nExecStart=sh -c 'touch /var/tmp/paused; while [ -e /run/armed ]; do sleep 0.1; done'\n"
KILL = "kill -KILL $(docker inspect -f '{{.State.Pid}}' by-hand); systemctl kill lab-by-hand"
APP_POSTINST = f"{PAUSE}\n[ ! -e /run/kills ] || {{ {KILL}; systemctl reload {APP}; systemctl restart leases; sleep 0.5; }}"
SHOP_UNIT = {f"/usr/lib/systemd/system/{SHOP}.service": "[Service]\nExecStart=/usr/bin/busybox httpd -f -p 8200 -h /var/lib/orders\n"}
SHOP_POSTINST = f"""
version=$(cat /usr/share/{SHOP}/version)
if dpkg --compare-versions "$2" gt "$version"; then mv /var/lib/orders "/var/lib/orders-$2"; fi
[ -d /var/lib/orders ] || {{ mkdir /var/lib/orders; echo empty > /var/lib/orders/all; }}
systemctl daemon-reload
systemctl restart {SHOP}
sleep 1
"""


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["web-1"], members=0)
    lab.repo.configuration(APP, "1.0", APP_UNIT | {"/etc/app.conf": "1\n"}, APP_POSTINST)
    lab.repo.configuration(SHOP, "1.0", SHOP_UNIT, SHOP_POSTINST)
    lab.publish()
    lab.install([node], [APP, SHOP])
    node.write(HEALTH_CHECK, REJECT, 0o755)
    node.write(CONFIG, SETTINGS)
    node.run("systemctl", "reload", "lockkeeperd.service")
    node.write("/var/lib/orders/all", "42 orders\n")
    poll = "while sleep 0.05; do curl -s localhost:8200/all >> /var/tmp/answers; done"
    node.run("systemd-run", "--unit=customer", "sh", "-c", poll)
    for case in (only_the_update_is_undone, data_is_not_moved_unnoticed, a_data_step_waits):
        case(lab, node)
        lab.say(f"{case.__name__}: passed")
    assert set(node.read("/var/tmp/answers").splitlines()) == {"42 orders"}


def only_the_update_is_undone(lab: Lab, node: Node) -> None:
    node.write("/usr/local/bin/ledger", LEDGER, 0o755)
    node.write("/etc/systemd/system/ledger.service", "[Service]\nExecStart=/usr/local/bin/ledger\nStandardOutput=file:/var/tmp/acked\n")
    node.write("/etc/systemd/system/own.service", "[Service]\nExecStart=sleep infinity\n")
    node.write("/etc/systemd/system/slow.service", SLOW_UNIT)
    node.write("/etc/systemd/system/front.service", FRONT_UNIT)
    node.script(f"mkdir /etc/ledger; truncate -s 2G /etc/ledger/sparse; useradd -G sudo bob; systemctl start own ledger front leases {APP}")
    node.script("docker run --detach --name retired --stop-signal=KILL --network=none web /bin/idle; touch /run/armed")
    until("the database exists", lambda: node.read("/var/tmp/acked"), 10)
    inode = node.path(DATABASE).stat().st_ino
    postinst = f"echo 2 > /etc/generated; systemctl mask lab-unused; systemctl restart front {APP}; {KILL}\n{PAUSE}"
    lab.repo.configuration(APP, "2.0", APP_UNIT | {"/etc/app.conf": "2\n"}, postinst)

    def meanwhile() -> None:
        during_script(node, "gpasswd -d bob sudo; echo renewed > /etc/ssl/site.pem; docker stop retired; touch /run/kills")
        node.script("seq 999 >> /var/lib/leases/all; rm -f /var/lib/leases/all~")
        assert "/etc/ledger/sparse is not saved or restored" in node.rebootctl("plan").stdout
        until("the machine is verified", lambda: node.phase() == "verifying", 60, 0.1, node.explain)
        node.script("touch /run/armed")
        during_script(node, "echo mine > /etc/meanwhile; systemctl stop own; systemctl mask retired")

    update(lab, node, "rolled-back", meanwhile)
    assert not lab.missing(node), lab.missing(node)
    assert "retired" not in node.script("docker ps")
    assert node.script(f"cat /run/front.version /run/{APP}.version /etc/app.conf").split() == ["1.0", "1.0", "1"]
    node.script("! test -e /etc/generated && ! test -L /etc/systemd/system/lab-unused.service")
    node.script("test -L /etc/systemd/system/retired.service && ! systemctl is-active own && ! id bob | grep sudo")
    assert node.script("cat /etc/ssl/site.pem /etc/meanwhile").split() == ["renewed", "mine"]
    node.script("systemctl stop ledger front; rm /run/kills")
    acknowledged = int(node.read("/var/tmp/acked").split()[-1])
    count, last = map(int, node.run("python3", "-c", COUNT_ROWS).stdout.split())
    assert count == last >= acknowledged > 25 and node.path(DATABASE).stat().st_ino == inode, (count, last, acknowledged)
    lab.say(f"  all {acknowledged} acknowledged rows are there")

    lab.repo.configuration(APP, "3.0", APP_UNIT | {"/etc/app.conf": "3\n"}, "echo 3 > /etc/generated")
    update(lab, node, "done")
    listed = node.rebootctl("rollback", "--dry-run").stdout
    assert "are undone:\n  /etc/app.conf\n  /etc/generated\n" in listed, listed


def data_is_not_moved_unnoticed(lab: Lab, node: Node) -> None:
    lab.repo.configuration(SHOP, "1.1", SHOP_UNIT, SHOP_POSTINST)
    reject(node, SHOP)
    node.write("/etc/systemd/system/reports.service", "[Service]\nWorkingDirectory=/var/lib/orders\nExecStart=sleep infinity\n")
    node.script("systemctl start reports")
    reason = update(lab, node, "failed")
    assert "moved the data of /var/lib/orders to /var/lib/orders-1.1" in reason, reason
    assert "or run `rebootctl rollback`" not in reason, reason
    node.script(f"systemctl start {SHOP}; ! systemctl is-active {SHOP} reports")
    assert node.path(f"/etc/systemd/system/{SHOP}.service.d/lockkeeper-data.conf").exists(), "a reboot would start it"
    lab.repo.configuration(APP, "4.0", APP_UNIT)
    lab.publish()
    node.look()
    node.rebootctl("resume")
    until("the next update is refused", lambda: "put the data back first" in str(node.explain()), 30, 0.5, node.explain)
    assert on(node, "3.0", [APP])
    assert node.rebootctl("healthy", check=False).returncode != 0
    node.script(f"rm -r /var/lib/orders; cp -a /var/lib/orders-1.1 /var/lib/orders; systemctl start {SHOP} reports")
    until("the repaired machine takes that update", lambda: on(node, "4.0", [APP]) and node.phase() == "steady", 60, 0.5, node.explain)
    node.script(f"systemctl restart {SHOP}; ! test -e /etc/systemd/system/{SHOP}.service.d")


def a_data_step_waits(lab: Lab, node: Node) -> None:
    # The check that follows a cycle would read the list before the file is there.
    until("the node is idle", lambda: node.explain()["verdict"]["code"] != "checking", 30, 0.3, node.explain)
    node.write("/etc/lockkeeper/data-packages.d/shop.toml", "[shop\n")
    checked = node.rebootctl("config", "check", check=False)
    assert checked.returncode != 0 and "shop.toml" in checked.stderr, checked
    node.write("/etc/lockkeeper/data-packages.d/shop.toml", f'[shop]\npackages = ["{SHOP}"]\nseries = 1\n')
    lab.repo.configuration(SHOP, "2.0", SHOP_UNIT, SHOP_POSTINST)
    lab.publish()
    node.look()
    doctor = node.rebootctl("doctor", check=False).stdout
    assert "converts data" in doctor, doctor
    [command] = re.findall("`(rebootctl allow .*?)`", node.explain()["verdict"]["text"])
    assert node.rebootctl("apply", "--wait", check=False).returncode != 0 and on(node, "1.0", [SHOP])
    reason = update(lab, node, "failed", lambda: node.script(command))
    assert f"{SHOP} 1.1" in node.rebootctl("quarantine").stdout, "the approval has lifted the quarantine of another version"
    assert "converts data, so it is not rolled back" in reason and on(node, "2.0", [SHOP]), reason
    refused = node.rebootctl("rollback", "--yes", check=False)
    assert refused.returncode == 1 and "--allow-data-loss" in refused.stderr and "warning: " in refused.stdout, refused
    call = ["org.lockkeeper1", "/org/lockkeeper1", "org.lockkeeper1.Control", "RollBack", "sb", node.state()["phase"]["job"]["plan"], "1"]
    assert "converts data" in node.run("busctl", "call", *call, check=False).stderr
    forced = node.rebootctl("rollback", "--yes", "--allow-data-loss", "--wait", check=False)
    assert forced.returncode == 8 and "/var/lib/orders-2.0" in forced.stdout + forced.stderr, forced


def update(lab: Lab, node: Node, expected: str, meanwhile: Callable[[], object] = lambda: None) -> str:
    """Has the node install what the archive has, until the cycle is `done`, `rolled-back` or `failed`. Returns the verdict."""
    before = node.state().get("last")
    lab.publish()
    node.rebootctl("resume", check=False)
    node.look()
    meanwhile()

    def outcome() -> str | None:
        state = node.state()
        if "the slot is kept and the group is halted" in node.explain()["verdict"]["text"]:
            return "failed"
        return state["last"]["ended"] if state["phase"]["is"] == "steady" and state.get("last") != before else None

    assert until("the cycle ends", outcome, 90, 0.3, node.explain) == expected, node.explain()
    text = node.explain()["verdict"]["text"]
    lab.say(f"  {text}")
    return text


def during_script(node: Node, commands: str) -> None:
    """Runs the commands as an administrator, while a maintainer script waits."""
    until("a script pauses", lambda: node.path("/var/tmp/paused").exists(), 30, 0.1, node.explain)
    node.script(f"{commands}; rm /var/tmp/paused /run/armed")


def reject(node: Node, package: str) -> None:
    node.write(REQUIRED_VERSION, f"{package} {node.versions([package])[package]}\n")
