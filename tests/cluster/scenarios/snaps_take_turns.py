"""Three machines run a snap's service under the real snapd. A new revision goes through them one at a time, and a broken one
reaches only the first, which reverts it. lockkeeper's hold has an end, an administrator's is respected, and without the
setting a change of snapd keeps an update waiting. Snaps have the rules of packages: the rollback on request, the watch
after the cycle, data steps, minimum ages and canaries.
"""

import datetime
import json
from pathlib import Path

from lab import snap_store
from lab.failures import login_text
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

UNIT = "snap.web.main.service"
SETTING = "/etc/lockkeeper/conf.d/snaps.toml"
APP = "type: app\nconfinement: classic\napps:\n  main:\n    command: run\n    daemon: simple\n  tool:\n    command: run\n"
# It takes its time to stop while /run/slow exists.
FRAGILE = "until [ -e /run/poison ]; do sleep 1; done; exit 3"
GOOD = "trap 'while [ -e /run/slow ]; do sleep 1; done; exit 0' TERM; while :; do sleep 1 & wait; done"
# snapd wants a base and itself as snaps, and would fetch them from the store.
PREPARE = """
ln -sfn /var/lib/snapd/snap /snap
cd /root
mkdir -p core/usr/lib/snapd snapd/usr/lib snapd/usr/bin snapd/lib/systemd/system /srv/snaps
for dir in bin dev etc home lib proc root run snap sys tmp usr/bin var/snap; do mkdir -p core/$dir; done
cp /usr/lib/snapd/info core/usr/lib/snapd
cp -a /usr/lib/snapd snapd/usr/lib; cp /usr/bin/snap snapd/usr/bin; cp /usr/lib/systemd/system/snapd.* snapd/lib/systemd/system
for name in core snapd; do mksquashfs $name $name.snap -quiet -no-progress -noI -noD -noF; done
snap install --dangerous core.snap
snap install --dangerous --no-wait snapd.snap
"""


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    nodes = lab.boot(["web-1", "web-2", "web-3"], with_workloads=False, suite="snaps")
    lab.offer("1.0", {"lab-tool": Kind.PLAIN})
    lab.install(nodes, ["lockkeeper", "lab-tool"])
    each(nodes, prepare)
    first = nodes[0]
    assert "--snaps lockkeeper" in first.rebootctl("doctor", check=False).stdout
    for node in nodes:
        node.write(SETTING, "snaps.update = true\n")
    each(nodes, lambda node: lab.configure(node, verify_timeout="15s"))
    each(nodes, Node.look)
    for node in nodes:
        assert 6 < (hold(node) - datetime.datetime.now(datetime.UTC)).days < 9, hold(node)
        # It has replaced the two hours for which snapd holds its refreshes after its first start, and still respects them.
        node.script("snap unset system refresh.hold")

    first.script("snap refresh --hold=2s web; sleep 2")
    with lab.observe(nodes) as observer:
        offer(nodes, 2, GOOD)
        until("all have the new revision", lambda: all(revision(node) == "x2" for node in nodes) and lab.at_rest(), 120, 0.5, first.explain)
        assert sorted(observer.went_out()) == [node.name for node in nodes], observer.timeline()
        lab.say("the new revision went through them one at a time")
        tried = broken_revision(lab, nodes)
    observer.check()
    # snapd numbers the files that it installs, so only the machine that has had the third can go on.
    one, other = (node for node in nodes if node is not tried)
    administrators_hold(lab, one)
    without_the_setting(lab, other)
    program_is_running(lab, tried)
    rollback_and_late_failure(lab, tried)
    age_canary_and_data_step(lab, one, tried)
    failed_rollback(lab, tried)


def prepare(node: Node) -> None:
    node.write("/etc/systemd/system/snapd.service.d/lab.conf", "[Service]\nEnvironment=SNAP_REEXEC=0\n")
    for name, kind in {"core": "os", "snapd": "snapd"}.items():
        node.write(f"/root/{name}/meta/snap.yaml", f"name: {name}\nversion: '2.68'\ntype: {kind}\n")
    node.script(f"exec >&2; systemctl daemon-reload; systemctl restart snapd; {PREPARE}", timeout=300)
    install = f"snap install --dangerous --classic {pack(node, 1, GOOD)}"
    until("snapd takes the snap", lambda: node.run("sh", "-c", install, check=False).returncode == 0, 180, 2)
    node.write("/root/store.py", Path(snap_store.__file__).read_bytes())
    node.script("systemd-run -q python3 /root/store.py; until [ -e /run/snapd-real.socket -a -e /run/snapd.socket ]; do sleep 0.1; done")


def pack(node: Node, number: int, command: str) -> str:
    node.write("/root/web/meta/snap.yaml", f"name: web\nversion: '{number}'\n{APP}")
    node.write("/root/web/run", f"#!/bin/sh\n{command}\n", 0o755)
    file = f"/srv/snaps/web_x{number}.snap"
    node.script(f"mksquashfs /root/web /root/web.snap -noappend -quiet -no-progress; mv /root/web.snap {file}")
    return file


def offer(nodes: list[Node], number: int, command: str) -> None:
    each(nodes, lambda node: pack(node, number, command))
    each(nodes, Node.look)


def revision(node: Node) -> str:
    return node.enter("readlink", "/snap/web/current", check=False).stdout.strip()


def hold(node: Node) -> datetime.datetime:
    return datetime.datetime.fromisoformat(node.script("snap get system refresh.hold").strip())


