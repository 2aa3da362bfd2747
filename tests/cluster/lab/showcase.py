"""The hub's page of a lab's fleet, for a browser on the host."""

from __future__ import annotations

import contextlib
import select
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from json import dumps

from . import host
from .cli import hub_of
from .fleet import Lab
from .wait import until

PAGE = ("127.0.0.1", 3334)


@contextlib.contextmanager
def page(lab: Lab) -> Iterator[str]:
    """Runs the hub in the lab's network, and forwards a loopback port of the host to it; yields the URL."""
    host.command("dpkg-deb", "-x", hub_of(lab.deb), lab.dir / "hub")
    config = lab.dir / "hub.toml"
    # The page keeps its chart beside the embedded store, which by default is the host's own.
    config.write_text(
        f'etcd.endpoints = {dumps(lab.etcd.endpoints)}\netcd.timeout = "1s"\nview.listen = "{PAGE[0]}:{PAGE[1]}"\n'
        f'embedded.path = "{lab.dir}/slots.redb"\n'
    )
    inside = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net={lab.net.path}"]
    command = [*inside, lab.dir / "hub/usr/libexec/lockkeeper/lockkeeper-hub", "--config", config]

    class Forward(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with lab.net.socket() as inner, contextlib.suppress(OSError):
                inner.connect(PAGE)
                other = {inner: self.request, self.request: inner}
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward) as door, subprocess.Popen(command, stderr=subprocess.DEVNULL) as hub:
        door.daemon_threads = True
        threading.Thread(target=door.serve_forever, daemon=True).start()
        try:
            until("the hub serves its page", lambda: lab.net.answers(*PAGE), 20)
            yield f"http://127.0.0.1:{door.server_address[1]}/"
        finally:
            hub.kill()
            door.shutdown()
