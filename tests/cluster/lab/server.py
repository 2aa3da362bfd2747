"""A single server with Debian's own packages, for the scenarios about exact rollbacks."""

from __future__ import annotations

import re
from collections.abc import Iterable

from . import machine_state
from .fleet import CONFIG, Lab
from .real_packages import Deb, RealPackages
from .wait import PATIENCE, until

# The shipped settings, but for the strategy and shorter times.
SETTINGS = """
strategy = "{strategy}"
check = {{ first = "1h", interval = "1h" }}
drain.wait = "0s"
verify = {{ grace = "2s", settle = "1s", timeout = "{verify_timeout:.0f}s" }}
"""
DPKG_LOG = "/var/log/dpkg.log"
HEALTH_CHECK = "/etc/lockkeeper/health.d/lab-rejects"
# With this file, the health check fails while the named package is not in the given version.
REQUIRED_VERSION = "/var/lib/lab-required-version"
REJECT = f"""#!/bin/sh
[ -e {REQUIRED_VERSION} ] || exit 0
read -r package version < {REQUIRED_VERSION}
[ "$(dpkg-query -W -f '${{Version}}' "$package")" = "$version" ]
"""
CYCLE_TIMEOUT = 400


class Server:
    """A booted node from a base in `base.OUTDATED`. Its apt has no cached packages and knows only the lab's archive.

    It looks for updates only when it is told to. Its agent has no strategy yet, so it installs nothing before `begin_cycle`.
    """

    def __init__(self, lab: Lab, kind: str, name: str = "server", fresh: bool = False, masked: Iterable[str] = ()) -> None:
        self.lab = lab
        self.packages = RealPackages(kind, lab.say)
        self.offered: dict[str, Deb] = {}
        self._last_cycle: dict | None = None
        self._log_offset = 0
        lab.repo.pose_as_debian(self.packages.suite)
        self.node = lab.node(name, kind, fresh)
        # The lab masks both. udev does not start in a container, but its postinst fails if the unit is masked.
        for unit in ("nginx.service", "systemd-udevd.service"):
            self.node.path(f"/etc/systemd/system/{unit}").unlink()
        for unit in masked:
            self.node.mask(unit)
        self.node.write(HEALTH_CHECK, REJECT, 0o755)
        self.write_settings("off")
        self.node.start()
        self.node.wait_up(180)

    def write_settings(self, strategy: str) -> None:
        """Writes lockkeeper's configuration; `begin_cycle` has the agent load it."""
        self.node.write(CONFIG, SETTINGS.format(strategy=strategy, verify_timeout=10 * PATIENCE))

    def accept_newer_suites(self) -> None:
        """Prepares for `RealPackages.newer`. Under Debian's name, so many new versions would look like a release upgrade."""
        self.lab.repo.stop_posing()
        self.node.write("/etc/lockkeeper/conf.d/newer-suites.toml", '[packages]\norigins = "all"\nremovals = "allow"\n')
        self.node.run("systemctl", "reload", "lockkeeperd.service")

    def capture(self) -> machine_state.Capture:
        """The node's state before a cycle, with the settings for it."""
        self.write_settings("reboot")
        return machine_state.capture(self.node)

    def offer(self, updates: dict[str, Deb], keep: Iterable[str] = ()) -> None:
        """The archive has these packages and nothing else, but for the installed versions of those named in `keep`."""
        self.offered = updates
        old = [self.packages.installed[name] for name in keep if name in self.packages.installed]
        self.lab.repo.replace_all(deb.file for deb in [*updates.values(), *old])
        self.lab.repo.publish()

    def reject(self, package: str | None) -> None:
        """Makes the node unhealthy whenever this package has another version than now; `None`: no more."""
        if package:
            self.node.write(REQUIRED_VERSION, f"{package} {self.node.versions([package])[package]}\n")
        else:
            self.node.path(REQUIRED_VERSION).unlink()

    def allow(self) -> None:
        """Lets the node try again what it has rolled back."""
        for plan in self.node.state()["denied"]:
            self.node.rebootctl("allow", plan)

    def stage(self) -> None:
        """Has the node check for updates, and waits until it has staged them."""
        self.node.run("rebootctl", "check", timeout=CYCLE_TIMEOUT * PATIENCE)

    def begin_cycle(self, staged: bool = True) -> None:
        """Has the node install what is offered. Returns when that is `staged`, or at once."""
        self._last_cycle = self.node.state().get("last")
        self._log_offset = len(self.node.read(DPKG_LOG))
        if staged:
            self.stage()
        self.node.run("systemctl", "reload", "lockkeeperd.service")
        if self.halt_reason():
            self.node.rebootctl("resume")
        if not staged:
            self.node.enter("systemd-run", "--collect", "rebootctl", "check")

    def await_cycle(self, expected: str, may_begin_again: bool = False) -> None:
        """Waits for the end of the cycle that `begin_cycle` has started, which must be `done` or `rolled-back`.
        With `may_begin_again`, a cycle that gave its slot back before it changed anything does not count."""

        def ended() -> dict | None:
            state = self.node.state()
            phase = state["phase"]
            # An unhealthy node also passes through this phase on its way to the rollback.
            assert not (phase["is"] == "failed" and phase["job"].get("undone")), phase["reason"]
            if state["last"] == self._last_cycle or (may_begin_again and state["last"]["ended"] == "gave-back"):
                return None
            return self.node.status()["last_cycle"]

        last = until("the cycle ends", ended, CYCLE_TIMEOUT, 0.3, self.node.explain)
        assert last["ended"] == expected, (last, self.node.explain())
        # It outlasts the cycle, and uses dpkg's database.
        removal = ["systemctl", "show", "--property=ActiveState", "--value", "lockkeeper-old-kernels.service"]
        until("old kernels are removed", lambda: self.node.run(*removal).stdout.strip() in ("inactive", "failed"), 60, 0.2)

    def roll_back(self) -> dict[str, str]:
        """Has the offered packages installed, found unhealthy and rolled back. Returns how the node differs then."""
        self.reject(next(name for name in self.offered if name in self.packages.installed))
        before = self.capture()
        self.begin_cycle()
        self.await_cycle("rolled-back")
        self.assert_were_installed(self.offered.values())
        self.reject(None)
        return before.differences()

    def update(self) -> None:
        """Has the offered packages installed and confirmed."""
        self.begin_cycle()
        self.await_cycle("done")
        assert self.node.versions(self.offered) == {name: deb.version for name, deb in self.offered.items()}, self.node.status()
        assert not self.node.script("dpkg --audit")

    def assert_were_installed(self, debs: Iterable[Deb]) -> None:
        """dpkg has configured each of these since `begin_cycle`. Otherwise their rollback would show nothing."""
        log = self.node.read(DPKG_LOG)[self._log_offset :]
        configured = set(re.findall(r" status installed (\S+):\S+ (\S+)", log))
        missing = [deb.name for deb in debs if (deb.name, deb.version) not in configured]
        assert not missing, f"the update did not install {missing}: {self.node.status()['kept_back']}"

    def halt_reason(self) -> str:
        """Why the node has halted itself; empty if it has not."""
        return next((lock["halt"]["reason"] for lock in self.node.status()["locks"] if lock["halt"]), "")
