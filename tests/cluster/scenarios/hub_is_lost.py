"""The hub's machine is destroyed while one machine is in an update and the group is halted, and yesterday's backup is restored
at a new address. No machine installs the bad version, and no two are down together. Before that, the group's settings steer the
machines; after it, they follow a new certificate by themselves, and one is forgotten and one leaves.
"""

import json
import shutil
from datetime import UTC, datetime, timedelta

from lab import hubs
from lab.fleet import Lab, cycle_paused, each, on, wait_until_paused
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

GOOD = {"lab-app": Kind.SERVICE, "lab-tool": Kind.PLAIN}
ONLY_ON_HOLDER = {"lab-extra": Kind.PLAIN}
BACKUP = "/root/hub.tar"
FAR_FREEZE = "2099-01-01"


def scenario(lab: Lab) -> None:
    webs = lab.boot(["web-1", "web-2", "web-3"], members=0, with_workloads=False)
    old, new = lab.boot(["hub-1", "hub-2"], members=0, with_workloads=False, fresh=True)
    admin = webs[0]
    lab.offer("1.0", GOOD | ONLY_ON_HOLDER)
    lab.install(webs, GOOD)
    lab.install(webs[2:], ONLY_ON_HOLDER)
    each([old, new], lambda node: hubs.install(node, lab.deb))
    printed = hubs.run(old, "init", "--address", old.address, "--mail", "root")
    lab.say(printed)
    each(webs[1:], lambda node: hubs.join(node, printed))
    hubs.join(admin, hubs.run(old, "grant", "admin", "alice"))

    only_root_administers(admin, webs[1], old)
    settings_steer(lab, webs)
    lab.say(hubs.run(old, "backup", BACKUP))
    shutil.copy(old.path(BACKUP), new.path(BACKUP))
    lose_the_hub(lab, webs, old, new)
    follow_a_new_certificate(lab, webs, new)
    come_and_go(lab, webs, new)


def verdict(node: Node) -> str:
    return node.explain()["verdict"]["code"]


def await_verdict(nodes: list[Node], code: str) -> None:
    until(f"the verdict is {code}", lambda: all(verdict(node) == code for node in nodes), 90, 0.5, lambda: [n.explain() for n in nodes])


def only_root_administers(admin: Node, other: Node, hub: Node) -> None:
    assert admin.enter("stat", "-c", "%a %U", "/etc/lockkeeper/hub-admin-token").stdout == "600 root\n"
    assert "only an administrator" in hubs.as_group_member(admin, "set-max", "1000")
    admin.rebootctl("halt", "--reason", "not today")
    refused = other.rebootctl("resume", check=False)
    assert refused.returncode == 1 and "only an administrator" in refused.stderr, refused
    admin.rebootctl("resume")
    assert {entry["by"] for entry in json.loads(other.rebootctl("history", "--json").stdout)} == {"alice (on web-1)"}
    assert "refused a request" in hub.journal("-u", "lockkeeper-hub.service")
    assert "hub-rights" not in admin.rebootctl("doctor", "--json", check=False).stdout


def settings_steer(lab: Lab, webs: list[Node]) -> None:
    admin, other, today = webs[0], webs[1], datetime.now(UTC).date()
    assert "is not a date" in admin.rebootctl("config", "set", "freeze", "soon", "--fleet", check=False).stderr
    assert "must be longer" in admin.rebootctl("config", "set", "window", "sun 03:00-03:05", "--fleet", check=False).stderr
    assert "only an administrator" in other.rebootctl("config", "set", "window", "any", "--fleet", check=False).stderr
    admin.rebootctl("config", "set", "freeze", f"{today - timedelta(1)}..{today + timedelta(2)}", "--reason", "the sale", "--fleet")
    admin.rebootctl("config", "set", "window", "any", "--group", "default")
    admin.rebootctl("config", "set", "packages.deny", "lab-t*", "--group", "default")
    each(webs, Node.status)
    lab.offer("1.1", GOOD)
    each(webs, Node.look)
    await_verdict(webs, "frozen")
    shown = [line for line in other.rebootctl("config", "show", "--origin").stdout.splitlines() if "set by alice" in line]
    lab.say("\n".join(shown) + "\n" + admin.rebootctl("config", "shared").stdout + other.rebootctl("history").stdout)
    assert {line.split()[0] for line in shown} == {"window", "packages.deny", "freeze[0].from", "freeze[0].to", "freeze[0].reason"}
    admin.rebootctl("config", "unset", "freeze", "--fleet")
    each(webs, Node.status)
    hubs.one_at_a_time(webs, "1.1", ["lab-app"])
    assert all(on(node, "1.0", ["lab-tool"]) for node in webs)


