"""Asks Patroni's REST API for hooks/patroni, which runs this with the interpreter and account of the service.

    patroni_api.py PID state|members|check|hand-over

It exits with 1 and a reason if the answer is no. `patronictl list` would not do: it shows what the members last
stored, and calls a replica running even if it does not stream.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from patroni.config import Config
from patroni.request import PatroniRequest
from patroni.utils import parse_bool, parse_int

Document = dict[str, Any]


class Refusal(Exception):
    """Says why this member may not go."""


def describe_safely(error: Exception) -> str:
    """Leaves out the text of a parser's error, which may quote a password."""
    if isinstance(error, OSError):
        return str(error)
    mark = getattr(error, "problem_mark", None)
    return type(error).__name__ + (f" in line {mark.line + 1} of {mark.name}" if mark else "")


def find_cause(error: BaseException) -> BaseException:
    """urllib3 wraps the error of the socket in two of its own."""
    inner = error.__cause__ or error.__context__
    return find_cause(inner) if inner else error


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
        except Exception as error:
            raise Refusal(f"Patroni's configuration cannot be read, so it would not start again: {describe_safely(error)}") from None
        self.url = f"{'https' if own.get('certfile') else 'http'}://{own.get('connect_address') or own['listen']}"
        # Like Patroni itself between its members.
        self._client = PatroniRequest(config, True)

    def request(self, method: str, url: str, body: Document | None = None, seconds: int = 10) -> tuple[int, str]:
        try:
            response = self._client.request(method, url, body, timeout=seconds, retries=0)
            return response.status, response.data.decode()
        except Exception as error:  # urllib3's and ssl's
            raise Refusal(f"Patroni does not answer at {url}: {find_cause(error)}") from None

    def get(self, url: str) -> Document:
        status, text = self.request("GET", url)
        try:
            return json.loads(text)
        except ValueError:
            raise Refusal(f"{url} answers with HTTP status {status}, and no JSON") from None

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


def position(name: str, status: Document) -> int:
    xlog = status.get("xlog", {})
    location = xlog.get("location") or xlog.get("replayed_location")
    if not location:
        raise Refusal(f"{name} does not report its position in the WAL")
    return location


def is_allowed(member: Document, veto_tag: str, priority_tag: str) -> bool:
    tags = member.get("tags", {})
    priority = parse_int(tags.get(priority_tag))
    return not tags.get(veto_tag) and (priority is None or priority > 0)


def may_lead(member: Document) -> bool:
    return is_allowed(member, "nofailover", "failover_priority")


def may_be_synchronous(member: Document) -> bool:
    return is_allowed(member, "nosync", "sync_priority")


def check(api: Api) -> None:
    cluster = api.cluster()
    if cluster.get("pause"):
        raise Refusal("Patroni is paused")
    if "scheduled_switchover" in cluster:
        raise Refusal(f"a switchover is scheduled for {cluster['scheduled_switchover']['at']}")
    last_seen = api.get(f"{api.url}/patroni")["dcs_last_seen"]
    config = api.get(f"{api.url}/config")
    if time.time() - last_seen > config.get("ttl", 30):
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
    target = position(leader["name"], statuses[leader["name"]])
    for replica in replicas:
        # One that may never lead may be delayed on purpose.
        if may_lead(replica):
            patiently(3, lambda replica=replica: require_position(api, replica, target))
        if not any(stream["application_name"] == replica["name"] and stream["state"] == "streaming" for stream in streams):
            raise Refusal(f"{replica['name']} is not streaming")
    mode = str(config.get("synchronous_mode")).lower()
    # A standby cluster takes no writes, and ignores the mode.
    is_synchronous = leader["role"] == "leader" and (mode == "quorum" or parse_bool(mode))
    candidates = [replica for replica in replicas if may_lead(replica) and (not is_synchronous or may_be_synchronous(replica))]
    if leader["name"] == api.name and not candidates:
        raise Refusal(f"no replica may take over from {api.name}")
    if is_synchronous and parse_bool(config.get("synchronous_mode_strict")):
        require_spare_standby(api, leader, replicas, target)


def require_spare_standby(api: Api, leader: Document, replicas: list[Document], target: int) -> None:
    """In strict mode, a commit waits for a standby. One is enough: Patroni lowers synchronous_node_count to those that are up."""
    is_leader = leader["name"] == api.name
    # A replica that streams from one of these is not connected to the next leader.
    relays = {api.name, *(replica["name"] for replica in replicas)}
    standbys = []
    for replica in replicas:
        if replica["name"] != api.name and may_be_synchronous(replica) and replica.get("tags", {}).get("replicatefrom") not in relays:
            # A replica that may never lead has not been checked yet. Commits would wait for its lag.
            with contextlib.suppress(Refusal):
                patiently(3, lambda replica=replica: require_position(api, replica, target))
                standbys.append(replica)
    # One of them would replace this leader.
    if len(standbys) < (2 if is_leader else 1):
        raise Refusal(
            f"writes would stop without {api.name}: synchronous_mode_strict needs a standby, and none would be left. "
            "Add a replica that keeps up and has no tag nosync or replicatefrom, or turn that mode off with patronictl edit-config"
        )


def require_position(api: Api, replica: Document, target: int) -> None:
    lag = target - position(replica["name"], api.get(replica["api_url"]))
    if lag > 0:
        amount = f"{lag // 10**6} MB" if lag >= 10**6 else f"{lag} bytes"
        raise Refusal(f"{replica['name']} is {amount} behind")


def hand_over(api: Api) -> None:
    if leader_of(api.cluster())["name"] != api.name:
        return
    _, answer = api.request("POST", f"{api.url}/switchover", {"leader": api.name}, 90)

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
