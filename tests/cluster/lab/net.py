"""The lab's own network: a namespace with one bridge, out of reach of the host's network.

A process of the host gets in only by `Net.socket`: the calling thread steps into the namespace,
makes a socket, and steps back; a socket stays where it was made. Two labs may run at once, each
with the same addresses.
"""

from __future__ import annotations

import ctypes
import http.client
import http.server
import os
import socket
import socketserver
import ssl
import sys
import threading

from . import host

PREFIX = "10.77.0"
HOST = f"{PREFIX}.1"
BRIDGE = "lab0"
CONNECT_TIMEOUT = 0.5
_CLONE_NEWNET = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


class _Server(http.server.ThreadingHTTPServer):
    def handle_error(self, request: socket.socket, client_address: tuple[str, int]) -> None:
        """A node that hangs up is no error: nodes reboot."""
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


class Net:
    """The network namespace of one run."""

    address = HOST  # of the lab itself, as its nodes see it
    connect_timeout = CONNECT_TIMEOUT

    def __init__(self, run_id: str) -> None:
        name = f"{host.PREFIX}{run_id}"
        self.path = host.NAMESPACES / name
        host.command("ip", "netns", "add", name)
        self._fd = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        for args in (
            ["set", "lo", "up"],
            # Otherwise the bridge uses a port's address, and is unreachable for half a minute when that node stops.
            ["add", BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge"],
            ["set", BRIDGE, "up"],
        ):
            host.command("nsenter", f"--net={self.path}", "ip", "link", *args)
        host.command("nsenter", f"--net={self.path}", "ip", "addr", "add", f"{HOST}/24", "dev", BRIDGE)

    def close(self) -> None:
        """Lets go of the namespace (the run's sweep removes its name)."""
        os.close(self._fd)

    def socket(self, kind: int = socket.SOCK_STREAM) -> socket.socket:
        """A socket inside the namespace, by default for TCP."""
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            _setns(self._fd)
            try:
                return socket.socket(socket.AF_INET, kind)
            finally:
                _setns(home)
        finally:
            os.close(home)

    def serve(self, handler: type[http.server.BaseHTTPRequestHandler], port: int, name: str) -> http.server.ThreadingHTTPServer:
        """A web server of the lab's own, at the bridge's address, in a thread of that name."""
        server = _Server((self.address, port), handler, bind_and_activate=False)
        server.socket.close()
        server.socket = self.socket()
        socketserver.TCPServer.server_bind(server)  # HTTPServer's own would ask DNS for our name
        server.server_activate()
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.1}, name=name, daemon=True).start()
        return server

    def answers(self, address: str, port: int) -> bool:
        """Does anything accept a connection there?"""
        with self.socket() as sock:
            sock.settimeout(self.connect_timeout)
            return sock.connect_ex((address, port)) == 0

    def http(
        self,
        address: str,
        port: int,
        path: str,
        body: bytes | None = None,
        timeout: float = 2.0,
        tls: ssl.SSLContext | None = None,
        token: str = "",
    ) -> tuple[int, bytes]:
        """GET, or POST when there is a body; status and content. Raises `OSError` when there is no answer.

        The kernel at the other end accepts a connection at once, however busy the machine is: whoever
        does not within half a second is not there. The answer may take until `timeout`.
        """
        connection = _Connection(self, address, port, timeout, tls)
        headers = {"Authorization": f"Bearer {token}", "fleet-lock-protocol": "true"} if token else {}
        try:
            connection.request("POST" if body is not None else "GET", path, body, headers)
            answer = connection.getresponse()
            return answer.status, answer.read()
        except http.client.HTTPException as error:
            raise OSError(f"{address}:{port}{path}: {error!r}") from error
        finally:
            connection.close()


class _Connection(http.client.HTTPConnection):
    def __init__(self, net: Net, address: str, port: int, timeout: float, tls: ssl.SSLContext | None) -> None:
        super().__init__(address, port, timeout=timeout)
        self._net = net
        self._tls = tls

    def connect(self) -> None:
        self.sock = self._net.socket()
        self.sock.settimeout(self._net.connect_timeout)
        self.sock.connect((self.host, self.port))
        self.sock.settimeout(self.timeout)
        if self._tls:
            self.sock = self._tls.wrap_socket(self.sock, server_hostname=self.host)


def _setns(fd: int) -> None:
    if _libc.setns(fd, _CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), "setns")
