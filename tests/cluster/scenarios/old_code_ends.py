"""A fix of a library takes effect in the services of listed users, and in the unattended-upgrades that `init` has replaced. Where
only a person can end the old code, the alarm names the unit or the program, and its step works as printed.
"""

from __future__ import annotations

import re

from lab.fleet import Lab, on
from lab.node import Node
from lab.single import SingleServer
from lab.wait import until

LIBRARY = "/usr/lib/lab-lib/liblab.so"
BAD = "/usr/lib/lab-lib/bad"
PRELOAD = f"[Service]\nEnvironment=LD_PRELOAD={LIBRARY}\n"
WEB = f"{PRELOAD}ExecStartPre=test ! -e {BAD}\nExecStart=sleep infinity\n"
# Like pm2, it starts a program on request, and would not start it again.
MANAGER = f"{PRELOAD}ExecStart=sh -c 'until rm %h/go 2> /dev/null; do sleep 0.5; done; setsid -f /srv/bot; exec sleep infinity'\n"
IDLE = "#!/usr/bin/perl\nsleep while 1;\n"
SETTINGS = 'workloads.users = ["alice"]\nfleet.security_limit = "1s"\n'
UNATTENDED = "unattended-upgrades.service"


class Server(SingleServer):
    def add_fix(self, is_bad: bool = False) -> str:
        """Adds a new version of the library to the security archive, and returns it."""
        [library] = self.node.path("/usr/lib").glob("*-linux-gnu/libz.so.1")
        version = self.next_version()
        self.lab.repo.files("lab-lib", version, {LIBRARY: library.read_bytes()} | ({BAD: b""} if is_bad else {}))
        self.lab.repo.security_fixes = {f"lab-lib_{version}_all.deb"}
        return version

    def systemctl(self, user: str, arguments: str) -> str:
        return self.node.script(f"systemctl {f'--user --machine={user}@' if user else ''} {arguments}").strip()

    def main_pid(self, unit: str, user: str = "") -> str:
        pid = self.systemctl(user, f"show --property=MainPID --value {unit}")
        assert pid != "0", f"{unit} does not run"
        return pid

    def status(self) -> str:
        return " ".join(self.node.rebootctl("doctor", check=False).stdout.split())

    def await_no_alarm(self) -> None:
        self.node.look()
        until("the fix is complete", lambda: not self.login_line(), 60, 0.5, self.login_line)
        assert self.node.explain()["verdict"]["code"] == "up-to-date", self.node.explain()

    def take_step(self, cause: str, expected: str, by_hand: str = ":") -> None:
        """The overdue fix is told with this `cause`, and the login line ends with the `expected` command, typed after `by_hand`."""
        until(f"it advises {expected}", lambda: self.login_line().endswith(f"run: {expected}"), 30, 0.5, self.status)
        assert re.search(cause, self.status()) and "ecurity updates overdue" in self.status(), self.status()
        assert len(self.login_line()) <= 160, self.login_line()
        self.node.script(f"{by_hand}; {expected}")

    def _clean_up(self) -> None:
        self.lab.repo.security_fixes = set()
        super()._clean_up()


def scenario(lab: Lab) -> None:
    lab.repo.pose_as_debian("bookworm")
    node = lab.node("server", "old-code")
    node.start()
    node.wait_up(180)
    node.script("systemctl unmask apt-daily-upgrade.timer; systemctl enable apt-daily-upgrade.timer")
    server = Server(lab, node)
    server.add_fix()
    server.init(["lab-lib"], SETTINGS)
    for user in ("alice", "bob"):
        add_user(server, node, user)
    for name in ("bot", "app"):
        node.write(f"/srv/{name}", IDLE, 0o755)
    server.run(
        archives_are_named,
        services_are_restarted,
        broken_service_of_a_user_is_rolled_back,
        unlisted_user_is_named,
        program_of_a_user_is_not_lost,
        hold_is_named,
        lock_by_hand_is_named,
        program_of_a_login_is_named,
        cron_is_not_restarted_in_vain,
    )


def add_user(server: Server, node: Node, user: str) -> None:
    node.script(f"useradd --create-home {user}")
    node.write(f"/home/{user}/.config/systemd/user/web.service", WEB)
    node.write(f"/home/{user}/.config/systemd/user/manager.service", MANAGER)
    node.script(f"chown -R {user}: /home/{user}; loginctl enable-linger {user}")
    is_up = f"systemctl --user --machine={user}@ is-active default.target"
    until(f"the manager of {user} runs", lambda: node.run("sh", "-c", is_up, check=False).returncode == 0, 30, 0.5, server.processes)


