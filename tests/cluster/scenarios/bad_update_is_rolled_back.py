"""An update whose service does not start stops at the first node: the group is halted, the node goes back
to exactly the packages from before, is healthy on them, and gives its slot back. It never tries the update
again; the others never do. An admin can let it be tried again, and it waits for the halted group then. After a better
one and `resume` all go on.
"""

from lab import machine_state
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import always, until

GOOD = {"lab-tool": Kind.PLAIN, "lab-app": Kind.SERVICE, "lab-kernel": Kind.REBOOT}
BAD = GOOD | {"lab-app": Kind.BAD_SERVICE}


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    nodes = lab.fleet(GOOD, containers=False)
    each(nodes, lambda node: lab.configure(node, verify_timeout="15s"))
    before = {node.name: machine_state.capture(node) for node in nodes}
    with lab.observe(nodes) as observer:
        lab.offer("2.0", BAD)
        halt = until("the group is halted", lambda: lab.etcd.slots().get("halt"), 120, 0.3)
        lab.say(f"halted by {halt['by']}: {halt['reason']}")
        first = next(node for node in nodes if node.name == halt["by"])
        assert "lab-app.service" in halt["reason"], halt
        assert "lab-app 2.0, which this update has installed" in halt["reason"], halt
        until("the node gives its slot back", lambda: not lab.etcd.slots()["holders"], 150, 0.3)
        assert on(first, "1.0", GOOD), first.versions(GOOD)
        before[first.name].assert_restored()
        assert first.run("systemctl", "is-active", "lab-app.service").stdout.strip() == "active"
        # The next check is offered the same again.
        until("it says why not", lambda: "lab-app" in first.rebootctl("explain").stdout, 30, 0.3)

        seen = {node.name: lab.checks(node) for node in nodes}
        always(
            "nobody tries it again",
            lambda: all(on(node, "1.0", GOOD) for node in nodes) and not lab.etcd.slots()["holders"],
            lambda: all(lab.checks(node) >= seen[node.name] + 2 for node in nodes),
        )
        allow(first)
    observer.check()
    assert observer.went_out() == [first.name], observer.went_out()

    lab.offer("2.1", GOOD)
    for node in nodes:
        node.look()
    first.rebootctl("resume")
    lab.wait_updated(nodes, "2.1", GOOD, 180)


def allow(node: Node) -> None:
    """Lets the plan that failed be tried again, by the name that `explain` has for it."""
    (plan,) = node.state()["denied"]
    refused = node.rebootctl("allow", "web:1", check=False)
    assert refused.returncode == 1, refused
    assert f"denied: plan {plan[:12]}" in refused.stderr, refused.stderr
    assert f"`rebootctl allow {plan[:12]}`" in node.rebootctl("explain").stdout
    said = node.rebootctl("allow", plan[:12]).stdout
    assert f"plan {plan[:12]}" in said and "lab-app 2.0 (on all machines)" in said, said
    until("it is staged again", lambda: (node.status()["staged"] or {}).get("id") == plan, 60, 0.3)
    assert not node.state()["denied"]
