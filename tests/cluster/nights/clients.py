"""The servers' users: they ask nginx, and write to Redis and to the shop, all the time."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from lab.crowded import API_PORT, PRIVATE_PORT, PROGRAMS
from lab.net import Net
from lab.node import Node

from .publisher import NGINX, REDIS, SHOP
from .server import NGINX_PORT, REDIS_PORT, SHOP_PORT, Server

# A busy machine may be slow. One that is down does not accept the connection.
ANSWER_SECONDS = 10


@dataclass
class Outage:
    """A time in which a server's nginx has not answered."""

    began: float
    ended: float = float("inf")


class Client:
    """The users of one server."""

    def __init__(self, net: Net, server: Server) -> None:
        self._net, self._server = net, server
        self.outages: list[Outage] = []
        self.lost_writes: list[str] = []
        self._acknowledged: dict[tuple[str, str], int] = {}
        self._writing = threading.Lock()
        self._end = threading.Event()
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._keep_asking, self._keep_writing)]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self._end.set()
        for thread in self._threads:
            thread.join()

    def services(self) -> dict[str, Callable[[], object]]:
        """Each with its test, which returns something false or raises `OSError` if it does not work."""
        server, found = self._server, {NGINX: self._asks, REDIS: partial(self._writes, REDIS), SHOP: partial(self._writes, SHOP)}
        answers = partial(self._net.answers, server.node.address)
        if crowd := server.crowd:
            found |= {"orders": crowd.order, "mail": lambda: crowd.send_mail() or crowd.count_mail() >= 0}
            found |= {"firewall": lambda: not answers(PRIVATE_PORT), "api": partial(answers, API_PORT)}
            found |= {path: partial(server.ask, "pgrep", "-f", path) for path in PROGRAMS}
        return found | {name: partial(answers, port) for name, port in server.apps.items()}

    def dead_services(self) -> list[str]:
        def works(test: Callable[[], object]) -> object:
            with contextlib.suppress(OSError):
                return test()
            return False

        return [name for name, test in self.services().items() if not works(test)]

    def _keep_asking(self) -> None:
        while not self._end.wait(0.2):
            is_open = bool(self.outages) and self.outages[-1].ended == float("inf")
            began, works = time.monotonic(), self._asks()
            if works and is_open:
                self.outages[-1].ended = began
            elif not works and not is_open:
                self.outages.append(Outage(time.monotonic()))

    def _keep_writing(self) -> None:
        while not self._end.wait(1):
            self._writes(REDIS)
            self._writes(SHOP)

    def _asks(self) -> bool:
        with contextlib.suppress(OSError):
            return self._net.http(self._server.node.address, NGINX_PORT, "/", timeout=ANSWER_SECONDS)[0] == 200
        return False

    def _writes(self, service: str) -> bool:
        """Both services answer with the number of writes that they have."""
        with self._writing:
            node = self._server.node
            try:
                count = int(self._increment(node) if service == REDIS else self._order(node))
            except (OSError, ValueError):
                return False
            if count <= (before := self._acknowledged.get((node.name, service), 0)):
                self.lost_writes.append(f"{service} has {count - 1} of {before} acknowledged writes")
            self._acknowledged[node.name, service] = count
            return True

    def _increment(self, node: Node) -> bytes:
        with self._net.socket() as connection:
            connection.settimeout(self._net.connect_timeout)
            connection.connect((node.address, REDIS_PORT))
            connection.settimeout(ANSWER_SECONDS)
            connection.sendall(b"INCR writes\r\n")
            return connection.recv(100).removeprefix(b":")

    def _order(self, node: Node) -> bytes:
        return self._net.http(node.address, SHOP_PORT, "/cgi-bin/order", timeout=ANSWER_SECONDS)[1]
