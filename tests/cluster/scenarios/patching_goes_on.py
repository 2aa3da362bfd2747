"""A single machine that was set up with `init --yes` goes on patching after trouble that takes longer to show than that of
`unrelated_trouble`. The administrator repairs what is broken, and tells lockkeeper nothing.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from lab import host
from lab.failures import login_text
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import SERVICE_UNIT, START_SERVICE, Kind
from lab.wait import until
from scenarios.unrelated_trouble import Server

OFTEN = 'check = { first = "1s", interval = "10s", spread = "0s" }\nreboot.when = "manual"\n'
LISTENER = "[Service]\nExecStart=systemd-socket-activate -l 2525 true\n[Install]\nWantedBy=multi-user.target\n"


def scenario(lab: Lab) -> None:
    server = Server(lab)
    server.node.write("/etc/lockkeeper/conf.d/90-often.toml", OFTEN)
    server.node.script("systemctl restart lockkeeperd; systemctl enable --now shop")
    cases: list[Callable[[Server, Node], None]] = [
        script_fails_in_both_versions,
        prerm_fails_in_both_versions,
        file_is_immutable,
        trigger_fails,
        bad_module_restarts_nothing,
        failing_service_is_purged,
        outage_ends_with_the_rollback,
        typo_after_the_update,
        service_fails_at_a_late_reboot,
        unit_cannot_be_loaded,
        unit_has_a_successor,
        start_never_ends,
        window_is_missed,
    ]
    for case in cases:
        case(server, server.node)
        lab.say(case.__name__)


def await_version(node: Node, name: str, version: str) -> None:
    until(f"it has {name} {version}", lambda: on(node, version, [name]) and node.phase() == "steady", 400, 1, node.explain)


def reboot(node: Node) -> None:
    boot = node.boot_id
    node.rebootctl("reboot", "--now")
    until("it has rebooted", lambda: node.boot_id not in (None, boot), 90, 0.5)
    node.wait_up()


def script_fails_in_both_versions(server: Server, node: Node) -> None:
    """Like that of grub-pc, after a disk was renamed."""
    postinst = '[ "$1" != configure ] || [ -e /var/disk ] || { echo "error: cannot find the disk" >&2; exit 1; }'
    node.script("touch /var/disk")
    server.lab.repo.custom("lab-boot", "1.0", postinst=postinst)
    server.lab.publish()
    server.lab.install([node], ["lab-boot"])
    node.script("rm /var/disk")
    server.lab.repo.custom("lab-boot", "2.0", postinst=postinst)
    server.offer()
    await_version(node, "lab-lib", f"{server.version}.0")
    for text in ("the old version fails too", "cannot find the disk", "packages-broken", "once lab-boot can be configured"):
        server.has_said(text)
    assert not node.status()["locks"][0]["halt"]
    node.script("touch /var/disk")
    await_version(node, "lab-boot", "2.0")
    server.is_unhindered()


def prerm_fails_in_both_versions(server: Server, node: Node) -> None:
    server.lab.repo.custom("lab-stuck", "1.0", prerm="[ ! -e /var/stuck ]")
    server.lab.publish()
    server.lab.install([node], ["lab-stuck"])
    node.script("touch /var/stuck")
    server.lab.repo.custom("lab-stuck", "2.0", prerm="[ ! -e /var/stuck ]")
    server.lab.publish()
    server.has_said("tries lab-stuck again")
    node.script("rm /var/stuck")
    await_version(node, "lab-stuck", "2.0")
    server.is_unhindered()


def file_is_immutable(server: Server, node: Node) -> None:
    server.lab.repo.custom("lab-fixed", "1.0")
    server.lab.publish()
    server.lab.install([node], ["lab-fixed"])
    file = node.path("/usr/share/lab-fixed/version")
    host.command("chattr", "+i", file)
    try:
        server.lab.repo.custom("lab-fixed", "2.0")
        server.lab.publish()
        server.has_said("tries lab-fixed again")
        assert "Operation not permitted" in login_text(node)
    finally:
        host.command("chattr", "-i", file)
    await_version(node, "lab-fixed", "2.0")
    server.is_unhindered()


def trigger_fails(server: Server, node: Node) -> None:
    """It belongs to a package that is not in the update."""
    server.lab.repo.custom("lab-index", "1.0", postinst="[ ! -e /var/stuck ]")
    server.lab.publish()
    server.lab.install([node], ["lab-index"])
    node.write("/var/lib/dpkg/info/lab-index.triggers", "interest lab-reindex\n")
    node.script("echo lab-index > /var/lib/dpkg/triggers/lab-reindex; touch /var/stuck")
    server.offer("dpkg-trigger --no-await lab-reindex")
    server.has_said("lab-index 1.0 is half-configured")
    await_version(node, "lab-lib", f"{server.version}.0")
    server.is_unhindered()
    node.script("rm /var/stuck; dpkg --purge lab-index")


def offer_app(server: Server, version: str, start: str) -> None:
    unit = SERVICE_UNIT.format(name="lab-site", start=f"/bin/sh -c '{start} && exec sleep infinity'")
    files = {"/lib/systemd/system/lab-site.service": unit.encode()}
    postinst, postrm = START_SERVICE.format(name="lab-site"), "systemctl daemon-reload"
    server.lab.repo.files("lab-site", version, files, "Depends: lab-module\n", postinst=postinst, postrm=postrm)
    server.lab.publish()


def bad_module_restarts_nothing(server: Server, node: Node) -> None:
    """The service reads it only at its start, and comes in the same update. So it is the likely cause, but innocent."""
    start = "test ! -e /var/outage && grep -qv 2.0 /usr/share/lab-module/version"
    server.lab.repo.custom("lab-module", "1.0")
    offer_app(server, "1.0", start)
    server.lab.install([node], ["lab-site"])
    server.lab.repo.custom("lab-module", "2.0")
    offer_app(server, "2.0", start)
    await_version(node, "lab-site", "2.0")
    assert on(node, "1.0", ["lab-module"]) and "lab-module 2.0 is quarantined" in str(node.verdicts()), node.verdicts()
    server.lab.offer("3.0", {"lab-module": Kind.PLAIN})
    await_version(node, "lab-module", "3.0")
    server.is_unhindered()


def failing_service_is_purged(server: Server, node: Node) -> None:
    node.script("touch /var/outage")
    server.lab.repo.custom("lab-module", "4.0")
    offer_app(server, "3.0", "false")
    server.has_said("the old version fails too")
    node.script("rm /var/outage; dpkg --purge lab-site")
    await_version(node, "lab-module", "4.0")
    server.is_unhindered()


def outage_ends_with_the_rollback(server: Server, node: Node) -> None:
    """The old version seems to be better, so the library is quarantined until it has had another attempt."""
    node.script("touch /var/outage")
    server.offer()
    until("it rolls back", lambda: node.phase() == "undoing", 90, 0.05, node.explain)
    node.script("rm /var/outage")
    await_version(node, "lab-lib", f"{server.version}.0")
    server.is_unhindered()


def typo_after_the_update(server: Server, node: Node) -> None:
    server.lab.offer("1.0", {"lab-app": Kind.SERVICE})
    server.lab.install([node], ["lab-app"])
    server.lab.offer("2.0", {"lab-app": Kind.SERVICE})
    await_version(node, "lab-app", "2.0")
    node.write("/etc/lab-app.conf", "typo\n")
    node.script("systemctl kill --signal=KILL lab-app")
    server.has_said("/etc/lab-app.conf was edited after the update")
    server.is_unhindered()
    node.script("systemctl restart lab-app")


def service_fails_at_a_late_reboot(server: Server, node: Node) -> None:
    server.lab.offer("1.0", {"lab-libc": Kind.REBOOT})
    server.lab.install([node], ["lab-libc"])
    server.lab.offer("2.0", {"lab-libc": Kind.REBOOT})
    await_version(node, "lab-libc", "2.0")
    node.script("touch /var/outage; echo changed > /etc/lab-unrelated.conf")
    reboot(node)
    until("it is rolled back", lambda: " upgrade lab-libc:all 2.0 1.0" in node.read("/var/log/dpkg.log"), 150, 1, node.explain)
    await_version(node, "lab-libc", "2.0")
    assert "lab-libc 2.0" in node.rebootctl("quarantine").stdout
    node.script("rm /var/outage")
    reboot(node)
    until("the cycle ends", lambda: node.phase() == "steady", 90, 1, node.explain)
    server.is_unhindered()


def unit_cannot_be_loaded(server: Server, node: Node) -> None:
    """The usual mistake in a drop-in: a second `ExecStart=` without an empty one."""
    drop_in = "/etc/systemd/system/shop.service.d/override.conf"
    node.write(drop_in, "[Service]\nExecStart=/bin/sleep infinity\n")
    node.script("systemctl daemon-reload")
    server.has_said("the configuration test of shop.service fails: systemd cannot load its unit")
    node.script(f"rm {drop_in}; systemctl daemon-reload")
    until("the test passes", lambda: "config-test-failed" not in str(node.explain()), 60, 1, node.explain)
    server.is_unhindered()


def unit_has_a_successor(server: Server, node: Node) -> None:
    """As with Postfix after an upgrade from Debian 12 to 13: the instance runs on, and the next boot starts the plain unit."""
    node.write("/etc/systemd/system/mail@.service", LISTENER)
    node.script("systemctl daemon-reload; systemctl start mail@-")
    node.write("/etc/systemd/system/mail.service", LISTENER)
    node.script("systemctl daemon-reload; systemctl enable mail")
    reboot(node)
    until("the cycle ends", lambda: node.phase() == "steady", 90, 1, node.explain)
    assert "mail.service has taken the place of mail@-.service" in node.journal("-u", "lockkeeper-executor")
    server.is_unhindered()
    assert node.run("systemctl", "is-failed", "mail@-", check=False).returncode != 0


def start_never_ends(server: Server, node: Node) -> None:
    node.write("/etc/systemd/system/share.service", "[Service]\nType=notify\nTimeoutStartSec=infinity\nExecStart=sleep infinity\n")
    node.script("systemctl daemon-reload; systemctl start --no-block share")
    server.offer()
    server.has_said("share.service is starting, and it has no time limit")
    assert "share.service" in node.rebootctl("doctor", check=False).stdout
    node.script("systemctl stop share")
    server.is_updated()


def window_is_missed(server: Server, node: Node) -> None:
    opens = (int(time.time()) + 105) // 60 * 60
    start = time.strftime("%H:%M", time.gmtime(opens))
    window = f'schedule = {{ catch_up = true, min_remaining = "0s" }}\n[[window]]\nstart = "{start}"\nlength = "1m"\ntime_zone = "UTC"\n'
    node.write("/etc/lockkeeper/conf.d/95-window.toml", window)
    node.script("systemctl reload lockkeeperd")
    server.offer()
    server.waits_for("outside every maintenance window")
    node.stop()
    until("the window has closed", lambda: time.time() > opens + 60, 180, 1)
    node.start()
    node.wait_up()
    server.is_updated()
