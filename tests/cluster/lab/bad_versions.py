"""Three web servers with Debian's own packages, whose archive offers a bad version among many good updates."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path

from . import manual
from .fleet import Lab, each
from .node import Node
from .real_packages import Deb, RealPackages, with_fault, with_other_library
from .repo import SERVICE_UNIT, START_SERVICE
from .wait import PATIENCE, until

KIND = "web-server"
GOOD_UPDATES = 60
# `init` and `join` write the rest of the settings.
SHORT_TIMES = f"""
window = []
check = {{ first = "1h", interval = "1h" }}
drain.wait = "0s"
verify = {{ grace = "2s", settle = "1s", timeout = "{10 * PATIENCE:.0f}s" }}
fleet_lock.interval = "1s"
"""
TIMEOUT = 900


class WebServers:
    """Booted machines that have lockkeeper's packages in /root/build. They check when an update is offered, and every `interval`."""

    def __init__(self, lab: Lab, interval: str = "") -> None:
        self.lab = lab
        self.packages = RealPackages(KIND, lab.say)
        lab.repo.pose_as_debian(self.packages.suite)
        self.nodes = [lab.node(f"web-{number}", KIND, fresh=True) for number in (1, 2, 3)]
        lab.repo.replace_all([])
        lab.repo.publish()
        for node in self.nodes:
            # udev does not start in a container, but its postinst fails if the unit is masked.
            for unit in ("nginx.service", "systemd-udevd.service"):
                node.path(f"/etc/systemd/system/{unit}").unlink()
            manual.give(node, lab.deb)
            node.write("/etc/lockkeeper/conf.d/50-short.toml", SHORT_TIMES)
            if interval:
                node.write("/etc/lockkeeper/conf.d/60-often.toml", f'check = {{ interval = "{interval}", spread = "0s" }}\n')
            node.start()
        each(self.nodes, Node.wait_up)
        each(self.nodes, lambda node: node.script("apt-get -q update; apt-get -qy install /root/build/lockkeeper_*.deb", timeout=300))

    def join_hub(self) -> None:
        first, *others = self.nodes
        first.script("apt-get -qy install /root/build/lockkeeper-hub_*.deb", timeout=300)
        [join] = re.findall(r"rebootctl join lockkeeper://\S+", first.script(f"lockkeeper-hub init --join --address {first.address}"))
        each(others, lambda node: node.script(join))

    def bad_nginx_stops_at_one_machine(self) -> None:
        """Its postinst fails, because the program cannot start. Nobody helps."""
        nginx = self._raised("nginx", 1)
        good = self._good_updates()
        self._offer(good | nginx, "nginx", "/usr/sbin/nginx")
        first = self._await_all_but(good, nginx, "nginx")
        assert not self._halt_reason(), self._halt_reason()
        self._assert_everybody_is_told(first, "nginx")
        self._fixed_version_reaches_all("nginx")

    def bad_redis_stops_at_one_machine(self) -> None:
        """It installs, and fails the health check. Its libraries are suspects too, until they have worked without it."""
        redis = self._raised("redis-server", 1)
        good = self.packages.raised(self._good_updates().values(), 2)
        self._offer(good | redis, "redis-tools", "/usr/bin/redis-check-rdb")
        first = self._await_all_but(good, redis, "redis-server")
        assert not self._halt_reason(), self._halt_reason()
        self._assert_everybody_is_told(first, "redis")
        self._fixed_version_reaches_all("redis-server")

    def bad_redis_has_one_first_trial(self) -> None:
        """For machines in different groups, which all have a slot at once."""
        redis = self._raised("redis-server", 1)
        self._offer(redis, "redis-tools", "/usr/bin/redis-check-rdb", "--fleet")
        first = self._await_all_but({}, redis, "redis-server")
        self._assert_everybody_is_told(first, "redis")
        assert all("first-trial" in node.journal("-u", "lockkeeperd") for node in self.nodes if node is not first)
        assert not any(node.status()["locks"][0]["halt"] for node in self.nodes)
        self._fixed_version_reaches_all("redis-server")

    def bad_library_stops_at_one_machine(self) -> None:
        """Redis loads it, but its error does not name it. The loader's error ends each wait."""
        for node in self.nodes:
            node.write("/etc/lockkeeper/conf.d/70-patient.toml", 'verify = { timeout = "1h", fail_fast = "1h" }\n')
            node.run("systemctl", "reload", "lockkeeperd.service")
        jemalloc, good = self._raised("libjemalloc2", 1), self._good_updates()
        [library] = self.nodes[0].path("/usr/lib").glob("*-linux-gnu/libjemalloc.so.2")
        inside = f"/usr/lib/{library.parent.name}/{library.name}"
        broken = with_other_library(jemalloc["libjemalloc2"], inside, (b"libm.so.6", b"libx.so.6"), self.lab.dir)
        self._offer(good | {"libjemalloc2": Deb.read(broken)})
        first = self._await_all_but(good, jemalloc, "libjemalloc2")
        [entry] = self._entries()
        assert [version["name"] for version in entry["versions"]] == ["jemalloc"] and not self._halt_reason(), entry
        failures = first.journal("-u", "lockkeeperd").count("→ undoing")
        self.lab.say(f"{first.name} has rolled back {failures} times")
        assert 1 <= failures <= 4
        self._fixed_version_reaches_all("libjemalloc2")

    def typo_holds_no_fix_back(self) -> None:
        """Redis starts with neither version on the first machine, whose configuration was edited after its start."""
        node, redis = self.nodes[0], self._raised("redis-server", 1)
        upgrade = f" {self.packages.installed['redis-server'].version} {redis['redis-server'].version}\n"
        node.script("echo 'maxmemroy 1gb' >> /etc/redis/redis.conf")
        node.rebootctl("halt", "--reason", "until the warning is read")
        self._publish(deb.file for deb in redis.values())
        node.rebootctl("check")
        assert any("/etc/redis/redis.conf is newer" in verdict["text"] for verdict in node.verdicts()), node.verdicts()
        node.rebootctl("resume")
        until("it is cleared", lambda: "is no evidence" in str(node.verdicts()), TIMEOUT, 1, self._verdicts)
        assert "maxmemroy" in str(node.verdicts()), node.verdicts()
        until("it is installed again", lambda: node.read("/var/log/dpkg.log").count(upgrade) == 2 * len(redis), TIMEOUT, 1, self._verdicts)
        assert self._entries(), "Redis has not run with the new version"
        node.script("sed -i /maxmemroy/d /etc/redis/redis.conf; systemctl reset-failed; systemctl restart redis-server")
        until("nothing is quarantined", lambda: node.look() is None and not self._entries(), 120, 2, self._verdicts)
        self._await_installed(redis, {"up-to-date"})
        assert not self._entries() and not self._halt_reason()

    def damaged_data_stops_at_one_machine(self) -> None:
        """Neither version starts with what the new one has written. Each time, somebody restores the data."""
        start = "/bin/sh -c '/usr/bin/lab-db && exec sleep infinity'"
        unit = SERVICE_UNIT.format(name="lab-db", start=start).encode()

        def build(version: str, first_step: str) -> None:
            program = f"#!/bin/sh\n{first_step}\n! grep damaged /var/lib/lab-db >&2\n".encode()
            files = {"/usr/bin/lab-db": program, "/lib/systemd/system/lab-db.service": unit}
            self.lab.repo.files("lab-db", version, files, postinst=START_SERVICE.format(name="lab-db"))
            self.lab.repo.publish()

        def unpacked() -> list[int]:
            return [node.read("/var/log/dpkg.log").count(" upgrade lab-db:all 1.0 2.0") for node in self.nodes]

        build("1.0", "touch /var/lib/lab-db")
        self.lab.install(self.nodes, ["lab-db"])
        build("2.0", "echo 'error: the data is damaged' > /var/lib/lab-db")
        each(self.nodes, Node.look)
        for attempt in (1, 2):
            until(
                "both versions fail",
                lambda attempt=attempt: sum(unpacked()) == attempt and "the old version fails too" in self._halt_reason(),
                TIMEOUT,
                1,
                self._verdicts,
            )
            assert "the data is damaged" in self._halt_reason() and self._entries(), self._halt_reason()
            [node] = [node for node in self.nodes if node.phase() == "failed"]
            if attempt == 1:
                _replace_executor(node)
            node.script(": > /var/lib/lab-db; systemctl restart lab-db")
        until("the halt ends", lambda: not self._halt_reason() and node.phase() == "steady", TIMEOUT, 1, self._verdicts)
        each(self.nodes, lambda node: node.rebootctl("check"))
        assert sorted(unpacked()) == [0, 0, 2] and not any(node.status()["staged"] for node in self.nodes), unpacked()

    def _entries(self) -> list[dict]:
        return json.loads(self.nodes[0].rebootctl("quarantine", "--json").stdout)["entries"]

    def _publish(self, files: Iterable[Path]) -> None:
        self.lab.repo.replace_all(files)
        self.lab.repo.publish()

    def _good_updates(self) -> dict[str, Deb]:
        """Debian's updates. If it has too few, the programs of the base are raised."""
        installed = self.packages.installed
        bad = {installed[name].source for name in ("nginx", "redis-server", "libjemalloc2")}
        good = {name: deb for name, deb in self.packages.updates.items() if deb.source not in bad}
        for name, deb in installed.items():
            if len(good) < GOOD_UPDATES and deb.source not in bad and name not in good:
                good |= self.packages.updates_of([name])
        return good

    def _raised(self, name: str, number: int) -> dict[str, Deb]:
        return self.packages.raised([self.packages.installed[one] for one in self.packages.with_siblings([name])], number)

    def _offer(self, updates: dict[str, Deb], broken: str = "", program: str = "", *scope: str) -> None:
        fault = f'echo "{program}: cannot start" >&2; exit 1'
        files = (with_fault(deb, program, fault, self.lab.dir) if name == broken else deb.file for name, deb in updates.items())
        self._publish(files)
        # All of them stage the bad version before the first has tried it.
        self.nodes[0].rebootctl("halt", "--reason", "until all have staged", *scope)
        each(self.nodes, lambda node: node.run("rebootctl", "check", timeout=TIMEOUT))
        assert all({change["name"] for change in node.status()["staged"]["packages"]} >= set(updates) for node in self.nodes)
        self.nodes[0].rebootctl("resume", *scope)

    def _await_installed(self, debs: dict[str, Deb], verdicts: set[str]) -> None:
        versions = {name: deb.version for name, deb in debs.items()}

        def has_ended(node: Node) -> bool:
            return node.phase() == "steady" and node.versions(versions) == versions and node.explain()["verdict"]["code"] in verdicts

        until(f"all have {len(debs)} updates", lambda: all(map(has_ended, self.nodes)), TIMEOUT, 1, self._verdicts)
        for node in self.nodes:
            until(f"nginx serves on {node.name}", lambda node=node: self.lab.net.answers(node.address, 80), 30)
            assert node.script("redis-cli ping; dpkg --audit") == "PONG\n"

    def _await_all_but(self, good: dict[str, Deb], bad: dict[str, Deb], name: str) -> Node:
        """Returns the only machine that has ever unpacked the bad version."""
        self._await_installed(good | {one: self.packages.installed[one] for one in bad}, {"quarantined", "denied"})
        unpacked = [node for node in self.nodes if has_unpacked(node, bad.values())]
        assert len(unpacked) == 1, [node.name for node in unpacked]
        self.lab.say(f"only {unpacked[0].name} has unpacked {name} {bad[name].version}; all have the other {len(good)} updates")
        return unpacked[0]

    def _assert_everybody_is_told(self, first: Node, source: str) -> None:
        other = next(node for node in self.nodes if node is not first)
        [entry] = json.loads(other.rebootctl("quarantine", "--json").stdout)["entries"]
        assert entry["by"] == first.name and [version["name"] for version in entry["versions"]] == [source], entry
        assert source in entry["reason"], entry

        doctor = " ".join(other.rebootctl("doctor", check=False).stdout.split())
        assert f"quarantined by {first.name}" in doctor, doctor
        self.lab.say(other.rebootctl("quarantine").stdout.strip())

    def _fixed_version_reaches_all(self, name: str) -> None:
        fixed = self._raised(name, 2)
        self._offer(fixed)
        self._await_installed(fixed, {"up-to-date"})
        until("the entry ends", lambda: "nothing is quarantined" in self.nodes[0].rebootctl("quarantine").stdout, 60, 1)

    def _halt_reason(self) -> str:
        return (self.nodes[0].status()["locks"][0]["halt"] or {}).get("reason", "")

    def _verdicts(self) -> list[str]:
        return [f"{node.name}: {node.enter('rebootctl', 'explain', check=False).stdout}" for node in self.nodes]


def has_unpacked(node: Node, debs: Iterable[Deb]) -> bool:
    """Whether dpkg has ever begun to unpack one of these."""
    upgrades = set(re.findall(r" upgrade (\S+):\S+ \S+ (\S+)", node.read("/var/log/dpkg.log")))
    return any((deb.name, deb.version) in upgrades for deb in debs)


def _replace_executor(node: Node) -> None:
    """As an upgrade does. The old process must end, although the agent keeps asking it for the machine's health."""
    program, unit = "/usr/libexec/lockkeeper/lockkeeper-executor", "lockkeeper-executor.service"
    old = until("the executor runs", lambda: node.main_process(unit), 30)
    node.script(f"cp -p {program} {program}.new; mv {program}.new {program}")
    until("a new executor runs", lambda: node.main_process(unit) not in (None, old), 60)
