"""Debian's Prometheus and Alertmanager, which watch node_exporter on each node and page a webhook."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator

from .fleet import Lab
from .monitoring import Inbox, unpack
from .net import HOST
from .node import Node
from .wait import NoAnswer, until

EXPORTER_UNIT = """[Service]
User=nobody
# A node reboots faster than Prometheus scrapes.
ExecStartPre=/usr/bin/sleep 2
ExecStart=/usr/bin/prometheus-node-exporter --collector.disable-defaults --collector.systemd \\
    --collector.systemd.unit-include=lab-app.service
"""
# With real intervals, an alert outlasts its cause by a minute or two. The range stands for that.
RULES = [
    {"alert": "Down", "expr": "min_over_time(up[15s]) == 0"},
    {"alert": "UnitFailed", "expr": 'node_systemd_unit_state{state="failed"} == 1'},
]


class Pager:
    """What Alertmanager knows, and what it has sent."""

    url = f"http://{HOST}:9093"

    def __init__(self, lab: Lab, inbox: Inbox) -> None:
        self._net, self._inbox = lab.net, inbox

    def get(self, path: str, port: int = 9093) -> list | dict:
        try:
            status, body = self._net.http(HOST, port, path, timeout=10)
        except OSError as error:
            raise NoAnswer(str(error)) from error
        if status != 200:
            raise NoAnswer(f"{path}: {status}")
        return json.loads(body)

    def firing(self) -> set[str]:
        """The instances with an alert, silenced or not."""
        return {alert["labels"]["instance"] for alert in self.get("/api/v2/alerts")}

    def silences(self) -> list[dict]:
        """Those that have not ended."""
        return [silence for silence in self.get("/api/v2/silences") if silence["status"]["state"] != "expired"]

    def pages(self) -> list[tuple[str, str, float]]:
        """The name, instance and time of arrival of each alert that the receiver has got."""
        sent = [(alert["labels"], at) for at, _, body in self._inbox.taken for alert in json.loads(body)["alerts"]]
        return [(labels["alertname"], labels["instance"], at) for labels, at in sent]

    def reset(self) -> None:
        """Waits until nothing fires, and forgets the pages."""
        until("no alert fires", lambda: not self.firing(), 60, 0.5, self.firing)
        self._inbox.taken.clear()


def start_exporter(node: Node) -> None:
    unpack(node, "prometheus-node-exporter")
    node.write("/etc/systemd/system/node-exporter.service", EXPORTER_UNIT)
    node.wants("multi-user.target", "node-exporter.service")
    node.script("systemctl daemon-reload; systemctl start node-exporter.service")


@contextlib.contextmanager
def watching(lab: Lab, instances: dict[Node, str]) -> Iterator[Pager]:
    """Runs both servers. `instances` has each node's label `instance`."""
    targets = [{"targets": [f"{node.address}:9100"], "labels": {"instance": name}} for node, name in instances.items()]
    route = {"receiver": "pager", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s"}
    # Without a resolved notification, Alertmanager would take an alert's next firing for a repetition.
    route["repeat_interval"] = "2s"
    files = {
        "rules": {"groups": [{"name": "lab", "rules": RULES}]},
        "prometheus": {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yml"],
            "alerting": {"alertmanagers": [{"static_configs": [{"targets": [f"{HOST}:9093"]}]}]},
            "scrape_configs": [{"job_name": "node", "static_configs": targets}],
        },
        "alertmanager": {
            "route": route,
            "receivers": [{"name": "pager", "webhook_configs": [{"url": Inbox.url, "send_resolved": False}]}],
        },
    }
    for name, content in files.items():
        (lab.dir / f"{name}.yml").write_text(json.dumps(content))
    commands = {
        "alertmanager": ["prometheus-alertmanager", f"--storage.path={lab.dir}/silences", "--cluster.listen-address="],
        "prometheus": ["prometheus", f"--storage.tsdb.path={lab.dir}/tsdb"],
    }
    inside = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net={lab.net.path}"]
    with contextlib.ExitStack() as stack:
        pager = Pager(lab, stack.enter_context(contextlib.closing(Inbox(lab.net))))
        for (name, command), port in zip(commands.items(), (9093, 9090), strict=True):
            options = [f"--config.file={lab.dir}/{name}.yml", f"--web.listen-address={HOST}:{port}"]
            server = stack.enter_context(subprocess.Popen([*inside, *command, *options], stderr=subprocess.DEVNULL))
            stack.callback(server.kill)

        def is_scraped() -> bool:
            return len(pager.get("/api/v1/query?query=up==1", 9090)["data"]["result"]) == len(instances)

        until("Prometheus scrapes all nodes", is_scraped, 60, 0.5)
        pager.reset()
        yield pager
