"""A single machine that was set up with `init --yes` has one incident after another. Its administrator reads only the login
line, and types its step literally. Each time, `status`, `explain` and `doctor` name the same step, and patching goes on.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime

from lab import monitoring, terminal
from lab.cases import ONLY
from lab.failures import login_text
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import PORT, SERVICE_UNIT, START_SERVICE, Repo
from lab.wait import until

from .unrelated_trouble import Server

APP = "lab-app"
SETTINGS = "/etc/lockkeeper/conf.d/zzz-case.toml"
SOURCES = "/etc/apt/sources.list.d/lab.sources"
STEP = re.compile(", run: (.*)$|has the next step$")
FLEET_WORDS = re.compile(r"\b(slots?|groups?|stores?)\b", re.IGNORECASE)


class Administrator:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.server, self.version = lab, Server(lab), 1
        self.node: Node = self.server.node
        monitoring.unpack(self.node, "dma")
        self.node.script("install -d -m 2770 -g mail /var/spool/dma")
        self.offer_app()
        self.node.script(
            f"apt-get -q update; apt-get -qy install {APP}; touch --date='1 hour ago' /var/lib/dpkg/status /var/lib/dpkg/updates"
        )

    def offer_app(self, program: str = "exec sleep infinity", postinst: str = "", major: int = 1) -> None:
        """Every version fails while /var/outage exists. Like Debian's, the archive has only the newest."""
        self.version += 1
        self.lab.repo.replace_all([])
        files = {
            f"/usr/bin/{APP}": f"#!/bin/sh\n# {self.version}\n[ ! -e /var/outage ] || exit 1\n{program}\n".encode(),
            f"/lib/systemd/system/{APP}.service": SERVICE_UNIT.format(name=APP, start=f"/usr/bin/{APP}").encode(),
        }
        self.lab.repo.files(APP, f"{major}.{self.version}", files, postinst=f"{postinst}\n{START_SERVICE.format(name=APP)}")
        self.lab.publish()
        self.node.rebootctl("check", check=False)

    @contextmanager
    def setting(self, text: str) -> Iterator[None]:
        self.node.write(SETTINGS, text)
        self.node.script("systemctl reload lockkeeperd")
        yield
        self.node.script(f"rm {SETTINGS}; systemctl reload lockkeeperd")

    def login_line(self) -> str:
        return self.node.run("/etc/update-motd.d/95-lockkeeper", check=False).stdout.strip()

    def reads(self, cause: str, expected: str) -> str:
        """Waits until the login line has the `cause` and the `expected` step, and compares it with the other commands.

        A line that is shortened leaves the cause to `status`, and a very long step too.
        """

        def says() -> str | None:
            line = self.login_line()
            text = login_text(self.node)
            has_step = expected in (text if line.endswith("has the next step") else line)
            return line if has_step and cause in text else None

        line = until(f"it says {cause}", says, 150, 1, self.login_line)
        assert len(line) <= 160, line

        self.lab.say(f"  {line}")
        assert not FLEET_WORDS.search(line), line
        for command in ("status", "explain", "doctor"):
            shown = " ".join(terminal.without_colour(terminal.run(self.node, command)).split())
            assert expected in shown and not FLEET_WORDS.search(shown), (command, shown)
        return line

    def follows(self, cause: str, expected: str, repair: str = ":") -> None:
        """Types the step on a terminal, and answers its question."""
        command = STEP.search(self.reads(cause, expected))[1] or expected
        assert command == expected, command
        self.node.script(repair)
        typed = self.node.run("sh", "-c", f"printf 'y\\n\\n' | script -qec {shlex.quote(command)} /dev/null", check=False, timeout=180)
        assert typed.returncode == 0, typed

    def sees_patching_go_on(self) -> None:
        until("no step is left", lambda: self.node.phase() == "steady" and not STEP.search(self.login_line()), 120, 1, self.login_line)
        self.server.offer()
        self.server.is_updated()


def scenario(lab: Lab) -> None:
    admin = Administrator(lab)
    cases: list[Callable[[Administrator, Node], None]] = [
        halted_by_a_person,
        agent_is_stopped,
        configuration_has_a_typo,
        no_security_source,
        archive_has_changed,
        bad_version_needs_nobody,
        halted_after_a_rollback,
        stays_on_a_bad_version,
        fails_later,
        both_versions_fail,
        package_is_half_configured,
        dependency_is_missing,
        disk_is_full,
        update_converts_data,
        command_is_lost,
        script_hangs,
        security_fix_is_overdue,
        security_fix_is_quarantined,
        reboot_is_overdue,
        reboots_never_end,
        reboot_is_missed,
    ]
    only = os.environ.get(ONLY)
    for case in (case for case in cases if not only or case.__name__ in only.split(",")):
        lab.say(case.__name__)
        case(admin, admin.node)
        admin.sees_patching_go_on()
    for command in ("history", "log", "plan", "halt --reason again", "resume", "run -- true"):
        shown = terminal.run(admin.node, command)
        assert shown and not FLEET_WORDS.search(shown), (command, shown)
    shown = terminal.run(admin.node, "halt --reason 'ask group default'")
    assert "this machine is now halted" in shown and "ask group default" in shown, shown


