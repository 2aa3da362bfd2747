"""Debian's cloud-init runs the shipped user data: the machine installs lockkeeper, joins a hub, and installs its pending
update when cloud-init has ended. `rebootctl run` in runcmd does not wait for cloud-init itself.
"""

import json

from lab import host, repo
from lab.fleet import Lab, on
from lab.provisioning import QUICK_SETTINGS, SHIPPED, fresh_node, start_hub
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-kernel": Kind.REBOOT}
APPLY = "  - rebootctl apply --json || true\n"
LOG = "/var/log/cloud-init-output.log"


def scenario(lab: Lab) -> None:
    for version in ("1.0", "1.1"):
        lab.offer(version, PACKAGES)
    join = start_hub(lab)
    provision(lab, join, "web-12", "provisioning")
    # There, one process runs all stages of cloud-init.
    provision(lab, join, "web-13", "provisioning-13")
    urgent_fix_fails_no_provisioning(lab, join)
    freeze_is_respected(lab, join)


def urgent_fix_fails_no_provisioning(lab: Lab, join: str) -> None:
    node = fresh_node(lab, "urgent", user_data(lab, join).replace("rebootctl run -- true", "rebootctl apply lab-kernel"), "provisioning")
    node.path("/etc/apt/sources.list.d/lab.sources").unlink()
    node.write("/etc/lockkeeper/conf.d/50-quick.toml", QUICK_SETTINGS)
    node.start()
    result = until("cloud-init ends", lambda: node.read("/var/lib/cloud/data/result.json"), 120, 0.5, lambda: node.read(LOG))
    assert json.loads(result)["v1"]["errors"] == [] and "single packages" in node.read(LOG), f"{result}\n{node.read(LOG)}"
    until("the fix is in", lambda: node.boots == 2 and node.phase() == "steady", 120, 0.5, node.explain)


def freeze_is_respected(lab: Lab, join: str) -> None:
    hub = lab.nodes[0]
    lab.install([hub], ["lockkeeper"])
    hub.script("lockkeeper-hub init --join")
    hub.rebootctl("config", "set", "freeze", "2020-01-01..2099-01-01", "--fleet", "--reason", "sale")
    node = fresh_node(lab, "in-freeze", user_data(lab, join).replace("  - rebootctl run -- true\n", ""), "provisioning")
    node.path("/etc/apt/sources.list.d/lab.sources").unlink()
    node.start()
    result = until("cloud-init ends", lambda: node.read("/var/lib/cloud/data/result.json"), 120, 0.5, lambda: node.read(LOG))
    assert json.loads(result)["v1"]["errors"] == [], f"{result}\n{node.read(LOG)}"
    assert json.loads(node.rebootctl("wait", "--json").stdout)["outcome"] == "nothing-to-do"


def provision(lab: Lab, join: str, name: str, kind: str) -> None:
    node = fresh_node(lab, name, user_data(lab, join), kind)
    node.path("/etc/apt/sources.list.d/lab.sources").unlink()
    node.write("/etc/lockkeeper/conf.d/50-quick.toml", QUICK_SETTINGS)
    hub = lab.nodes[0]
    hub.run("systemctl", "stop", "lockkeeper-hub")
    node.start()
    until("the first join fails", lambda: "cannot reach the hub" in (node.read(LOG) or ""), 120, 0.5, lambda: node.read(LOG))
    hub.run("systemctl", "start", "lockkeeper-hub")
    result = until("cloud-init ends", lambda: node.read("/var/lib/cloud/data/result.json"), 120, 0.5, lambda: node.read(LOG))
    assert json.loads(result)["v1"]["errors"] == [] and "NoCloud" in result, f"{result}\n{node.read(LOG)}"
    assert node.read("/var/lib/ran-in-its-turn") is not None, node.read(LOG)
    lab.say("cloud-init has ended, and `rebootctl run` did not wait for it")

    until("the update is done", lambda: node.boots == 2 and node.phase() == "steady" and on(node, "1.1", PACKAGES), 120, 0.5, node.explain)
    assert json.loads(node.rebootctl("wait", "--json").stdout)["outcome"] == "done"
    assert node.status()["strategy"] == "fleet-lock", node.status()
    for log in (node.read(LOG), node.read("/var/log/cloud-init.log"), node.journal()):
        assert log and join not in log, "the join string was logged"
    lab.say("the machine has joined, updated itself and rebooted")


def user_data(lab: Lab, join: str) -> str:
    """The example, filled in, with an outdated package and a command that needs the machine's turn."""
    key = host.command("gpg", "--homedir", lab.dir / "archive/gpg", "--armor", "--export").stdout.strip()
    text = (SHIPPED / "cloud-init.yaml").read_text(encoding="utf-8")
    for example, own in {
        "      ARCHIVE_KEY": "\n".join(f"      {line}" for line in key.splitlines()),
        "      JOIN_STRING": f"      {join}",
        "https://apt.example.com stable": f"{repo.URL} lab",
        "[lockkeeper]": '[lockkeeper, [lab-kernel, "1.0"]]',
        APPLY: f"  - rebootctl run -- true\n  - touch /var/lib/ran-in-its-turn\n{APPLY}",
    }.items():
        assert text.count(example) == 1, example
        text = text.replace(example, own)
    return text
