"""A rollback that works is reported as one: units that the bad version left failed are reset and judged again, and an
error in the bookkeeping does not skip the reboot. A failure's reason is short, and has the program's own error. A
maintainer script that hangs is reported with a command that ends it. A rollback that has failed can be tried again.
"""

import json
import re

from lab.fleet import CONFIG, Lab, on
from lab.node import Node
from lab.wait import until

APP = "lab-app"
STATE = "/var/lib/lockkeeper-executor"
SETTINGS = """
strategy = "{strategy}"
check = {{ first = "1s", interval = "1h", spread = "0s" }}
drain.wait = "0s"
verify = {{ grace = "1s", settle = "1s", timeout = "4s" }}
schedule.min_remaining = "0s"
packages = {{ origins = "all", stalled_after = "3s" }}
"""
# Like ssh.service behind ssh.socket, it is started by connections only.
LOGIN_SERVICE = f"[Service]\nExecStart=/bin/sh -c 'grep -qx 1.0 /usr/share/{APP}/version && exec sleep infinity'\n"
BAD_CONF = "/etc/nginx/conf.d/lab.conf"
# Hangs once for each time that the file is created.
HANG = "if rm /run/lab-hang 2> /dev/null; then sleep infinity; fi"
REFUSES = "/run/lab-refuses"
GOOD = f"rm -f {BAD_CONF}\n{HANG}"
BREAKS_SERVICES = f"""
echo 'ssl_strict on;' > {BAD_CONF}
systemctl restart nginx || true
socat -u /dev/null UNIX-CONNECT:/run/login.sock
"""
# A directory in place of restarted.json makes the bookkeeping after the rollback fail.
HANGS = f"""
touch /run/lab-hang /run/reboot-required
mkdir -p {STATE}/restarted.json
sleep infinity
"""


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["web-1"], members=0, with_workloads=False)
    lab.repo.custom(APP, "1.0", preinst=f"[ ! -e {REFUSES} ]", postinst=GOOD)
    lab.publish()
    lab.install([node], [APP])
    node.write("/etc/systemd/system/login.socket", "[Socket]\nListenStream=/run/login.sock\n")
    node.write("/etc/systemd/system/login.service", LOGIN_SERVICE)
    node.write("/etc/systemd/system/old.service", "[Service]\nType=oneshot\nExecStart=/bin/false\n")
    node.script("systemctl unmask nginx; systemctl start nginx login.socket; ! systemctl start old")
    for case in (
        doctor_warns_of_unsaved_packages,
        failed_units_are_judged_again,
        scripts_hang,
        rollback_is_tried_again,
        half_configured_rollback_is_no_success,
        repair_hangs,
    ):
        case(lab, node)
        lab.say(f"{case.__name__}: passed")


def doctor_warns_of_unsaved_packages(lab: Lab, node: Node) -> None:
    configure(node, "off")
    lab.repo.custom(APP, "2.0", postinst=BREAKS_SERVICES)
    lab.publish()
    node.look()
    assert "no-rollback" not in findings(node)
    path = f"{STATE}/plans/{node.status()['staged']['id']}/back.json"
    saved = node.read(path)
    missing = {"name": APP, "how": "missing", "version": "1.0", "why": "a file is unreadable"}
    node.write(path, json.dumps(json.loads(saved) | {"packages": [missing]}))
    node.look()
    assert f"{APP} 1.0: a file is unreadable" in findings(node).get("no-rollback", ""), findings(node)
    node.write(path, saved)


def failed_units_are_judged_again(lab: Lab, node: Node) -> None:
    configure(node, "reboot")
    wait_for_rollback(node, "2.0")
    states = node.run("systemctl", "is-active", "login", "nginx", "old", check=False).stdout.split()
    assert states == ["active", "active", "failed"], states
    [denied] = node.state()["denied"].values()
    reason = denied["reason"]
    lab.say(reason)
    assert f'[emerg] unknown directive "ssl_strict" in {BAD_CONF}:1' in reason, reason
    assert "login.service is failed" in reason and len(reason) <= 500, reason
    node.rebootctl("resume")


def scripts_hang(lab: Lab, node: Node) -> None:
    """First the new version's postinst hangs, then the previous version's in the rollback."""
    boot = node.boot_id
    lab.repo.custom(APP, "3.0", postinst=HANGS)
    lab.publish()
    node.look()
    lab.say(end_stalled_script(node, "applying"))
    end_stalled_script(node, "undoing")
    until("it has rebooted after the rollback", lambda: node.boot_id not in (None, boot), 60, seen=node.state)
    node.path(f"{STATE}/restarted.json").rmdir()
    node.wait_up()
    wait_for_rollback(node, "3.0")
    notes = verdicts(node)["rollback-notes"]
    lab.say(notes)
    assert "restarted.json" in notes and notes in node.rebootctl("status").stdout, notes
    node.script(f"test -s {notes.rpartition('log: ')[2]}")
    # A killed script is no evidence, so the machine would try it again.
    node.rebootctl("quarantine", "add", f"{APP}=3.0", "--reason", "it hangs")