def halted_by_a_person(admin: Administrator, node: Node) -> None:
    """Nobody has set up messages."""
    node.rebootctl("halt", "--reason", "a sale")
    until("root has mail", lambda: "a sale" in (node.read("/var/mail/root") or ""), 90, 1)
    assert node.journal("-p", "err", "-u", "lockkeeperd").count("a sale") == 1
    admin.follows("a sale", "rebootctl resume")


def agent_is_stopped(admin: Administrator, node: Node) -> None:
    node.script("systemctl stop lockkeeperd")
    node.script(STEP.search(admin.login_line())[1])


def configuration_has_a_typo(admin: Administrator, node: Node) -> None:
    node.write(SETTINGS, 'reboot.wen = "never"')
    node.script("systemctl reload lockkeeperd || true")
    assert "1 problem" in terminal.run(node, "doctor")
    admin.follows("reboot.wen", "systemctl reload lockkeeperd", repair=f"rm {SETTINGS}")


def no_security_source(admin: Administrator, node: Node) -> None:
    node.script(f"sed -i.saved 's/ fixes$//' {SOURCES}; rebootctl check")
    assert node.explain()["verdict"]["code"] != "up-to-date"
    admin.follows("bookworm-security", "rebootctl check", repair=f"mv {SOURCES}.saved {SOURCES}")


def archive_has_changed(admin: Administrator, node: Node) -> None:
    node.script("apt-get -q update")
    admin.lab.repo.release["Label"] = "Debian packages"
    admin.lab.publish()
    node.rebootctl("check", check=False)
    admin.follows("source is broken", "apt-get update --allow-releaseinfo-change")
    node.look()


def bad_version_needs_nobody(admin: Administrator, _node: Node) -> None:
    admin.offer_app("echo 'cannot reach postgres://shop:hunter2@db/shop'; exit 1")
    assert "hunter2" not in admin.reads("was rolled back", "Nothing to do") + str(admin.node.status())


def halted_after_a_rollback(admin: Administrator, _node: Node) -> None:
    with admin.setting('packages.after_rollback = "halt"'):
        admin.offer_app("exit 1")
        admin.follows("was rolled back", "rebootctl resume")


def stays_on_a_bad_version(admin: Administrator, _node: Node) -> None:
    with admin.setting('packages = { on_failure = "stay", after_rollback = "halt" }'):
        admin.offer_app("exit 1")
        admin.follows("out of service", "rebootctl rollback --now && rebootctl resume")
        admin.sees_patching_go_on()


def fails_later(admin: Administrator, node: Node) -> None:
    """With this setting, as after the first hour, the rollback is left to a person."""
    with admin.setting('packages.on_failure = "stay"'):
        admin.offer_app("until rm /run/lab-crash 2> /dev/null; do sleep 0.5; done; exit 1")
        until("it is updated", lambda: on(node, f"1.{admin.version}", [APP]) and node.phase() == "steady", 90, 0.5, node.explain)
        node.script("touch /run/lab-crash")
        admin.follows("out of service", "rebootctl rollback --now")
        admin.sees_patching_go_on()


def both_versions_fail(admin: Administrator, node: Node) -> None:
    node.script("rebootctl halt --reason 'not yet'")
    admin.offer_app()
    node.script("touch /var/outage; rebootctl resume")
    admin.follows("out of service", "rebootctl accept")
    admin.reads(f"once {APP}.service runs", f"rebootctl quarantine lift {APP}")
    admin.server.offer()
    admin.server.is_updated()
    node.script(f"rm /var/outage; systemctl restart {APP}")


def package_is_half_configured(admin: Administrator, _node: Node) -> None:
    """A person has installed it, and its script needs something that was missing."""
    admin.lab.repo.custom("lab-tool", "1.0", postinst="test -e /etc/lab-licence")
    admin.lab.publish()
    complete_packages(admin, "lab-tool", "apt-get -qy install lab-tool", repair="touch /etc/lab-licence")


def dependency_is_missing(admin: Administrator, node: Node) -> None:
    """A person has installed a downloaded file with dpkg."""
    admin.lab.repo.custom("lab-needed", "1.0")
    admin.lab.repo.custom("lab-download", "1.0", fields="Depends: lab-needed\n")
    admin.lab.publish()
    complete_packages(admin, "lab-download", "cd /tmp && apt-get -q download lab-download && dpkg -i lab-download_*.deb")
    assert on(node, "1.0", ["lab-download", "lab-needed"])


def complete_packages(admin: Administrator, name: str, install: str, repair: str = ":") -> None:
    """The window is closed, because lockkeeper's own attempt would hold dpkg's lock."""
    with admin.setting(closed_window()):
        admin.node.script(f"apt-get -q update; {install} || true")
        admin.node.script("touch --date='1 hour ago' /var/lib/dpkg/status /var/lib/dpkg/updates")
        admin.node.rebootctl("check", check=False)
        admin.follows(name, "dpkg --configure -a; apt-get --fix-broken install", repair)
    admin.node.look()


