"""`rebootctl init` on a server with Ubuntu's stock unattended-upgrades keeps its times, removes unused dependencies, and
never reboots. It says so, and what it has not carried over. Livepatch postpones a reboot only while it covers the kernel.
The server is not up to date with a frozen mirror, and says which fixes need Ubuntu Pro.
"""

import json

from lab import terminal
from lab.fleet import Lab
from lab.node import Node
from lab.ubuntu import FIXTURES, KEYRING, RELEASES, SETTINGS, SOURCE, Archive, Ubuntu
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
# Replays the real client's output, unless it has root's rights or a network.
PRO_CLIENT = """#!/bin/sh
[ "$*" = "api u.pro.packages.updates.v1" ] && [ "$(id -un)" = lockkeeper ] && [ "$(grep -c : /proc/net/dev)" = 1 ] || exit 1
touch "$XDG_CACHE_HOME/log" && cat /etc/lab-pro.json
"""
SOURCES = "/etc/apt/sources.list.d/ubuntu.sources"


def scenario(lab: Lab) -> None:
    ubuntu = Ubuntu(lab, RELEASES[0], 8100)
    mirror = Archive(lab, "mirror", 8102, RELEASES[0], ["", "-security"])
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
        own_sources = node.read(SOURCES) or ""
        node.write(KEYRING, ubuntu.archive.key + ubuntu.security.key + mirror.key)
        frozen_mirror(lab, node, mirror)
        fixes_in_esm(lab, node)
        merged_mirror(node, mirror)
        end_of_support(node)
        node.write(SOURCES, own_sources)
        install_without_reboot(lab, node, ubuntu)
        livepatch(lab, node)
        archive_of_pro(node, mirror)
        passphrase(node)
    finally:
        mirror.close()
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


def main_verdict(node: Node) -> str:
    node.look()
    return node.explain()["verdict"]["code"]


def frozen_mirror(lab: Lab, node: Node, mirror: Archive) -> None:
    mirror.custom("unused", "1.0")
    for pocket in ("", "-security"):
        mirror.put(mirror.pool / "unused_1.0_all.deb", pocket)
    mirror.days_behind = 200
    mirror.publish()
    node.write(SOURCES, SOURCE.format(url=mirror.url, suites=mirror.suites, key=KEYRING))
    assert main_verdict(node) == "no-security-source", node.explain()
    for command in ("status", "doctor"):
        said = terminal.without_colour(terminal.run(node, command))
        lab.say(said)
        assert mirror.url in said and mirror.published in said and "update that mirror" in " ".join(said.split()), said
    configure(node, 'fleet.security_limit = "300d"\n')
    assert main_verdict(node) == "up-to-date", node.explain()
    configure(node, "")
    mirror.days_behind = 0
    mirror.publish()
    assert main_verdict(node) == "up-to-date", node.explain()


def fixes_in_esm(lab: Lab, node: Node) -> None:
    def status_with(output: str) -> str:
        node.write("/etc/lab-pro.json", (FIXTURES.parents[1] / f"pro/{output}.json").read_bytes())
        assert main_verdict(node) == "up-to-date", node.explain()
        return node.rebootctl("status").stdout

    fixes, before = "fixes for htop, libmagick and 1 more need Ubuntu Pro", findings(node)
    node.write("/usr/bin/pro", PRO_CLIENT, 0o755)
    assert fixes in status_with("unattached") and findings(node).keys() == before.keys()
    said = terminal.without_colour(terminal.run(node, "status"))
    lab.say(said)
    assert fixes in said, said
    assert fixes in status_with("enabled"), "the client is asked again although nothing has changed"
    node.script("mkdir -p /var/lib/ubuntu-advantage/apt-esm/etc/apt/sources.list.d")
    assert fixes in status_with("failure")
    assert "Ubuntu Pro" not in status_with("enabled")


def merged_mirror(node: Node, mirror: Archive) -> None:
    node.write(SOURCES, SOURCE.format(url=mirror.url, suites="noble", key=KEYRING))
    # Both are older than the node's own.
    for version, verdict in (("2.3-0ubuntu8", "no-security-source"), ("2.3-0ubuntu8.6", "up-to-date")):
        mirror.custom("libc6", version)
        mirror.put(mirror.pool / f"libc6_{version}_all.deb", "")
        mirror.publish()
        assert main_verdict(node) == verdict, node.explain()


def end_of_support(node: Node) -> None:
    node.write("/usr/share/distro-info/ubuntu.csv", "series,eol\nnoble,2020-01-01\n")
    configure(node, 'packages.origins = ["o=Lab"]\n')
    assert "no security fixes since 2020-01-01" in node.explain()["verdict"]["text"], node.explain()
    node.path("/usr/share/distro-info/ubuntu.csv").unlink()
    configure(node, "")


def archive_of_pro(node: Node, mirror: Archive) -> None:
    mirror.origin = "UbuntuCIS"
    mirror.custom("app", "1.2", conffile="newer\n")
    mirror.put(mirror.pool / "app_1.2_all.deb", "")
    mirror.publish()
    node.write("/etc/apt/sources.list.d/ubuntu-cis.sources", SOURCE.format(url=mirror.url, suites="noble", key=KEYRING))
    configure(node, 'packages.origins = "distribution"\nreboot.when = "window"\n')
    until("it is installed", lambda: node.versions(["app"]) == {"app": "1.2"} and node.phase() == "steady", 60, 0.3, node.explain)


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