def lose_the_hub(lab: Lab, webs: list[Node], old: Node, new: Node) -> None:
    admin, failed, holder = webs
    admin.rebootctl("config", "set", "freeze", FAR_FREEZE, "--fleet")
    lab.offer("2.0", {"lab-app": Kind.BAD_SERVICE})
    failed.look()
    until("it has rolled back", lambda: failed.state().get("denied") and failed.phase() == "steady", 120, 0.5, failed.explain)
    admin.rebootctl("resume")
    with cycle_paused(holder):
        lab.offer("1.1", ONLY_ON_HOLDER)
        holder.look()
        wait_until_paused(holder)
        admin.rebootctl("halt", "--reason", "the database is slow")
        admin.rebootctl("config", "unset", "packages.deny", "--group", "default")
        each(webs, Node.status)
        each([admin, failed], Node.look)
        await_verdict([admin, failed], "halted")
        old.power_cut()

        printed = hubs.run(new, "restore", BACKUP, "--address", new.address)
        lab.say(printed)
        each([admin, failed], lambda node: hubs.join(node, printed))
        until("only the holder is missing", lambda: hubs.status(new)["recovery"]["awaited"] == ["web-3"], 90, 1)
        assert "lockkeeper-hub resume" in admin.rebootctl("resume", check=False).stderr
        assert "lockkeeper-hub resume" in admin.rebootctl("quarantine", "lift", "lab-app", check=False).stderr
        await_verdict([admin, failed], "halted")
        hubs.join(holder, printed)
        until("the hub grants slots", lambda: hubs.status(new)["grants_slots"], 90, 1, lambda: hubs.status(new))
        assert "the database is slow" in admin.rebootctl("resume").stdout
        await_verdict([admin, failed], "queued")
        assert [one["name"] for one in admin.status()["locks"][0]["holders"]] == [holder.name]
    hubs.one_at_a_time(webs, "1.1", GOOD)
    assert [node for node in webs if "lab-app:all 2.0" in node.read("/var/log/dpkg.log")] == [failed]
    assert "lab-app 2.0" in holder.rebootctl("quarantine").stdout
    for view in ("show", "shared"):
        assert FAR_FREEZE in holder.rebootctl("config", view).stdout, "the old copy has lifted a freeze"
    lab.say("the restored hub has lost no slot, halt, quarantine or freeze")


def follow_a_new_certificate(lab: Lab, webs: list[Node], hub: Node) -> None:
    pinned = hub.read("/etc/lockkeeper-hub/tls.crt")
    lab.say(hubs.run(hub, "move", "--new-certificate"))
    hub.script("rm -rf /tmp/* /var/tmp/*; systemctl reload lockkeeper-hub")
    # A connection from before would go on working.
    hub.run("systemctl", "restart", "lockkeeper-hub.service")
    assert hub.read("/etc/lockkeeper-hub/tls.crt") != pinned
    assert not [node.name for node in webs if node.status()["locks"][0]["error"]]
    webs[0].rebootctl("set-max", "2")
    assert not hubs.as_group_member(webs[1], "config", "shared")


def come_and_go(lab: Lab, webs: list[Node], hub: Node) -> None:
    admin, leaving, dead = webs
    lab.say(hubs.run(hub, "revoke", dead.name))
    assert "revoked" in dead.status()["locks"][0]["error"]["text"]
    admin.rebootctl("lock", dead.name, "--reason", "its disk")
    dead.power_cut()
    assert "released the slot" in admin.rebootctl("forget", dead.name).stdout
    leaving.rebootctl("leave")
    assert "has left its fleet" in leaving.rebootctl("status", "--brief", check=False).stdout
    asked = leaving.rebootctl("status", check=False)
    assert asked.returncode == 4 and "has left its fleet" in asked.stderr, asked
    leaving.run("systemctl", "start", "lockkeeperd.service")
    leaving.look()
    assert leaving.status()["strategy"] == "off" and [one["name"] for one in hubs.status(hub)["machines"]] == [admin.name]
    hubs.join(leaving, hubs.run(hub, "init"))
    until("it is back", lambda: len(hubs.status(hub)["machines"]) == 2, 30)
    lab.say(hubs.run(hub, "status"))
    hubs.run(hub, "revoke", "alice")
    assert "rights of an ordinary machine" in admin.rebootctl("halt", "--reason", "still allowed").stderr
    assert "only an administrator" in admin.rebootctl("set-max", "3", check=False).stderr
