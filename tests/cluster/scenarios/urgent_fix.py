"""`rebootctl apply PACKAGE --fleet` installs one fix on all machines, one at a time, outside their windows and before
its minimum age. A machine can opt out, and the first failure stops the order in every group.
"""

import json
from datetime import UTC, datetime

from lab import manual
from lab.fleet import Lab, each
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

FIX, OTHER = "lab-tool", "lab-other"
SET = {FIX: Kind.PLAIN, OTHER: Kind.PLAIN}
MORE = "/etc/lockkeeper/conf.d/more.toml"
SETTINGS = f"""
drain.wait = "0s"
verify = {{ settle = "0s", grace = "0s", timeout = "3s" }}
packages.min_age = "3d"
window = [{{ start = "{(datetime.now(UTC).hour + 6) % 24}:00", length = "1h" }}]
"""
REJECT = f"#!/bin/sh\n[ \"$(dpkg-query -W -f '${{Version}}' {FIX})\" != 3.0 ]\n"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    first, second, excepted = nodes = lab.boot(["web-1", "web-2", "db-1"], members=1, with_workloads=False)
    lab.offer("1.0", SET)
    lab.install(nodes, ["lockkeeper", *SET])
    for node in nodes:
        node.write(MORE, f"fleet.accept_orders = {json.dumps(node is not excepted)}{SETTINGS}")
        node.write("/etc/lockkeeper/health.d/reject", REJECT, 0o755)
    each(nodes, lambda node: lab.configure(node, interval="1h", group="db" if node is excepted else "default"))

    lab.offer("1.1", SET)
    assert apply(first, 0)["outcome"] == "nothing-to-do"
    assert first.status()["verdict"]["code"] == "age-waits"
    assert apply(first, 1, "lab-mistyped")["outcome"] == "not-installed"
    page = manual.Page(first, "docs/urgent.md", {"openssl": FIX})
    assert "done" in page.follow("One fix, now") and versions(nodes) == ["1.1", "1.0", "1.0"]
    assert not apply(first, 0, FIX)["changed"]
    lab.say("one machine has installed the fix")

    lab.offer("2.0", SET)
    result = order(nodes, 1, "--fleet")
    assert outcomes(result) == {"web-1": "done", "web-2": "done", "db-1": "refused"}, result
    assert versions(nodes) == ["2.0", "2.0", "1.0"] and {node.versions([OTHER])[OTHER] for node in nodes} == {"1.0"}
    turns = [entry["what"] for entry in json.loads(first.rebootctl("history", "--json").stdout)]
    assert turns[-6:] == ["ordered", "locked", "unlocked", "locked", "unlocked", "order-ended"], turns
    result = order(nodes, 0, "--group", "default")
    assert not result["changed"] and set(outcomes(result).values()) == {"nothing-to-do"}, result
    lab.say("the fleet has installed the fix")

    excepted.write(MORE, SETTINGS)
    excepted.enter("systemctl", "reload", "lockkeeperd")
    excepted.rebootctl("lock", "someone", "--group", "db")
    lab.offer("3.0", SET)
    result = order(nodes, 7, "--fleet")
    assert list(outcomes(result).values()).count("rolled-back") == 1, result
    until("the others give up", lambda: all(node.status()["phase"] == "steady" for node in nodes))
    assert versions(nodes) == ["2.0", "2.0", "1.0"]
    assert sorted(node.rebootctl("wait", check=False).returncode for node in nodes) == [1, 1, 7]
    assert "is halted" in second.rebootctl("apply", FIX, "--fleet", check=False).stderr


def apply(node: Node, exit_code: int, *args: str) -> dict:
    done = node.enter("rebootctl", "apply", "--timeout", "3m", "--json", *args, check=False, timeout=200)
    assert done.returncode == exit_code, done
    return json.loads(done.stdout)


def order(nodes: list[Node], exit_code: int, *args: str) -> dict:
    """`rebootctl status` makes an agent read the lock, which saves the wait for its next poll."""
    command = f"rebootctl apply {FIX} {' '.join(args)} --timeout 3m --json > /root/result; echo $? > /root/code"
    nodes[0].script(f"rm -f /root/code; systemd-run --quiet --collect sh -c '{command.replace('$', '$$')}'")
    code = until("the order ends", lambda: each(nodes, Node.status) and nodes[0].read("/root/code"), 200, 1)
    assert int(code) == exit_code, (code, nodes[0].read("/root/result"))
    return json.loads(nodes[0].read("/root/result"))


def outcomes(result: dict) -> dict[str, str | None]:
    return {machine["name"]: machine["outcome"] for machine in result["machines"].values()}


def versions(nodes: list[Node]) -> list[str]:
    return [node.versions([FIX])[FIX] for node in nodes]
