"""`rebootctl init` on a server with Ubuntu's stock unattended-upgrades keeps its times, removes unused dependencies, and
never reboots. It says so, and what it has not carried over. Livepatch postpones a reboot only while it covers the kernel.
"""

import json

from lab.fleet import Lab
from lab.node import Node
from lab.ubuntu import RELEASES, SETTINGS, Ubuntu
from lab.wait import until

TIMER = "/etc/systemd/system/apt-daily-upgrade.timer"
INIT_FILE = "/etc/lockkeeper/conf.d/10-init.toml"
OWN_FILE = "/etc/lockkeeper/conf.d/50-own.toml"
# The two answers of the client that lockkeeper reads.
LIVEPATCH = """#!/bin/sh
[ -e /etc/lab-covered ] || exit 3
case $1 in
    kernel-upgrade-required) exit 1 ;;
    status) echo 'kernel state: kernel series 6.8 is covered by Livepatch' ;;
esac
"""


def scenario(lab: Lab) -> None:
    ubuntu = Ubuntu(lab, RELEASES[0], 8100)
    try:
        ubuntu.kernel(50, "")
        ubuntu.offer("libold", "1.0", "")
        ubuntu.offer("app", "1.0", "", fields="Depends: libold\n", conffile="shipped\n")
        ubuntu.publish()
        node = ubuntu.node("web-1", boot=32)
        node.start()
        node.wait_up()
        lab.install([node], ["lockkeeper", "linux-image-generic", "app"])
        node.script(f"rm /run/reboot-required* {TIMER}; echo edited > /etc/app.conf; systemctl enable -q apt-daily-upgrade.timer")
        node.write("/etc/lockkeeper/conf.d/05-quick.toml", SETTINGS.replace('strategy = "reboot"', ""))
        switch_over(lab, node)
        install_without_reboot(lab, node, ubuntu)
        livepatch(lab, node)
        passphrase(node)
    finally:
        ubuntu.close()


def init(node: Node, *options: str) -> str:
    return node.rebootctl("init", "--yes", *options).stdout


def findings(node: Node) -> dict[str, str]:
    return {found["code"]: found["text"] for found in json.loads(node.rebootctl("doctor", "--json", check=False).stdout)["findings"]}


def configure(node: Node, text: str) -> None:
    node.write(OWN_FILE, text)
    node.run("systemctl", "reload", "lockkeeperd.service")
    node.look()


def switch_over(lab: Lab, node: Node) -> None:
    stock = node.rebootctl("migrate", "unattended-upgrades", "--dry-run").stdout
    assert 'start = "06:00"' in stock and '"manual"' in stock, stock
    node.write(f"{TIMER}.d/own.conf", "[Timer]\nOnCalendar=\nOnCalendar=Sun 01:30\n")
    node.write("/etc/apt/apt.conf.d/60own", 'Unattended-Upgrade::Mail "put your address here";\n')
    said = init(node)
    lab.say(said)
    for part in ("reboots:  never by itself", "01:30", "Not carried over: Unattended-Upgrade::Mail"):
        assert part in said, f"{part} is not in: {said}"
    assert "reboots:  sun" in init(node, "--reboot", "sun")
    assert "Sun" in node.rebootctl("windows").stdout.partition("Reboots:")[2]
    assert "reboots:  never by itself" in init(node, "--reboot", "never", "--window", "any")


def install_without_reboot(lab: Lab, node: Node, ubuntu: Ubuntu) -> None:
    ubuntu.kernel(51)
    ubuntu.offer("app", "1.1", "-security", conffile="newer\n")
    ubuntu.publish()
    node.look()
    until("it is installed", lambda: node.state().get("last") and node.phase() == "steady", 90, 0.3, node.explain)
    assert node.versions(["app", "libold"]) == {"app": "1.1"} and node.boots == 1
    # A check follows the cycle.
    until("the reboot is pending", lambda: node.explain()["verdict"]["code"] == "reboot-pending", 60, 0.3, node.explain)
    assert "/etc/app.conf.dpkg-dist" in findings(node)["new-defaults"]
    lab.say(node.rebootctl("status").stdout + node.rebootctl("explain").stdout)

    configure(node, 'reboot.overdue_after = "1s"\n')
    assert node.rebootctl("doctor", check=False).returncode == 6 and node.explain()["verdict"]["code"] == "reboot-overdue"
    configure(node, 'packages.origins = ["o=Nobody"]\n')
    doctor = node.rebootctl("doctor", check=False)
    assert doctor.returncode == 6 and "matches none of this machine's archives" in doctor.stdout, doctor
    assert "no-security-source" in [verdict["code"] for verdict in node.verdicts()], node.explain()


def livepatch(lab: Lab, node: Node) -> None:
    node.write("/snap/bin/canonical-livepatch", LIVEPATCH, 0o755)
    node.write("/etc/lab-covered", "")
    configure(node, 'reboot.livepatch_limit = "30d"\n')
    configure(node, 'reboot.livepatch_limit = "30d"\nreboot.when = "window"\n')
    verdict = node.explain()["verdict"]
    assert verdict["code"] == "reboot-pending" and "Livepatch covers" in verdict["text"] and node.boots == 1, verdict
    node.path("/etc/lab-covered").unlink()
    node.rebootctl("check", check=False)
    until("it has rebooted", lambda: node.boots == 2 and node.phase() == "steady", 90, 0.3, node.explain)
    lab.say("Livepatch has postponed the reboot, until it gave no answer")


def passphrase(node: Node) -> None:
    node.write("/etc/crypttab", "root_crypt UUID=6c-7d none luks\n")
    assert "root_crypt" in findings(node)["boot-passphrase"]
    node.script(f"rm {OWN_FILE} {INIT_FILE}")
    said = init(node)
    assert "passphrase of root_crypt" in said and "reboots:  never by itself" in said, said
