"""Asks Patroni's REST API for hooks/patroni, which runs this with the interpreter and account of the service.

    patroni_api.py PID state|members|check|hand-over

It exits with 1 and a reason if the answer is no. `patronictl list` would not do: it shows what the members last
stored, and calls a replica running even if it does not stream.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from patroni.config import Config
from patroni.request import PatroniRequest

Document = dict[str, Any]


class Refusal(Exception):
    """Says why this member may not go."""


class Api:
    """The API, with the configuration of the Patroni that has this PID."""

    def __init__(self, pid: str) -> None:
        arguments, environment = (os.fsdecode(Path("/proc", pid, name).read_bytes()).split("\0")[:-1] for name in ("cmdline", "environ"))
        os.environ.update(entry.split("=", 1) for entry in environment if entry.startswith("PATRONI_"))
        os.chdir(f"/proc/{pid}/cwd")
        try:
            # The first two are the interpreter and the program.
            config = Config(arguments[-1] if len(arguments) > 2 else "")
            self.name, own = config["name"], config["restapi"]
        except Exception:  # its text may quote a password
            raise Refusal("Patroni's configuration cannot be read; it would not start again") from None
        self.url = f"{'https' if own.get('certfile') else 'http'}://{own.get('connect_address') or own['listen']}"
        # Like Patroni itself between its members.
        self._client = PatroniRequest(config, True)

    def request(self, method: str, url: str, body: Document | None = None, seconds: int = 10) -> str:
        try:
            return self._client.request(method, url, body, timeout=seconds, retries=0).data.decode()
        except Exception:  # urllib3's and ssl's
            raise Refusal(f"Patroni does not answer at {url}") from None

    def get(self, url: str) -> Document:
        try:
            return json.loads(self.request("GET", url))
        except ValueError:
            raise Refusal(f"Patroni has no answer at {url}") from None

    def cluster(self) -> Document:
        return self.get(f"{self.url}/cluster")


def patiently(seconds: float, check: Callable[[], None]) -> None:
    deadline = time.monotonic() + seconds
    while True:
        try:
            return check()
        except Refusal:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def leader_of(cluster: Document) -> Document:
    for member in cluster["members"]:
        if member["role"] in ("leader", "standby_leader"):
            return member
    raise Refusal("the cluster has no leader")


def position(status: Document) -> int:
    xlog = status.get("xlog", {})
    return xlog.get("location") or xlog.get("replayed_location") or 0


def may_lead(member: Document) -> bool:
    tags = member.get("tags", {})
    return not tags.get("nofailover") and tags.get("failover_priority") != 0


def check(api: Api) -> None:
    cluster = api.cluster()
    if cluster.get("pause"):
        raise Refusal("Patroni is paused")
    if "scheduled_switchover" in cluster:
        raise Refusal(f"a switchover is scheduled for {cluster['scheduled_switchover']['at']}")
    last_seen = api.get(f"{api.url}/patroni").get("dcs_last_seen", time.time())
    if time.time() - last_seen > api.get(f"{api.url}/config").get("ttl", 30):
        raise Refusal("Patroni cannot reach its configuration store")
    leader = leader_of(cluster)
    replicas = [member for member in cluster["members"] if member is not leader]
    statuses = {member["name"]: api.get(member["api_url"]) for member in (leader, *replicas)}
    for name, status in statuses.items():
        if status["state"] != "running":
            raise Refusal(f"{name} has the state '{status['state']}'")
    if statuses[leader["name"]]["role"] == "replica":
        raise Refusal(f"the leader {leader['name']} takes no writes")
    streams = [stream for status in statuses.values() for stream in status.get("replication", [])]
    for replica in replicas:
        # One that may never lead may be delayed on purpose.
        if may_lead(replica):
            patiently(3, lambda replica=replica: require_position(api, replica, position(statuses[leader["name"]])))
        if not any(stream["application_name"] == replica["name"] and stream["state"] == "streaming" for stream in streams):
            raise Refusal(f"{replica['name']} is not streaming")
    if leader["name"] == api.name and not any(map(may_lead, replicas)):
        raise Refusal(f"no replica may take over from {api.name}")


def require_position(api: Api, replica: Document, target: int) -> None:
    lag = target - position(api.get(replica["api_url"]))
    if lag > 0:
        amount = f"{lag // 10**6} MB" if lag >= 10**6 else f"{lag} bytes"
        raise Refusal(f"{replica['name']} is {amount} behind")


def hand_over(api: Api) -> None:
    if leader_of(api.cluster())["name"] != api.name:
        return
    answer = api.request("POST", f"{api.url}/switchover", {"leader": api.name}, 90)

    def require_other_leader() -> None:
        if leader_of(api.cluster())["name"] == api.name:
            raise Refusal(f"no other member takes over from {api.name}: {answer}")

    patiently(20, require_other_leader)


def main(pid: str, verb: str) -> None:
    api = Api(pid)
    if verb == "state":
        print(api.get(f"{api.url}/patroni")["state"])
    elif verb == "members":
        print(*(member["name"] for member in api.cluster()["members"]), sep="\n")
    else:
        {"check": check, "hand-over": hand_over}[verb](api)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Refusal as refusal:
        sys.exit(str(refusal))
