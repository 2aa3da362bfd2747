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

from lab import channels, disks, etcd, hubs
from lab.fleet import Lab, each
from lab.monitoring import Inbox
from lab.real_packages import RealPackages
from lab.stand_ins import Registry
from lab.wait import NoAnswer, Timeout, until

from .publisher import SHOP, Publisher, Release
from .server import Server
from .setup import Setup

# An agent that was killed is back within seconds, and would not miss the day's checks. Until then, the exit code is 4.
CHECK = "for _ in $(seq 20); do rebootctl check; code=$?; [ $code = 4 ] || break; sleep 1; done; exit $code"
WINDOW = "/etc/lockkeeper/conf.d/zz-window.toml"
PAGE_PORT = 3334
PAGE_OF_ETCD = """
etcd.endpoints = ["{endpoint}"]
view = {{ listen = "0.0.0.0:{port}", token_file = "/etc/lockkeeper-hub/viewers" }}
"""


class Site:
    def __init__(self, lab: Lab, setup: Setup, seed: int, note: Callable[[str], None]) -> None:
        self.lab, self.setup, self.note = lab, setup, note
        self.is_store_down = False
        # The packages that cannot be updated on a server.
        self.held: Counter[tuple[str, str]] = Counter()
        # The servers whose outage the administrator has accepted.
        self.accepted: set[str] = set()
        # The servers with an approved data step that has not been tried yet.
        self.approved: set[str] = set()
        # The reasons why no cycle may begin.
        self.forbidden: set[str] = set()
        # The ids that reinstalled servers have had.
        self.replaced: list[str] = []

        packages = RealPackages(setup.base, lab.say)
        lab.repo.pose_as_debian(packages.suite)
        [self.store] = lab.boot(["store"], members=int(setup.store == "etcd"), with_workloads=False)
        self.store.script("systemctl disable --now lockkeeperd")
        self.store_unit, self.store_port = ("etcd", etcd.PORT) if setup.store == "etcd" else ("lockkeeper-hub", 3333)
        self._registry = Registry(lab.dir, self.store)
        self.publisher = Publisher(lab, packages, self._registry, seed, note)
        self._inbox = Inbox(lab.net)
        self._viewer_token = "the-token-of-a-viewer"
        self._join = self._start_store()
        self._channel = self._start_channel() if setup.has_channel else None
        self.servers = [Server(name, groups, self.publisher.packages) for name, groups in setup.groups.items()]
        each(self.servers, self._set_up)
        if setup.slots > 1:
            self.servers[0].node.rebootctl("set-max", str(setup.slots))
        if self._channel:
            until("the first release is promoted", lambda: self.check() or self._channel.releases("beta"), 120, 1, self._channel.journal)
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

    def partners(self, server: Server) -> list[Server]:
        return [own for own in self.servers if own is not server and set(own.groups) & set(server.groups)]

    def held_up_by(self, servers: list[Server]) -> set[str]:
        """The names of the servers whose updates wait for those of `servers`. In a channel, all wait for the first."""
        return {own.name for own in (self.servers if self._channel and self.servers[0] in servers else servers)}

    def wanted(self) -> dict[str, Release]:
        """The versions that the servers should come to have."""
        return {name: self.publisher.newest(name, self.setup.updates == "security", served=True) for name in self.publisher.names}

    def lacks_update(self, server: Server) -> bool:
        wanted = self.wanted()
        return any(number < wanted[name].number for name, number in server.packages().items())

    def set_window(self, is_open: bool) -> None:
        """The nodes share the host's clock, so the window comes to them."""

        def move_window(server: Server) -> None:
            if not server.configure(WINDOW, _window(is_open)):
                self.note(f"  {server.name} has not reloaded its window")

        each(self.servers, move_window)

    def check(self) -> None:
        """Stands for a day's checks, and for the hours after which lockkeeper tries again what has failed."""
        if self._channel:
            # The timer's job fails while the archive or the store does.
            self.store.run("systemctl", "start", f"{channels.UNIT}.service", check=False, timeout=channels.TIMEOUT)

        def check(server: Server) -> None:
            server.type(CHECK, timeout=300)
            # Its agent may be down.
            with contextlib.suppress(NoAnswer):
                disks.skip_pause(server.node)

        each(self.running(), check)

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
    def holding(self, servers: Iterable[Server], *names: str) -> Iterator[None]:
        own = Counter((server, name) for server in self.held_up_by(list(servers)) for name in names)
        self.held += own
        yield
        self.held -= own

    @contextlib.contextmanager
    def forbidding(self, reason: str) -> Iterator[None]:
        self.forbidden.add(reason)
        yield
        self.forbidden.discard(reason)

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

    def _start_channel(self) -> channels.Publisher:
        """The store's machine publishes it. That must be in the fleet, where it has a group of its own, and installs nothing."""
        channel = channels.Publisher(self.lab, self.store)
        self.store.script(f"systemctl enable --now lockkeeperd; {self._join} --group store --window {_later()}")
        self.store.id = until("the agent answers", lambda: self.store.status()["node"], 30)
        channel.init(soak="1s", security_soak="1s")
        return channel

    def _set_up(self, server: Server) -> None:
        server.install(self.lab, self._registry, self.setup)
        node, setup = server.node, self.setup
        options = f"--reboot {setup.reboot} --window {_later()}" + "".join(f" --group {own}" for own in server.groups if setup.store)
        if channel := self._channel:
            name = "alpha" if server is self.servers[0] else "beta"
            node.script(f"{self._join} {options} --channel {name} --channel-url {channel.url} --channel-root {channel.fingerprint}")
        else:
            node.script(f"{self._join} {options} --updates {setup.updates}")
        node.id = until("the agent answers", lambda: node.status()["node"], 30)


def _later() -> str:
    """A window that is closed."""
    hour = datetime.now(UTC) + timedelta(hours=12)
    return f"{hour:%H}:00-{hour:%H}:59"


def _window(is_open: bool) -> str:
    start = datetime.now(UTC) + timedelta(minutes=-1 if is_open else 12 * 60)
    return f'[[window]]\nstart = "{start:%H:%M}"\nlength = "2h"\ntime_zone = "UTC"\n'