def closed_window() -> str:
    return f'window = [{{ start = "{(datetime.now(UTC).hour + 6) % 24}:00", length = "1h" }}]'


def disk_is_full(admin: Administrator, node: Node) -> None:
    """The package does not say how large it is."""
    node.script("mount -t tmpfs -o size=2m tmpfs /opt; head -c 1500k /dev/zero > /opt/ballast")
    admin.lab.repo.files("lab-tool", "2.0", {"/opt/tool": bytes(1 << 20)})
    admin.lab.publish()
    node.look()
    admin.follows("No space left on device", "rebootctl check", repair="rm /opt/ballast")
    until("it is updated", lambda: on(node, "2.0", ["lab-tool"]), 90, 0.5, node.explain)


def update_converts_data(admin: Administrator, node: Node) -> None:
    node.write("/etc/lockkeeper/data-packages.d/app.toml", f'[app]\npackages = ["{APP}"]\nseries = 1\nwhy = "it migrates the orders"\n')
    admin.offer_app(major=2)
    admin.follows("converts data", f"rebootctl allow {APP}")
    until("it is updated", lambda: on(node, f"2.{admin.version}", [APP]), 90, 0.5, node.explain)


def command_is_lost(admin: Administrator, node: Node) -> None:
    node.rebootctl("run", "--", "sh", "-c", "kill -KILL $PPID", check=False)
    admin.follows("Command lost", "rebootctl cancel")


def script_hangs(admin: Administrator, node: Node) -> None:
    with admin.setting('packages.stalled_after = "3s"'):
        node.script("touch /run/lab-hang")
        admin.offer_app(postinst="if rm /run/lab-hang; then sleep infinity; fi", major=2)
        admin.follows("Script stalled", STEP.search(admin.reads("Script stalled", "kill "))[1])
        admin.sees_patching_go_on()


@contextmanager
def security_fix(admin: Administrator, version: str) -> Iterator[None]:
    """Offers it from an archive of its own, and waits for its installation."""
    lab, node = admin.lab, admin.node
    with closing(Repo(lab.dir / f"security-{version}", lab.net, PORT + 1)) as security:
        security.release = lab.repo.release | {"Label": "Debian-Security", "Codename": "bookworm-security"}
        security.files("lab-tool", version, {"/opt/tool": version.encode()})
        security.publish()
        security.trust(node, "security")
        node.look()
        yield
        until("it is updated", lambda: on(node, version, ["lab-tool"]) and node.phase() == "steady", 90, 0.5, node.explain)
        node.script("rm /etc/apt/sources.list.d/security.sources")


def security_fix_is_overdue(admin: Administrator, _node: Node) -> None:
    with admin.setting(f'{closed_window()}\nfleet.security_limit = "1s"'), security_fix(admin, "3.0"):
        admin.follows("Security updates overdue", "rebootctl apply")


def security_fix_is_quarantined(admin: Administrator, node: Node) -> None:
    node.rebootctl("quarantine", "add", "lab-tool=4.0", "--reason", "a rumour")
    with admin.setting('fleet.security_limit = "1s"'), security_fix(admin, "4.0"):
        admin.follows("quarantined", "rebootctl quarantine lift lab-tool")


def reboots_never_end(admin: Administrator, node: Node) -> None:
    """Automatic reboots are an hour apart, so the test counts the first three."""
    boot = node.boot_id
    node.rebootctl("reboot", "--now")
    wait_for_reboot(node, boot)
    boot, path = node.boot_id, "/var/lib/lockkeeper/state.json"
    node.script("systemctl stop lockkeeperd")
    state = json.loads(node.read(path))
    state["reboots"]["count"] = 3
    node.path(path).write_text(json.dumps(state), encoding="utf-8")
    node.script("touch /run/reboot-required; systemctl start lockkeeperd; rebootctl check")
    admin.follows("rebooted 3 times", "rebootctl reboot")
    wait_for_reboot(node, boot)


def reboot_is_overdue(admin: Administrator, node: Node) -> None:
    boot = node.boot_id
    with admin.setting('reboot = { when = "never", overdue_after = "1s" }'):
        node.script("touch /run/reboot-required; rebootctl check")
        admin.follows("Reboot overdue", "rebootctl reboot --now")
        wait_for_reboot(node, boot)


def reboot_is_missed(admin: Administrator, node: Node) -> None:
    """logind accepts each request, but nothing follows."""
    boot, target = node.boot_id, "/run/systemd/system/reboot.target"
    with admin.setting('reboot.timeout = "10s"'):
        node.script(f"printf '[Unit]\\nDefaultDependencies=no\\n' > {target}; systemctl daemon-reload; rebootctl reboot --now")
        line = admin.reads("did not reboot", "systemctl reboot")
        node.script(f"systemctl stop reboot.target; rm {target}; systemctl daemon-reload")
        node.run("sh", "-c", STEP.search(line)[1], check=False)
        wait_for_reboot(node, boot)


def wait_for_reboot(node: Node, boot: str | None) -> None:
    until("it has rebooted", lambda: node.boot_id not in (None, boot) and node.phase() == "steady", 120, 1)
