"""On a single machine that was set up with `init --yes`, trouble that no update has caused delays it at most: a timer's
job that fails or takes long, a forgotten debconf program, a halt, a service that cannot start with any version. Once that
has ended, the update goes in by itself.
"""

from __future__ import annotations

from collections.abc import Callable

from lab.bad_versions import SHORT_TIMES
from lab.fleet import Lab, on
from lab.node import Node
from lab.wait import until

LIBRARY = "/usr/lib/lab-lib/liblab.so"
UNITS = {
    "ddns.service": "[Service]\nExecStart=/usr/bin/false\nRestart=on-failure\nRestartSec=1s\n",
    "ddns.timer": "[Timer]\nOnActiveSec=0\nOnUnitInactiveSec=2s\nAccuracySec=1ms\n",
    "backup.service": f"[Service]\nEnvironment=LD_PRELOAD={LIBRARY}\nExecStart=/bin/sh -c 'until rm /run/lab-done; do sleep 0.5; done'\n",
    "shop.service": f"[Service]\nEnvironment=LD_PRELOAD={LIBRARY}\nExecStartPre=test ! -e /var/outage\nExecStart=sleep infinity\n"
    "[Install]\nWantedBy=multi-user.target\n",
    "backup.timer": "[Timer]\nOnActiveSec=0\nAccuracySec=1ms\n",
}


class Server:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.version = lab, 1
        lab.repo.pose_as_debian("bookworm")
        [self.node] = lab.boot(["server"], members=0, with_workloads=False)
        self.node.write("/etc/lockkeeper/conf.d/50-short.toml", SHORT_TIMES)
        self.publish()
        lab.install([self.node], ["lockkeeper", "lab-lib"])
        for name, text in UNITS.items():
            self.node.write(f"/etc/systemd/system/{name}", text)
        self.node.script("systemctl daemon-reload; touch --date='1 hour ago' /var/lib/dpkg/status /var/lib/dpkg/updates")
        self.node.rebootctl("init", "--yes")

    def publish(self, postinst: str = "") -> None:
        [library] = self.node.path("/usr/lib").glob("*-linux-gnu/libz.so.1")
        self.lab.repo.files("lab-lib", f"{self.version}.0", {LIBRARY: library.read_bytes()}, postinst=postinst)
        self.lab.publish()

    def offer(self, postinst: str = "") -> None:
        self.version += 1
        self.publish(postinst)
        self.node.look()

    def waits_for(self, cause: str) -> None:
        until(f"it waits for {cause}", lambda: cause in self.node.explain()["verdict"]["text"], 30, 0.5, self.node.explain)
        assert not on(self.node, f"{self.version}.0", ["lab-lib"])

    def has_said(self, text: str) -> None:
        until(f"it says {text}", lambda: text in str(self.node.verdicts()), 150, 0.5, self.node.explain)

    def is_unhindered(self) -> None:
        until("nothing is quarantined", lambda: "nothing is quarantined" in self.node.rebootctl("quarantine").stdout, 30, 1)
        assert not self.node.status()["locks"][0]["halt"], self.node.status()["locks"]

    def is_updated(self) -> None:
        node = self.node
        until("it is updated", lambda: on(node, f"{self.version}.0", ["lab-lib"]) and node.phase() == "steady", 90, 0.5, node.explain)
        assert node.state()["last"]["ended"] == "done", node.explain()


def scenario(lab: Lab) -> None:
    server = Server(lab)
    cases: list[Callable[[Server, Node], None]] = [
        halt_and_resume,
        job_fails,
        backup_is_awaited,
        backup_is_not_restarted,
        debconf_is_locked,
        service_fails_with_both_versions,
        backup_delays_the_reboot,
    ]
    for case in cases:
        case(server, server.node)
        lab.say(case.__name__)


def halt_and_resume(server: Server, node: Node) -> None:
    node.rebootctl("resume")
    node.rebootctl("halt", "--reason", "a sale")
    server.offer()
    server.waits_for("a sale")
    node.rebootctl("resume")
    server.is_updated()


def job_fails(server: Server, node: Node) -> None:
    server.offer("systemctl start ddns.timer; sleep 1")
    server.is_updated()
    assert "Failed with result" in node.journal("-u", "ddns.service")
    node.script("systemctl stop ddns.timer ddns.service")


def backup_is_awaited(server: Server, node: Node) -> None:
    node.script("systemctl start backup.timer")
    until("the backup runs", lambda: node.main_process("backup.service"), 10)
    server.offer()
    server.waits_for("backup.service has been running since")
    node.script("touch /run/lab-done")
    server.is_updated()
    node.script("systemctl stop backup.timer")


def backup_is_not_restarted(server: Server, node: Node) -> None:
    """It begins during the installation, on the library that is then replaced."""
    replace = f"cp {LIBRARY} {LIBRARY}.new; mv {LIBRARY}.new {LIBRARY}"
    server.offer(f"systemctl restart backup.timer; sleep 2; systemctl show -P MainPID backup > /run/lab-pid; {replace}")
    server.is_updated()
    assert node.script("systemctl show -P MainPID backup") == node.script("cat /run/lab-pid") != "0\n"
    assert any("backup.service (it is a timer's job)" in verdict["text"] for verdict in node.verdicts()), node.verdicts()
    node.script("touch /run/lab-done")


def debconf_is_locked(server: Server, node: Node) -> None:
    node.script("systemd-run --quiet --unit=forgotten sh -c 'sleep infinity | debconf-communicate'")
    until("it is locked", lambda: node.run("flock", "-n", "/var/cache/debconf/config.dat", "true", check=False).returncode, 10)
    server.offer(". /usr/share/debconf/confmodule")
    server.waits_for("holds /var/cache/debconf/config.dat")
    node.script("systemctl stop forgotten")
    server.is_updated()


def service_fails_with_both_versions(server: Server, node: Node) -> None:
    """It is restarted for the library, while something that it needs is down."""
    node.script("systemctl start shop; touch /var/outage")
    server.offer()
    server.has_said("the old version fails too, so this is no evidence against the update")
    server.is_updated()
    server.has_said("out-of-service")
    assert "lab-lib" in node.rebootctl("quarantine").stdout
    node.script("rm /var/outage; systemctl restart shop")
    node.look()
    server.is_unhindered()


def backup_delays_the_reboot(server: Server, node: Node) -> None:
    """It begins during the installation."""
    boot = node.boot_id
    server.offer("systemctl restart backup.timer; sleep 2; touch /run/reboot-required")
    server.has_said("backup.service has been running since")
    assert (node.phase(), node.boot_id) == ("rebooting", boot), node.explain()
    node.script("touch /run/lab-done")
    until("it has rebooted", lambda: node.boot_id not in (boot, None), 60)
    server.is_updated()