def rollback_is_tried_again(lab: Lab, node: Node) -> None:
    """The new version's postinst fails, and makes the previous version's preinst fail."""
    lab.repo.custom(APP, "4.0", postinst=f"touch {REFUSES}; exit 1")
    lab.publish()
    node.look()
    until("the rollback has failed", lambda: "`rebootctl rollback`" in verdicts(node).get("failed", ""), 60, 0.5, node.explain)
    assert "the update failed" in node.rebootctl("status", "--brief", check=False).stdout
    [allow] = re.findall("`(rebootctl allow .*)`", verdicts(node)["denied"])
    # This check finds 4.0 installed, which must not end the entry of 3.0.
    node.rebootctl("check", check=False)
    node.script(allow)
    assert f"{APP} 4.0\n" not in node.rebootctl("quarantine").stdout
    node.rebootctl("quarantine", "add", f"{APP}=4.0", "--reason", "it does fail")
    node.script(f"rm {REFUSES}")
    node.rebootctl("rollback", "--yes", "--wait")
    assert on(node, "1.0", [APP]), node.versions([APP])
    resumed = node.rebootctl("resume").stdout
    assert all(f"{APP} {version} stays quarantined" in resumed for version in ("3.0", "4.0")), resumed


def half_configured_rollback_is_no_success(lab: Lab, node: Node) -> None:
    node.script("touch /run/lab-licence")
    lab.repo.custom("lab-tool", "1.0", postinst="test -e /run/lab-licence")
    lab.publish()
    lab.install([node], ["lab-tool"])
    lab.repo.custom("lab-tool", "2.0")
    lab.publish()
    node.rebootctl("apply", "--wait", "lab-tool")
    node.script("rm /run/lab-licence")
    rollback = node.rebootctl("rollback", "--yes", "--now", "--wait", check=False)
    assert rollback.returncode == 1 and "lab-tool is back, but cannot be configured" in rollback.stdout, rollback
    node.script("touch /run/lab-licence; rebootctl wait || true; dpkg --configure -a")


def repair_hangs(lab: Lab, node: Node) -> None:
    # The check after the last cycle must not find the broken package: it would plan a cycle for the repair.
    until("the machine has checked", lambda: node.rebootctl("check", check=False).returncode == 0, 30, 0.5, node.explain)
    lab.repo.custom("lab-other", "1.0", postinst=f"{HANG}\nexit 1")
    lab.publish()
    node.script("apt-get -qq update; ! apt-get -qqy install lab-other; touch /run/lab-hang")
    node.script("touch -d '1 hour ago' /var/lib/dpkg/status /var/lib/dpkg/updates")
    node.rebootctl("reboot", "--now")
    end_stalled_script(node, "deciding", "lab-other")
    until("the repair has ended", lambda: node.phase() != "deciding", 30, seen=node.explain)


def end_stalled_script(node: Node, phase: str, package: str = APP) -> str:
    """Waits for the report, and types the command in it. Returns the report."""
    text = until(
        f"a script is reported while {phase}",
        lambda: node.phase() == phase and verdicts(node).get("script-stalled"),
        60,
        0.5,
        node.explain,
    )
    assert f"the postinst script of {package} " in text and "(sleep)" in text, text
    [command] = re.findall("`(kill .*)`", text)
    doctor = node.rebootctl("doctor", "--json", check=False)
    assert doctor.returncode == 6 and command in doctor.stdout, doctor
    cancel = node.rebootctl("cancel", check=False)
    assert cancel.returncode != 0 and command in cancel.stderr, cancel
    node.script(command)
    return text


def wait_for_rollback(node: Node, version: str) -> None:
    def is_done() -> bool:
        state = node.state()
        ended = (state.get("last") or {}).get("ended")
        return ended == "rolled-back" and node.phase() == "steady"

    until(f"{version} is rolled back", is_done, 60, 0.2, node.explain)
    assert on(node, "1.0", [APP]), node.versions([APP])


def configure(node: Node, strategy: str) -> None:
    node.write(CONFIG, SETTINGS.format(strategy=strategy))
    node.run("systemctl", "reload", "lockkeeperd.service")


def verdicts(node: Node) -> dict[str, str]:
    return {verdict["code"]: verdict["text"] for verdict in node.verdicts()}


def findings(node: Node) -> dict[str, str]:
    document = json.loads(node.rebootctl("doctor", "--json", check=False).stdout)
    return {finding["code"]: finding["text"] for finding in document["findings"]}
