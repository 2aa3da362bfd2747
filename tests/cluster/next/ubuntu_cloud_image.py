"""A server like Ubuntu 26.04's cloud image takes amd64v3 packages and has a dead vendor source. A security update is
installed in the window, a bad one is rolled back, and `doctor` names only the dead source.
"""

import json
from datetime import UTC, datetime, timedelta

from lab import machine_state, repo, variants
from lab.fleet import Lab
from lab.node import Node
from lab.repo import Kind
from lab.ubuntu import SETTINGS, Release, Ubuntu
from lab.wait import until

VENDOR = "/etc/apt/sources.list.d/vendor.list"
BROKEN_SOURCES = "/var/lib/lockkeeper-executor/silent-sources.json"
PACKAGES = ["app", "htop", "tree"]


def scenario(lab: Lab) -> None:
    ubuntu = Ubuntu(lab, Release("26.04", "resolute", "testing"), 8100, variants.VariantArchive)
    try:
        node = install(lab, ubuntu)
        dead_source_is_named(lab, node)
        security_update(lab, node, ubuntu)
        bad_update(lab, node, ubuntu)
        doctor_after_a_day(lab, node)
    finally:
        ubuntu.close()


def install(lab: Lab, ubuntu: Ubuntu) -> Node:
    """`tree` is installed before the variant is enabled, so apt offers another build of its version."""
    ubuntu.offer("htop", "1.0", "")
    ubuntu.offer("tree", "1.0", "")
    ubuntu.service("app", "1.0", "")
    ubuntu.publish()
    node = ubuntu.node("web-1", boot=16)
    # unattended-upgrades is not this scenario's subject.
    node.path("/usr/bin/unattended-upgrade").unlink()
    node.start()
    node.wait_up()
    lab.install([node], ["lockkeeper", "tree"])
    variants.enable(node)
    lab.install([node], ["app", "htop"])
    assert "Inst tree [1.0] (1.0 " in node.script("apt-get -s upgrade")
    assert json.loads(node.rebootctl("channel", "set").stdout)["arch"] == variants.VARIANT
    node.write(VENDOR, f"deb {repo.URL}/removed resolute main\n")
    settings = SETTINGS.replace('interval = "10s"', 'interval = "1h"').replace('first = "1s"', 'first = "1h"')
    node.write("/etc/lockkeeper/lockkeeper.toml", settings + '[packages]\norigins = "all"\n')
    set_window(node, opens_in_hours=6)
    return node


def dead_source_is_named(lab: Lab, node: Node) -> None:
    assert VENDOR in node.rebootctl("check").stdout
    verdict = node.explain()["verdict"]
    assert verdict["code"] == "source-silent" and VENDOR in verdict["text"] and "Release file" in verdict["text"], verdict
    assert node.status()["kept_back"] == [], node.status()
    node.run("systemctl", "restart", "lockkeeperd.service")
    assert node.status()["verdict"] == verdict, node.status()
    node.rebootctl("doctor")
    lab.say("the dead source is named at once, and after a restart")


def security_update(lab: Lab, node: Node, ubuntu: Ubuntu) -> None:
    ubuntu.offer("htop", "1.1", "-security")
    ubuntu.publish()
    node.look()
    assert [verdict["code"] for verdict in node.verdicts()] == ["window-closed", "source-silent"], node.verdicts()
    assert installed(node)["htop"] == "1.0 amd64v3", installed(node)
    set_window(node, opens_in_hours=-1)
    until("htop is updated", lambda: node.status()["last_cycle"] and node.phase() == "steady", 90, 0.3, node.explain)
    assert installed(node) == {"app": "1.0 amd64v3", "htop": "1.1 amd64v3", "tree": "1.0 amd64"}, installed(node)
    lab.say("the security update was installed in the window")


def bad_update(lab: Lab, node: Node, ubuntu: Ubuntu) -> None:
    before = machine_state.capture(node)
    ubuntu.service("app", "1.1", "-security", Kind.BAD_SERVICE)
    ubuntu.offer("tree", "1.1", "-security")
    ubuntu.publish()
    node.look()
    until("it is rolled back", lambda: node.state().get("denied") and node.phase() == "steady", 120, 0.3, node.explain)
    before.assert_restored()
    assert installed(node) == {"app": "1.0 amd64v3", "htop": "1.1 amd64v3", "tree": "1.0 amd64"}, installed(node)
    node.run("systemctl", "is-active", "app.service")
    lab.say("the bad update was rolled back")

    ubuntu.service("app", "1.2", "-security")
    ubuntu.publish()
    node.rebootctl("resume")
    node.look()
    fixed = {"app": "1.2 amd64v3", "htop": "1.1 amd64v3", "tree": "1.1 amd64v3"}
    until("the fix is installed", lambda: installed(node) == fixed and node.phase() == "steady", 90, 0.3, node.explain)


def doctor_after_a_day(lab: Lab, node: Node) -> None:
    node.look()
    # The node's clock is the host's, so the stored time is moved instead.
    stored = json.loads(node.read(BROKEN_SOURCES) or "")
    for source in stored["sources"].values():
        source["since"] = (datetime.now(UTC) - timedelta(hours=25)).isoformat()
    node.write(BROKEN_SOURCES, json.dumps(stored))
    node.look()
    node.run("systemctl", "restart", "lockkeeperd.service")
    # Not in a transient unit, which doctor would warn about.
    doctor = node.enter("/usr/bin/rebootctl", "doctor", "--json", check=False)
    problems = [finding for finding in json.loads(doctor.stdout)["findings"] if finding["severity"] in ("warning", "trouble")]
    # The lab's nodes have no time service, and send no messages.
    problems = [finding for finding in problems if finding["code"] not in ("clock-unsynchronised", "no-messages")]
    assert doctor.returncode == 6 and [finding["code"] for finding in problems] == ["source-silent"], doctor
    assert VENDOR in json.dumps(problems), problems
    node.path(VENDOR).unlink()
    node.look()
    assert node.explain()["verdict"]["code"] == "up-to-date", node.explain()
    node.rebootctl("doctor")
    lab.say("doctor named only the dead source, until it was removed")


def set_window(node: Node, opens_in_hours: int) -> None:
    start = datetime.now(UTC) + timedelta(hours=opens_in_hours)
    node.write("/etc/lockkeeper/conf.d/window.toml", f'[[window]]\nstart = "{start:%H:%M}"\nlength = "3h"\n')
    node.run("systemctl", "restart", "lockkeeperd.service")


def installed(node: Node) -> dict[str, str]:
    """Version and build of each package."""
    return {name: f"{version} {variants.installed_build(node, name)}" for name, version in node.versions(PACKAGES).items()}
