"""The machines of one history: the servers, and one more with the store and the registry. It also has the facts that the events
leave for the checker.
"""

from __future__ import annotations

import contextlib
import json
import re
import ssl
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from lab import etcd, hubs
from lab.fleet import Lab, each
from lab.monitoring import Inbox
from lab.real_packages import RealPackages
from lab.stand_ins import Registry
from lab.wait import Timeout, until

from .publisher import SHOP, Publisher
from .server import KIND, Server

if TYPE_CHECKING:
    from .history import Setup

# An agent that was killed is back within seconds, and would not miss the day's checks. Until then, the exit code is 4.
CHECK = "for _ in $(seq 20); do rebootctl check; code=$?; [ $code = 4 ] || break; sleep 1; done; exit $code"
WINDOW = "/etc/lockkeeper/conf.d/zz-window.toml"
PAGE_PORT = 3334
PAGE_OF_ETCD = """
etcd.endpoints = ["{endpoint}"]
view = {{ listen = "0.0.0.0:{port}", token_file = "/etc/lockkeeper-hub/viewers" }}
"""


class Site:
    def __init__(self, lab: Lab, setup: Setup, note: Callable[[str], None]) -> None:
        self.lab, self.setup, self.note = lab, setup, note
        self.is_store_down = False
        # The packages that cannot be updated on a server, and its services that a person has stopped.
        self.held: Counter[tuple[str, str]] = Counter()
        self.stopped: set[tuple[str, str]] = set()
        # The reasons why no cycle may begin.
        self.forbidden: set[str] = set()
        # The ids that reinstalled servers have had.
        self.replaced: list[str] = []

        packages = RealPackages(KIND, lab.say)
        lab.repo.pose_as_debian(packages.suite)
        [self.store] = lab.boot(["store"], members=int(setup.store == "etcd"), with_workloads=False)
        self.store.script("systemctl disable --now lockkeeperd")
        self.store_unit, self.store_port = ("etcd", etcd.PORT) if setup.store == "etcd" else ("lockkeeper-hub", 3333)
        self._registry = Registry(lab.dir, self.store)
        self.publisher = Publisher(lab, packages, self._registry, note)
        self._inbox = Inbox(lab.net)
        self._viewer_token = "the-token-of-a-viewer"
        self._join = self._start_store()
        self.servers = [Server(name, group) for name, group in setup.groups.items()]
        each(self.servers, self._set_up)
        if setup.store:
            self.store.script(etcd.BACKUP if setup.store == "etcd" else "lockkeeper-hub backup /root/hub.tar")

    def close(self) -> None:
        self._inbox.close()

    def messages(self) -> list[dict]:
        """The messages about incidents so far, oldest first."""
        received = (json.loads(body) for _, _, body in self._inbox.taken)
        return [message for message in received if message["event"] not in ("test", "digest")]

    def page(self, path: str) -> str:
        """Raises `OSError` unless the hub's page answers."""
        tls = None
        if self.setup.store == "hub":
            tls = ssl.create_default_context(cafile=self.store.path("/etc/lockkeeper-hub/tls.crt"))
            tls.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
        status, body = self.lab.net.http(self.store.address, PAGE_PORT, path, timeout=30, tls=tls, token=self._viewer_token)
        if status != 200:
            raise OSError(f"the page answers {path} with {status}")
        return body.decode()

    def running(self) -> list[Server]:
        return [server for server in self.servers if server.node.powered]

    def set_window(self, is_open: bool) -> None:
        """The nodes share the host's clock, so the window comes to them."""

        def move_window(server: Server) -> None:
            if not server.configure(WINDOW, _window(is_open)):
                self.note(f"  {server.name} has not reloaded its window")

        each(self.servers, move_window)

    def check(self) -> None:
        """Stands for a day's checks, and for the hours after which lockkeeper tries again what has failed."""
        each(self.running(), lambda server: server.type(CHECK, timeout=300))

    def reinstall(self, server: Server) -> str:
        """Returns the id that the server has had."""
        old = server.node
        old.close()
        self.replaced.append(old.id)
        # `init` refuses a window that a later file overrides.
        server.settings.pop(WINDOW, None)
        if self.publisher.newest(SHOP).fault:
            self.publisher.release(SHOP)
        self.store.script("systemctl start lab-registry")
        self._set_up(server)
        return old.id

    def restore_store(self) -> None:
        self.store.script(etcd.RESTORE if self.setup.store == "etcd" else "lockkeeper-hub restore /root/hub.tar")

    def await_shared_settings(self, text: str, present: bool) -> None:
        """Agents have a minute for that. One that cannot reach the store gets no slot either."""

        def have_arrived() -> bool:
            return all((text in server.ask("rebootctl", "config", "show")) == present for server in self.running())

        with contextlib.suppress(Timeout):
            until("the agents have the setting", have_arrived, 30, 1)

    @contextlib.contextmanager
    def store_stopped(self) -> Iterator[None]:
        self.store.script(f"systemctl stop {self.store_unit}")
        self.is_store_down = True
        yield
        self.store.script(f"systemctl start {self.store_unit}")
        self.is_store_down = False

    @contextlib.contextmanager
    def holding(self, servers: Iterable[Server], name: str) -> Iterator[None]:
        own = Counter((server.name, name) for server in servers)
        self.held += own
        yield
        self.held -= own

    def stopping(self, server: Server, name: str) -> contextlib.AbstractContextManager[None]:
        return _within(self.stopped, (server.name, name))

    def forbidding(self, reason: str) -> contextlib.AbstractContextManager[None]:
        return _within(self.forbidden, reason)

    def _start_store(self) -> str:
        """Returns the command that sets a server up."""
        webhook = f"--webhook {Inbox.url}/hooks/nights"
        if not self.setup.store:
            return f"rebootctl init {webhook}"
        hubs.install(self.store, self.lab.deb)
        if self.setup.store == "hub":
            printed = hubs.run(self.store, "init", "--admin", "--address", self.store.address, *webhook.split())
            [self._viewer_token] = re.findall(r"Password \(any name\): (\S+)", printed)
            return re.findall(r"^rebootctl join \S+$", printed, re.MULTILINE)[-1]
        endpoint = self.lab.etcd.endpoints[0]
        self.store.write("/etc/lockkeeper-hub/hub.toml", PAGE_OF_ETCD.format(endpoint=endpoint, port=PAGE_PORT))
        self.store.write("/etc/lockkeeper-hub/viewers", self._viewer_token, 0o640)
        self.store.script("chgrp lockkeeper-hub /etc/lockkeeper-hub/viewers; systemctl restart lockkeeper-hub")
        return f"rebootctl join --endpoint {endpoint} {webhook}"

    def _set_up(self, server: Server) -> None:
        server.install(self.lab, self._registry)
        node, setup = server.node, self.setup
        group = f"--group {server.group}" if setup.store else ""
        later = datetime.now(UTC) + timedelta(hours=12)
        node.script(f"{self._join} {group} --updates {setup.updates} --reboot {setup.reboot} --window {later:%H}:00-{later:%H}:59")
        node.id = until("the agent answers", lambda: node.status()["node"], 30)


def _window(is_open: bool) -> str:
    start = datetime.now(UTC) + timedelta(minutes=-1 if is_open else 12 * 60)
    return f'[[window]]\nstart = "{start:%H:%M}"\nlength = "2h"\ntime_zone = "UTC"\n'


@contextlib.contextmanager
def _within(facts: set, fact: object) -> Iterator[None]:
    facts.add(fact)
    yield
    facts.discard(fact)