def archives_are_named(server: Server) -> None:
    shown = server.node.rebootctl("init", "--yes").stdout
    assert "from Debian bookworm, Debian bookworm-security" in shown and "o=" not in shown, shown


def services_are_restarted(server: Server) -> None:
    """The agent is among them."""
    node = server.node
    node.write(f"/etc/systemd/system/{UNATTENDED}.d/lab.conf", PRELOAD)
    node.script(f"systemctl daemon-reload; systemctl restart {UNATTENDED}")
    server.systemctl("alice", "start web")
    before = [server.main_pid("web", "alice"), server.main_pid(UNATTENDED), server.main_pid("lockkeeperd")]
    node.script("cd /usr/libexec/lockkeeper; cp -p lockkeeperd new; mv new lockkeeperd")
    server.add_fix()
    server.lab.publish()
    applied = node.run("rebootctl", "apply", "--wait", check=False, timeout=180)
    assert applied.returncode == 0 and "cannot be reached" not in applied.stdout + applied.stderr, applied
    after = [server.main_pid("web", "alice"), server.main_pid(UNATTENDED), server.main_pid("lockkeeperd")]
    assert not set(before) & set(after), (before, after, node.verdicts())
    assert "alice/web.service" in str(node.verdicts())
    server.await_no_alarm()


def broken_service_of_a_user_is_rolled_back(server: Server) -> None:
    server.systemctl("alice", "start web")
    server.add_fix(is_bad=True)
    assert "web.service" in server.update("rolled-back", 180)
    server.main_pid("web", "alice")


def unlisted_user_is_named(server: Server) -> None:
    server.systemctl("bob", "start web")
    before = server.main_pid("web", "bob")
    server.add_fix()
    server.update()
    assert server.main_pid("web", "bob") == before
    server.take_step("bob/web.service still uses", "systemctl --user --machine=bob@ restart web.service && rebootctl check")
    server.await_no_alarm()
    server.systemctl("bob", "stop web")


def program_of_a_user_is_not_lost(server: Server) -> None:
    server.systemctl("alice", "start manager")
    server.node.script("sleep 12; touch /home/alice/go")
    server.await_age("/srv/bot")
    before = server.pids("/srv/bot")
    server.add_fix()
    server.update()
    assert server.pids("/srv/bot") == before
    assert "alice/manager.service (it may not start program alice /srv/bot again" in str(server.node.verdicts())
    server.systemctl("alice", "stop manager")
    server.await_no_alarm()


def hold_is_named(server: Server) -> None:
    server.node.script("apt-mark hold lab-lib")
    version = server.add_fix()
    last = server.offer()
    server.take_step("on hold", "apt-mark unhold lab-lib && rebootctl check")
    server.await_end(last)
    assert on(server.node, version, ["lab-lib"])
    server.await_no_alarm()


def lock_by_hand_is_named(server: Server) -> None:
    server.node.rebootctl("lock")
    server.add_fix()
    last = server.offer()
    server.take_step("lab-lib", "rebootctl unlock")
    server.await_end(last)
    server.await_no_alarm()


def program_of_a_login_is_named(server: Server) -> None:
    server.node.script(f"LD_PRELOAD={LIBRARY} systemd-run --quiet --scope --unit=session-99 setsid -f /srv/bot > /dev/null 2>&1")
    server.await_age("/srv/bot")
    [pid] = server.pids("/srv/bot")
    server.add_fix()
    server.update()
    server.take_step(rf"the program bot \(process {pid}\)", "rebootctl check", f"kill {pid}")
    server.await_no_alarm()


def cron_is_not_restarted_in_vain(server: Server) -> None:
    node = server.node
    node.write("/etc/cron.d/app", f"@reboot root LD_PRELOAD={LIBRARY} /srv/app\n")
    node.script("rm -f /run/crond.reboot; systemctl restart cron")
    server.await_age("/srv/app")
    cron, boot = server.main_pid("cron"), node.boot_id
    server.add_fix()
    server.update(timeout=180)
    assert (server.main_pid("cron"), node.boot_id) == (cron, boot)
    [pid] = server.pids("/srv/app")
    server.take_step(rf"the program app \(process {pid}\)", "rebootctl check", f"kill {pid}")
    server.await_no_alarm()
