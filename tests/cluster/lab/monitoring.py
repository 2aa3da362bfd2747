"""What stands around a fleet: a receiver of webhooks, a mail transport agent, node_exporter and Prometheus."""

from __future__ import annotations

import contextlib
import http.server
import json
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlencode

from . import archives, host
from .base import CACHE
from .cli import REPOSITORY
from .fleet import Lab
from .net import HOST, Net
from .node import Node
from .wait import NoAnswer, until

SHIPPED = REPOSITORY / "units/usr/share/lockkeeper/monitoring"


class Inbox:
    """Takes webhooks and pings. Use it with `contextlib.closing`."""

    url = f"http://{HOST}:8099"

    def __init__(self, net: Net) -> None:
        self.status = 200
        self.taken: list[tuple[float, str, bytes]] = []
        inbox = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body, status = self.rfile.read(int(self.headers.get("Content-Length", 0))), inbox.status
                if status == 200:
                    inbox.taken.append((time.time(), self.path, body))
                self.send_response(status)
                self.end_headers()

            do_GET = do_POST

            def log_message(self, *_: object) -> None:
                pass

        self._server = net.serve(Handler, 8099, "inbox")

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def messages(self, event: str) -> list[dict]:
        """The webhooks of one event, each with the time at which it `arrived`."""
        hooks = [json.loads(body) | {"arrived": at} for at, path, body in self.taken if path.startswith("/hooks/")]
        return [hook for hook in hooks if hook["event"] == event]


def unpack(node: Node, package: str) -> None:
    """Puts the /usr of a Debian package on a node, with its owners and modes."""
    deb = CACHE / f"{package}.deb"
    with tempfile.TemporaryDirectory(dir=CACHE) as folder:
        if not deb.exists():
            archives.download("bookworm", package, Path(folder)).rename(deb)
        host.command("dpkg-deb", "-x", deb, folder)
        host.command("cp", "-a", f"{folder}/usr", node.root)


@contextlib.contextmanager
def prometheus(lab: Lab, hub: Node, token: str, exporter: Node) -> Iterator[None]:
    """A Prometheus that is configured as docs/metrics.md says, and also scrapes one node_exporter."""
    unpack(exporter, "prometheus-node-exporter")
    exporter.enter("systemd-run", "--uid=nobody", "prometheus-node-exporter", "--collector.disable-defaults", "--collector.textfile")
    (lab.dir / "token").write_text(token)
    config = (REPOSITORY / "docs/metrics.md").read_text().partition("```yaml\n")[2].partition("```")[0]
    config = config.replace("/usr/share/lockkeeper/monitoring", str(SHIPPED)).replace("hub.example.com", hub.address)
    config = config.replace("/etc/prometheus/lockkeeper-token", str(lab.dir / "token"))
    config += f"- job_name: node\n  static_configs: [{{targets: ['{exporter.address}:9100']}}]\n"
    (lab.dir / "prometheus.yml").write_text(config + "global: {scrape_interval: 3s, evaluation_interval: 3s}\n")
    options = [f"--config.file={lab.dir}/prometheus.yml", f"--storage.tsdb.path={lab.dir}/tsdb", f"--web.listen-address={HOST}:9090"]
    inside = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net={lab.net.path}"]
    with subprocess.Popen([*inside, "prometheus", *options], stderr=subprocess.DEVNULL) as server:
        try:
            yield
        finally:
            server.kill()


def query(net: Net, expression: str) -> list[dict]:
    """The series that this Prometheus finds."""
    try:
        status, body = net.http(HOST, 9090, "/api/v1/query?" + urlencode({"query": expression}))
    except OSError as error:
        raise NoAnswer(str(error)) from error
    assert status in (200, 503), f"{expression}: {body!r}"
    return json.loads(body)["data"]["result"] if status == 200 else []


def dashboard_has_data(net: Net) -> None:
    """Every panel of the shipped dashboard has something to show."""
    for panel in json.loads((SHIPPED / "dashboard.json").read_text())["panels"]:
        expression = panel["targets"][0]["expr"].replace("$job", ".+").replace("$instance", ".+")
        until(f"the panel {panel['title']} has data", lambda e=expression: query(net, e), 30, 0.5)
