"""One node is the canary of two others: they install an update only after the canary has been healthy with it
for the soak time. A bad one stops at the canary, and nobody follows; a better one goes round.
"""

from lab import machine_state
from lab.fleet import Lab, each, on
from lab.repo import Kind
from lab.wait import always, until

GOOD = {"lab-tool": Kind.PLAIN, "lab-app": Kind.SERVICE}
BAD = GOOD | {"lab-app": Kind.BAD_SERVICE}


def scenario(lab: Lab) -> None:
    nodes = lab.fleet(GOOD, containers=False)
    canary, *followers = nodes
    lab.configure(canary, group="canary", canary="publish = true", verify_timeout="15s")
    each(followers, lambda node: lab.configure(node, canary='follow = "canary"\nsoak = "20s"'))
    until("the canary has told what it has", lambda: lab.etcd.keys("/groups/canary/verified/"), 60, 0.5)

    lab.offer("2.0", GOOD)
    until("the canary has the update", lambda: on(canary, "2.0", GOOD), 120, 0.3)
    assert all(on(node, "1.0", GOOD) for node in followers), "nobody was quicker than the canary"
    until("a follower says what it waits for", lambda: waits(followers[0]), 40, 0.3)
    said = followers[0].rebootctl("plan").stdout
    assert "lab-app" in said and "canary has verified 2.0" in said, said
    lab.wait_updated(followers, "2.0", GOOD, 180)

    before = machine_state.capture(canary)
    lab.offer("3.0", BAD)
    until("the canary is halted", lambda: lab.etcd.group("canary")[0].get("halt"), 120, 0.3)
    until("the canary went back", lambda: on(canary, "2.0", GOOD) and not lab.etcd.group("canary")[0]["holders"], 120, 0.5)
    before.assert_restored()
    seen = {node.name: lab.checks(node) for node in followers}
    always(
        "nobody follows",
        lambda: all(on(node, "2.0", GOOD) for node in followers),
        lambda: all(lab.checks(node) >= seen[node.name] + 4 for node in followers),
    )
    why = followers[0].status()["kept_back"]
    assert why and all("canary is halted" in kept["text"] for kept in why), why

    lab.offer("3.1", GOOD)
    canary.rebootctl("resume")
    canary.look()
    lab.wait_updated(nodes, "3.1", GOOD, 240)

    # The canary and the archive move on before a follower installs a version that it has staged.
    late = followers[0]
    late.run("systemd-run", "--unit=lab-busy", "systemd-inhibit", "--what=shutdown", "sleep", "infinity")
    lab.offer("4.0", GOOD)
    until("the follower has staged it", lambda: len((late.status()["staged"] or {}).get("packages", [])) == len(GOOD), 120, 0.5)
    canary.run("apt-mark", "hold", "lab-tool")
    for name in GOOD:
        lab.repo.lose(name, "4.0")
    lab.offer("4.1", GOOD)
    until("the canary has moved on", lambda: on(canary, "4.1", ["lab-app"]) and canary.phase() == "steady", 120, 0.3)
    late.look()
    late.run("systemctl", "stop", "lab-busy.service")
    late.look()
    until("the follower has the staged version", lambda: on(late, "4.0", ["lab-tool"]), 120, 0.3, late.status)
    until("it says that it is behind", lambda: late.explain()["verdict"]["code"] == "canary-waits", 120, 0.3, late.explain)

    # No canary has this package, so nothing would ever end the wait for it.
    lab.offer("1.0", {"lab-own": Kind.PLAIN})
    lab.install([late], ["lab-own"])
    lab.offer("2.0", {"lab-own": Kind.PLAIN})
    until("it needs a person", lambda: late.explain()["verdict"]["code"] == "update-waits", 120, 0.3, late.explain)
    assert "no machine of canary has lab-own" in late.explain()["verdict"]["text"], late.explain()
    late.script("dpkg --purge lab-own")

    # The canary is gone, as etcd shows it a minute later; the other follower has misspelt its group.
    canary.script(f"systemctl stop lockkeeperd; etcdctl del /lockkeeper/v1/alive/{canary.id}")
    lab.configure(followers[1], canary='follow = "canaries"')
    for node in followers:
        until("it says so", lambda n=node: n.explain()["verdict"]["code"] == "canary-silent", 30, seen=node.explain)
        assert "canary-silent" in node.rebootctl("doctor", check=False).stdout


def waits(node) -> bool:
    """Is something kept back until the canary has had it for the soak time?"""
    return any("may be installed at" in kept["text"] for kept in node.status()["kept_back"])
