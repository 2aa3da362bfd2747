"""`rebootctl run` runs a command only with a slot and on a drained machine, and keeps the slot until the machine is
healthy, whatever happens to the command, to rebootctl or to the agent. `doctor` names a machine that went down without
a slot. The pages about working by hand are typed on the way.
"""

import json
from collections.abc import Callable

from lab import manual
from lab.fleet import Lab, on
from lab.manual import Page
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-tool": Kind.PLAIN}
SETTINGS = """
[drain]
wait = "0s"
[verify]
settle = "1s"
[[freeze]]
from = "2000-01-01"
to = "2999-01-01"
reason = "only by hand"
"""
HOOKS = "/etc/lockkeeper/hooks.d"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    node = lab.single(PACKAGES)
    refused(node, 'strategy is "off"')
    node.write("/etc/apt/apt.conf.d/99yes", manual.YES)
    node.write("/etc/lockkeeper/conf.d/lab.toml", SETTINGS)
    node.write(f"{HOOKS}/pre-apply/10-mark", "#!/bin/sh\ntouch /root/drained; test ! -e /root/busy\n", 0o755)
    node.write(f"{HOOKS}/in-service/10-mark", "#!/bin/sh\nrm -f /root/drained\n", 0o755)
    node.write("/etc/lockkeeper/health.d/10-shop", "#!/bin/sh\ntest ! -e /root/broken\n", 0o755)
    lab.configure(node, interval="1h", verify_timeout="4s")
    for case in (waits_for_its_turn, runs_drained, interrupted, unhealthy, reboots):
        case(lab, node)
        at_rest(lab, node)
        lab.say(case.__name__.replace("_", " "))


def at_rest(lab: Lab, node: Node) -> None:
    until("the slot is free", lambda: node.status()["phase"] == "steady" and lab.at_rest(), seen=node.explain)
    assert node.read("/root/drained") is None


def refused(node: Node, why: str, *options: str) -> None:
    done = node.rebootctl("run", *options, "--", "touch", "/root/ran", check=False)
    assert done.returncode == 1 and why in done.stderr and node.read("/root/ran") is None, done


def findings(node: Node) -> dict[str, str]:
    said = json.loads(node.rebootctl("doctor", "--json", check=False).stdout)
    return {finding["code"]: finding["text"] for finding in said["findings"]}


def waits_for_its_turn(lab: Lab, node: Node) -> None:
    page = Page(node, "docs/operating.md")
    node.run("useradd", "alice")
    page.follow("A colleague without sudo")
    node.script("runuser -u alice -- rebootctl lock web-2")
    refused(node, "taken by", "--timeout", "5s")
    Page(node, "docs/troubleshooting.md").follow("A machine is gone")
    at_rest(lab, node)
    node.write("/root/busy", "")
    refused(node, "10-mark")
    node.path("/root/busy").unlink()


def runs_drained(lab: Lab, node: Node) -> None:
    assert node.rebootctl("run", "--", "no-such-program", check=False).returncode == 127
    inside = "test -e /root/drained; systemctl restart lockkeeperd; rebootctl status --json; exit 42"
    done = node.rebootctl("run", "--", "sh", "-ec", inside, check=False)
    assert done.returncode == 42 and lab.at_rest(), done
    status = json.loads(done.stdout)
    [holder] = status["locks"][0]["holders"]
    assert (status["verdict"]["code"], holder["node"], holder["reason"]) == ("running", node.id, "sh, by root"), status
    # The agent is still away when the command ends.
    node.rebootctl("run", "--", "sh", "-ec", "systemctl stop lockkeeperd; systemd-run sh -c 'sleep 2; systemctl start lockkeeperd'")
    assert lab.at_rest()
    lab.offer("2.0", PACKAGES)
    node.script("apt-get -q update")
    Page(node, "docs/by-hand.md").type("rebootctl run -- apt upgrade")
    assert on(node, "2.0", PACKAGES)


def interrupted(lab: Lab, node: Node) -> None:
    signals = "kill -HUP $PPID $$; kill -TERM $PPID; exec sleep 100"
    done = node.run("nohup", "rebootctl", "run", "--", "sh", "-c", signals, check=False)
    assert done.returncode == 128 + 15 and lab.at_rest(), done
    node.rebootctl("run", "--", "sh", "-c", "kill -KILL $PPID", check=False)
    until("doctor names the lost command", lambda: "command-lost" in findings(node))
    assert not lab.at_rest()
    refused(node, "in progress")
    node.rebootctl("cancel")


def unhealthy(lab: Lab, node: Node) -> None:
    done = node.rebootctl("run", "--", "touch", "/root/broken", check=False)
    assert done.returncode == 1 and "10-shop" in done.stderr, done
    until("the group is halted", lambda: lab.etcd.slots().get("halt"))
    Page(node, "docs/failed-update.md").follow("A machine that stays out of service")
    node.path("/root/broken").unlink()


def reboots(lab: Lab, node: Node) -> None:
    def rebooted(how: Callable[[], object]) -> None:
        boot = node.boot_id
        how()
        until("the agent is back", lambda: node.status()["boot_id"] != boot)
        at_rest(lab, node)

    node.enter("systemd-run", "--unit=later", "rebootctl", "run", "--", "shutdown", "-r", "+60")
    until("it waits for the shutdown", lambda: "scheduled shutdown" in node.journal("-u", "later"))
    assert node.phase() == "running"
    node.run("shutdown", "-c")
    at_rest(lab, node)

    rebooted(lambda: node.enter("reboot", check=False))
    assert "web-1" in findings(node)["down-without-slot"]
    rebooted(lambda: Page(node, "docs/by-hand.md").begin("rebootctl run -- reboot"))
    assert "starting in phase running, resuming as restoring" in node.journal("-u", "lockkeeperd")
    assert "down-without-slot" not in findings(node)
    rebooted(lambda: Page(node, "docs/reboots.md").begin("rebootctl workloads"))
    assert node.status()["last_cycle"]["rehearsal"]