def broken_revision(lab: Lab, nodes: list[Node]) -> Node:
    """Returns the machine that has tried it."""
    offer(nodes, 3, "exit 3")
    halt = until("the group is halted", lambda: lab.etcd.slots().get("halt"), 120, 0.5, nodes[0].explain)
    lab.say(f"halted: {halt['reason']}")
    until("it is reverted", lambda: not lab.etcd.slots()["holders"], 120, 0.5, lambda: [node.explain() for node in nodes])
    nodes[0].rebootctl("resume")
    each(nodes, Node.look)
    until("nobody waits", lab.at_rest, 60, 0.5)
    tried = [node for node in nodes if node.path("/var/lib/snapd/snaps/web_x3.snap").exists()]
    assert len(tried) == 1 and UNIT in halt["reason"], (tried, halt)
    for node in nodes:
        assert revision(node) == "x2" and node.script(f"systemctl is-active {UNIT}") == "active\n"
        assert "quarantined" in node.rebootctl("plan").stdout, node.rebootctl("plan").stdout
    return tried[0]


def administrators_hold(lab: Lab, node: Node) -> None:
    for scope, reason in {"web": "it is on hold", "": "all snaps are on hold"}.items():
        node.script(f"snap refresh --hold=72h {scope}")
        offer([node], 4, GOOD)
        assert reason in node.rebootctl("plan").stdout and revision(node) == "x2", node.rebootctl("plan").stdout
        node.script("snap refresh --unhold web" if scope else "true")
    assert (hold(node) - datetime.datetime.now(datetime.UTC)).days < 3
    lab.say("an administrator's holds are respected")


def without_the_setting(lab: Lab, node: Node) -> None:
    node.script(f"rm {SETTING}; systemctl reload lockkeeperd; rebootctl check")
    assert "hold" not in node.script("snap refresh --time")
    node.script("touch /run/slow; snap revert --no-wait web")
    lab.repo.package("lab-tool", "2.0")
    lab.repo.publish()
    node.look()
    until("the update waits for snapd", lambda: "snapd is at work" in json.dumps(node.verdicts()), 20, 0.3, node.verdicts)
    assert node.versions(["lab-tool"]) == {"lab-tool": "1.0"}


def install(node: Node, number: int, command: str) -> None:
    offer([node], number, command)
    until(f"it has revision {number}", lambda: revision(node) == f"x{number}" and node.phase() == "steady", 120, 0.5, node.verdicts)


def program_is_running(lab: Lab, node: Node) -> None:
    node.script("systemd-run --quiet snap run web.tool")
    until("it has its scope", lambda: "snap.web.tool" in node.script("systemctl list-units --type=scope"), 30, 0.5)
    node.look()
    until("it has the last case's package", lambda: on(node, "2.0", ["lab-tool"]) and node.phase() == "steady", 90, 0.5, node.explain)
    last = node.state()["last"]
    offer([node], 4, GOOD)
    assert "a program of the snap web is running" in login_text(node), node.verdicts()
    assert node.phase() == "steady" and node.state()["last"] == last, node.explain()
    node.script("systemctl stop 'snap.web.tool*.scope'")
    lab.say("a running program keeps its snap back, without a cycle")


def rollback_and_late_failure(lab: Lab, node: Node) -> None:
    install(node, 4, GOOD)
    node.rebootctl("rollback", "--yes", "--now", "--wait", "web")
    node.look()
    assert revision(node) == "x2" and "has rolled it back" in node.rebootctl("plan").stdout, node.rebootctl("plan").stdout

    install(node, 5, FRAGILE)
    node.script("touch /run/poison")
    until("it is reverted", lambda: revision(node) == "x2" and node.phase() == "steady", 200, 1, node.verdicts)
    assert "snap:web x5" in node.rebootctl("quarantine").stdout
    node.rebootctl("resume")
    lab.say("a snap is rolled back on request, and after a late failure")


def age_canary_and_data_step(lab: Lab, canary: Node, node: Node) -> None:
    def waits_for(reason: str) -> None:
        node.run("systemctl", "reload", "lockkeeperd.service")
        node.look()
        assert reason in node.rebootctl("plan").stdout and revision(node) == "x2", node.rebootctl("plan").stdout

    node.write(SETTING, 'snaps = { update = true, min_age = "1h" }\n')
    pack(node, 6, GOOD)
    waits_for("is younger than snaps.min_age")

    lab.configure(canary, group="canary", canary="publish = true")
    lab.configure(node, canary='follow = "canary"\nsoak = "1s"\nall_kinds = true')
    until("the canary reports", lambda: lab.etcd.keys("/groups/canary/verified/"), 60, 0.5)
    node.write(SETTING, "snaps.update = true\n")
    waits_for("canary")

    node.write("/etc/lockkeeper/data-packages.d/web.toml", '[web]\npackages = ["web"]\nseries = 1\nwhy = "it migrates"\n')
    lab.configure(node)
    waits_for("from 2 to 6 converts data")
    node.rebootctl("allow", "snap:web")
    install(node, 6, GOOD)
    lab.say("a snap waits for its age, the canaries and an approval")


def failed_rollback(lab: Lab, node: Node) -> None:
    node.script("rm /run/poison /etc/lockkeeper/data-packages.d/web.toml")
    install(node, 7, FRAGILE)
    install(node, 8, GOOD)
    node.script("touch /run/poison")
    assert node.rebootctl("rollback", "--yes", "--now", "--wait", "web", check=False).returncode != 0
    until("it has the new revision again", lambda: revision(node) == "x8" and node.phase() == "steady", 60, 0.5, node.verdicts)
    assert node.script(f"systemctl is-active {UNIT}") == "active\n"
    lab.say("a snap returns to its new revision if the old one fails")
