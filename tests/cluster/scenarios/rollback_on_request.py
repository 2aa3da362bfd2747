"""`rebootctl rollback` shows what it would change, and rolls a successful update back through the ordinary cycle,
without halting the group. The versions stay out when another update arrives, and a canary withdraws them, until
`allow`. If a package that was installed since needs them, it refuses, and nothing is drained.
"""

import json

from lab import machine_state
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-app": Kind.SERVICE, "lab-kernel": Kind.REBOOT}
OTHER = {"lab-tool": Kind.PLAIN}
DRAINS = "/var/lib/drains"
LATER = "/etc/lab-later.conf"


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    node = lab.single(PACKAGES | OTHER)
    node.write("/etc/lockkeeper/hooks.d/pre-apply/record", f"#!/bin/sh\ncat > {DRAINS}\n", 0o755)
    lab.configure(node, canary="publish = true")
    assert_refused(node, "no update is kept")

    before = machine_state.capture(node)
    lab.offer("2.0", PACKAGES)
    lab.wait_updated([node], "2.0", PACKAGES)
    node.script(f"install -o nobody -m 600 /etc/hostname {LATER}")
    install(lab, node, "lab-extra")
    plan = preview(node)
    roll_back(lab, node)
    before.assert_restored(LATER, "*lab-extra*")
    assert node.read(LATER) and on(node, "1.0", ["lab-extra"])

    lab.offer("2.0", OTHER)
    lab.wait_updated([node], "2.0", OTHER)
    node.look()
    assert on(node, "1.0", PACKAGES), node.versions(PACKAGES)
    verdict = node.explain()["verdict"]
    assert verdict["code"] == "rolled-back" and f"`rebootctl allow {plan[:12]}`" in verdict["text"], verdict

    assert node.rebootctl("allow", plan[:12]).stdout == "allowed again: package lab-app, package lab-kernel\n"
    lab.wait_updated([node], "2.0", PACKAGES)
    refuse_after_request(lab, node)


def preview(node: Node) -> str:
    """Without `--yes`, nothing is requested. Returns the update's id."""
    shown = node.rebootctl("rollback", "--dry-run").stdout
    assert ["lab-app", "2.0", "1.0"] in [line.split() for line in shown.splitlines()], shown
    assert "can be rolled back until" in shown and shown.endswith(f"stay as they are:\n  {LATER}\n"), shown
    unconfirmed = node.rebootctl("rollback", check=False)
    assert unconfirmed.returncode == 1 and "add --yes" in unconfirmed.stderr, unconfirmed
    assert "nothing was changed" in on_terminal(node, "n")
    assert "rollback" not in node.state()
    return json.loads(node.rebootctl("rollback", "--dry-run", "--json").stdout)["plan"]


def roll_back(lab: Lab, node: Node) -> None:
    boot = node.boot_id
    node.rebootctl("rollback", "--yes", "--now")
    lab.wait_updated([node], "1.0", PACKAGES)
    assert node.boot_id != boot, "the earlier kernel needs a reboot"
    assert node.run("systemctl", "is-active", "lab-app.service").stdout.strip() == "active"
    assert node.status()["last_cycle"]["ended"] == "rolled-back"
    assert not lab.etcd.slots().get("halt")
    hook = json.loads(node.read(DRAINS))
    assert hook["rollback"] and {(package["from"], package["to"]) for package in hook["packages"]} == {("2.0", "1.0")}, hook
    assert hook["reason"] == "rollback of lab-app, lab-kernel, requested by root", hook
    [verified] = lab.etcd.keys("/groups/default/verified/").values()
    assert '"2.0"' not in verified, verified
    assert_refused(node, "no update is kept")


def refuse_after_request(lab: Lab, node: Node) -> None:
    """The machine changes while the request waits for the halted group."""
    node.path(DRAINS).unlink()
    node.rebootctl("halt", "--reason", "a test")
    assert "the rollback is requested" in on_terminal(node, "y")
    until("the rollback is queued", lambda: node.phase() == "queued")
    install(lab, node, "lab-plugin", "Depends: lab-app (>= 2.0)\n")
    assert_refused(node, "lab-plugin")
    node.rebootctl("resume")
    until("the refusal is reported", lambda: node.explain()["verdict"]["code"] == "rollback-refused" and lab.at_rest())
    assert "lab-plugin" in node.rebootctl("status").stdout
    assert on(node, "2.0", PACKAGES) and node.read(DRAINS) is None


def install(lab: Lab, node: Node, name: str, fields: str = "") -> None:
    """An administrator installs a new package."""
    lab.repo.custom(name, "1.0", fields=fields)
    lab.repo.publish()
    node.script(f"apt-get -qq update && apt-get -qq -y install {name}")


def on_terminal(node: Node, answer: str) -> str:
    """Runs the command on a terminal, answers its question, and returns its output."""
    return node.script(f"echo {answer} | script --quiet --command 'rebootctl rollback' /dev/null")


def assert_refused(node: Node, words: str) -> None:
    refused = node.rebootctl("rollback", "--yes", "--now", check=False)
    assert refused.returncode == 1 and words in refused.stderr, refused
