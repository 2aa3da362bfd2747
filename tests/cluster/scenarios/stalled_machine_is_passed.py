"""A machine that waits for a halted or locked group does not hold up its other group, even if it has a failed service and
would go first. It takes its turn when the halt or the lock has ended.
"""

from collections.abc import Callable

from lab.cases import run_cases
from lab.fleet import CONFIG, Lab, each
from lab.node import Node
from lab.wait import until


def scenario(lab: Lab) -> None:
    # With one of five out of service, a second may still go down.
    nodes = lab.boot(["web-1", "web-2", "web-3", "web-4", "db-1"], members=1, with_workloads=False)
    lab.install(nodes)
    each(nodes, lambda node: node.write("/etc/lockkeeper/conf.d/50-majority.toml", "fleet.keep_majority = true\n"))
    each(nodes, lambda node: lab.configure(node, group="rack-a", interval="1h"))
    web, admin, db = nodes[1], nodes[2], nodes[4]
    db.write(CONFIG, db.read(CONFIG).replace('"rack-a"', '["rack-a", "db"]'))
    db.run("systemctl", "restart", "lockkeeperd")
    until("it is in both groups", lambda: len(db.status()["groups"]) == 2)

    def clean_up() -> None:
        for node in (web, db):
            node.rebootctl("cancel", check=False)
            node.rebootctl("unlock", check=False)
        admin.rebootctl("unlock", "--group", "db", check=False)
        admin.rebootctl("resume", "--group", "db", check=False)
        db.script("systemctl start lab-web")
        until("both are idle", lambda: web.phase() == db.phase() == "steady")

    run_cases(lab, [locked_group, halted_group_and_failed_service], lambda case: case(web, admin, db), clean_up)


def request_turn(node: Node) -> Callable[[], bool]:
    """Returns a test of whether the turn has come."""
    node.script("rm -f /run/had-turn; systemd-run --collect rebootctl run -- touch /run/had-turn")
    return lambda: node.run("test", "-e", "/run/had-turn", check=False).returncode == 0


def passes(web: Node, db: Node, end_stall: Callable[[], object]) -> None:
    has_db_begun = request_turn(db)
    until("db-1 is queued", lambda: db.phase() == "queued")
    has_web_begun = request_turn(web)
    # Reading the status makes the agent look at the lock before its next poll.
    until(f"{web.name} has its turn", lambda: db.status() and has_web_begun(), 75, 1, web.explain)
    assert not has_db_begun()
    end_stall()
    until("db-1 has its turn", has_db_begun, 75, 1, db.explain)


def locked_group(web: Node, admin: Node, db: Node) -> None:
    admin.rebootctl("lock", "--group", "db", "--reason", "a new disk")
    passes(web, db, lambda: admin.rebootctl("unlock", "--group", "db"))


def halted_group_and_failed_service(web: Node, admin: Node, db: Node) -> None:
    admin.rebootctl("halt", "--group", "db", "--reason", "a migration")
    db.script("rebootctl check; systemctl kill --signal=SEGV lab-web")
    until("db-1 is out of service", lambda: "out-of-service" in [one["code"] for one in db.verdicts()], 60, 1, db.explain)
    passes(web, db, lambda: admin.rebootctl("resume", "--group", "db"))
