"""Two web servers with Debian's nginx, a third machine with their lock, and a client that asks both servers."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Iterator

from . import hubs
from .fleet import CONFIG, Lab, each, on
from .node import Node
from .real_packages import RealPackages
from .repo import Kind
from .wait import until

KIND = "web-server"
KERNEL = {"lab-kernel": Kind.REBOOT}
TIMEOUT = 240


class Pair:
    """The servers have lockkeeper, but have not joined yet. They check for updates only when they are told to."""

    def __init__(self, lab: Lab, with_etcd: bool) -> None:
        self.lab = lab
        self.packages = RealPackages(KIND, lab.say)
        self._kernels = 1
        [self.lock] = lab.boot(["lock"], members=int(with_etcd), with_workloads=False)
        self.first, self.second = self.nodes = [lab.node(f"web-{number}", KIND) for number in (1, 2)]
        for node in self.nodes:
            node.path("/etc/systemd/system/nginx.service").unlink()
            node.mask("redis-server.service")
            node.write(CONFIG, hubs.SHORT_TIMES)
            node.start()
        each(self.nodes, Node.wait_up)
        lab.offer("1.0", KERNEL)
        lab.install(self.nodes, KERNEL)

    def serves(self, node: Node) -> bool:
        try:
            return self.lab.net.http(node.address, 80, "/", timeout=5)[0] == 200
        except OSError:
            return False

    @contextlib.contextmanager
    def watched(self) -> Iterator[None]:
        """Fails if a request finds both servers down."""
        end, answers = threading.Event(), []

        def ask() -> None:
            while not end.wait(0.05):
                # One may come back while the other is being asked, so it gets a second chance.
                answers.append(any(map(self.serves, (self.first, self.second, self.first))))

        until("both serve", lambda: all(map(self.serves, self.nodes)), 60)
        client = threading.Thread(target=ask, daemon=True)
        client.start()
        try:
            yield
        finally:
            end.set()
            client.join()
        assert answers and all(answers), f"{answers.count(False)} of {len(answers)} requests have found both down"
        self.lab.say(f"none of {len(answers)} requests has found both down")

    def offer_reboot(self) -> str:
        """Offers an update that needs a reboot, and returns its version."""
        self._kernels += 1
        self.lab.offer(f"{self._kernels}.0", KERNEL)
        return f"{self._kernels}.0"

    def await_version(self, version: str) -> None:
        def is_done(node: Node) -> bool:
            return node.phase() == "steady" and on(node, version, KERNEL) and self.serves(node)

        until(f"both are on {version}", lambda: all(map(is_done, self.nodes)), TIMEOUT, 0.5, self.verdicts)

    def await_verdict(self, node: Node, code: str, part: str = "") -> str:
        """Waits for a verdict with this `part` in its text, and returns the text."""

        def find() -> str | None:
            return next((one["text"] for one in node.verdicts() if one["code"] == code and part in one["text"]), None)

        return until(f"{node.name} says {code}", find, TIMEOUT, 1, self.verdicts)

    def verdicts(self) -> list[str]:
        return [f"{node.name}: {node.enter('rebootctl', 'explain', check=False).stdout}" for node in self.nodes if node.boot_id]

    def update_nginx_on_first(self, number: int) -> str:
        """Returns the new version."""
        debs = self.packages.raised([self.packages.installed[name] for name in self.packages.with_siblings(["nginx"])], number)
        for deb in debs.values():
            self.lab.repo.add(deb.file)
        self.lab.repo.publish()
        self.first.run("rebootctl", "apply", "--wait", timeout=TIMEOUT)
        assert on(self.first, debs["nginx"].version, ["nginx"])
        return debs["nginx"].version

    def late_crash_is_rolled_back(self) -> None:
        """The partner is offered a reboot in the same moment."""
        bad = self.update_nginx_on_first(1)
        with self.watched():
            crash_nginx(self.first)
            version = self.offer_reboot()
            self.second.look()
            self.await_version(version)
        assert all(on(node, self.packages.installed["nginx"].version, ["nginx"]) for node in self.nodes)
        assert bad not in self.second.read("/var/log/dpkg.log")
        [entry] = json.loads(self.second.rebootctl("quarantine", "--json").stdout)["entries"]
        assert entry["by"] == self.first.name and "nginx.service" in entry["reason"], entry

    def crash_after_a_restart_waits_for_a_person(self) -> None:
        """Another update neither closes the problem nor discards the rollback."""
        bad = self.update_nginx_on_first(2)
        self.first.script("systemctl restart nginx")
        with self.watched():
            crash_nginx(self.first)
            version = self.offer_reboot()
            each(self.nodes, Node.look)
            self.lab.say(self.await_verdict(self.second, "group-degraded", "`rebootctl accept`"))
            self.await_verdict(self.first, "failed-later", "`rebootctl rollback`")
            refusal = self.first.rebootctl("apply", "--wait", check=False)
            assert refusal.returncode and "would discard its rollback" in refusal.stdout + refusal.stderr, refusal
            assert on(self.first, bad, ["nginx"]) and self.first.rebootctl("healthy", check=False).returncode == 1
            assert 'kind="failed-later",severity="critical"' in self.first.rebootctl("metrics").stdout
            self.first.run("rebootctl", "rollback", "--yes", "--now", "--wait", timeout=TIMEOUT)
            self.first.look()
            self.await_version(version)

    @contextlib.contextmanager
    def second_switched_off(self) -> Iterator[None]:
        """The first is offered a reboot before anybody has missed the second, and takes it when that is back."""
        boot = self.first.boot_id
        with self.watched():
            self.second.power_cut()
            version = self.offer_reboot()
            yield
            self.first.look()
            self.lab.say(self.await_verdict(self.first, "group-degraded", self.second.name))
            assert self.first.boot_id == boot and not on(self.first, version, KERNEL)
            self.second.start()
            self.second.wait_up()
            self.second.look()
            self.await_version(version)


def crash_nginx(node: Node) -> None:
    node.script("systemctl kill --signal=SEGV nginx")
    until("nginx has failed", lambda: node.script("systemctl is-failed nginx || true").strip() == "failed")
