"""A fortnight on three machines that install every day and reboot on Sundays. The first week's kernel is good. The second
is bad: the first machine finds that out days after its installation and rolls it back, and the others do not reboot into
it. One command then takes all into its successor.

The nodes share the host's clock, so a day passes when `reboot.when` moves on by a weekday.
"""

import datetime
import json

from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

KERNEL, TOOL, LIBRARY = "lab-kernel", "lab-tool", "lab-library"
BAD = "3.0"
RUNNING = "/run/lab-running-kernel"
DATABASE = f"""[Service]
ExecStartPre=/bin/sh -c '! grep -qx {BAD} {RUNNING}'
ExecStart=/usr/bin/sleep infinity
[Install]
WantedBy=multi-user.target
"""
# Day 1 is a Monday. Every other day but Sunday brings lab-tool. The library comes with the bad kernel, and again after it.
SPECIAL_DAYS = {2: {KERNEL: "2.0"}, 9: {KERNEL: BAD, LIBRARY: "9.0"}, 11: {LIBRARY: "11.0"}}


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    nodes = lab.boot(["web-1", "web-2", "web-3"], members=3, with_workloads=False)
    offer(lab, {KERNEL: "1.0", TOOL: "0.0", LIBRARY: "0.0"})
    lab.install(nodes, ["lockkeeper", KERNEL, TOOL, LIBRARY])
    for node in nodes:
        node.write("/etc/tmpfiles.d/lab.conf", f"C {RUNNING} - - - - /usr/share/{KERNEL}/version\n")
        node.write("/etc/systemd/system/db.service", DATABASE)
        node.write("/etc/lockkeeper/hooks.d/in-service/count", "#!/bin/sh\necho >> /var/log/cycles\n", 0o755)
        node.script("systemd-tmpfiles --create lab.conf; systemctl enable -q --now db")
    begin_day(nodes, 1)
    each(nodes, lambda node: lab.configure(node, verify_timeout="10s", settle="1s"))
    with lab.observe(nodes) as observer:
        week(lab, nodes, 1, boots=1)
        begin_day(nodes, 7)
        until("all run the good kernel", lambda: all(runs(node, "2.0") for node in nodes) and lab.at_rest(), 120, 0.5)
        lab.say("Sunday: all have rebooted")
        week(lab, nodes, 8, boots=2)
        first = bad_sunday(lab, nodes)
        successor(lab, nodes, first)
    observer.check()


def offer(lab: Lab, versions: dict[str, str]) -> None:
    for name, version in versions.items():
        lab.repo.package(name, version, Kind.REBOOT if name == KERNEL else Kind.PLAIN)
    lab.publish()


def begin_day(nodes: list[Node], day: int) -> None:
    today = datetime.datetime.now(datetime.UTC)
    # Tomorrow counts as well on a Sunday, and is skipped on other days, so that midnight changes nothing.
    days = [0, 1] if day % 7 == 0 else [2 + day % 4]
    names = ",".join((today + datetime.timedelta(days=ahead)).strftime("%a") for ahead in days)
    for node in nodes:
        node.write("/etc/lockkeeper/conf.d/day.toml", f'reboot.when = "{names}"\n')
    for node in nodes:
        node.run("systemctl", "reload", "lockkeeperd.service")


def runs(node: Node, version: str) -> bool:
    return node.phase() == "steady" and on(node, version, [KERNEL]) and node.enter("cat", RUNNING, check=False).stdout.strip() == version


def week(lab: Lab, nodes: list[Node], monday: int, boots: int) -> None:
    cycles = [len(node.read("/var/log/cycles") or "") for node in nodes]
    for day in range(monday, monday + 6):
        begin_day(nodes, day)
        versions = SPECIAL_DAYS.get(day, {TOOL: f"{day}.0"})
        offer(lab, versions)
        for name, version in versions.items():
            lab.wait_updated(nodes, version, [name])
        lab.say(f"day {day}: {versions}")
    for node, before in zip(nodes, cycles, strict=True):
        node.look()
        assert node.boots == boots and len(node.read("/var/log/cycles") or "") == before + 6, f"{node.name} was drained for nothing"
        verdict = node.explain()["verdict"]
        assert verdict["code"] == "reboot-pending" and KERNEL in verdict["text"], verdict
    assert nodes[0].rebootctl("nodes", "--long").stdout.count("pending since") == len(nodes)


def bad_sunday(lab: Lab, nodes: list[Node]) -> Node:
    """Returns the machine that has tried the kernel."""
    begin_day(nodes, 14)
    halt = until("the group is halted", lambda: lab.etcd.slots().get("halt"), 120, 0.5)
    lab.say(f"Sunday: halted: {halt['reason']}")
    [first] = [node for node in nodes if node.boots > 2]
    until("it is back on the good kernel", lambda: not lab.etcd.slots()["holders"] and on(first, "2.0", [KERNEL]), 120, 0.5, first.explain)
    assert first.versions([TOOL, LIBRARY]) == {TOOL: "13.0", LIBRARY: "0.0"}, first.versions([TOOL, LIBRARY])
    assert first.script(f"systemctl is-active db; cat {RUNNING}").split() == ["active", "2.0"]

    first.rebootctl("resume")
    lab.wait_updated([first], "11.0", [LIBRARY])
    for node in (node for node in nodes if node is not first):
        until(f"{node.name} refuses to reboot", lambda n=node: "reboots wait" in json.dumps(n.verdicts()), 60, 0.5, node.verdicts)
        assert node.boots == 2
    assert on(first, "2.0", [KERNEL])
    lab.say("the others do not reboot into the quarantined version")
    return first


def successor(lab: Lab, nodes: list[Node], first: Node) -> None:
    begin_day(nodes, 15)
    offer(lab, {KERNEL: "4.0"})
    lab.wait_updated(nodes, "4.0", [KERNEL])
    assert not any(runs(node, "4.0") for node in nodes)
    # The machine that gives the order reboots, too.
    first.rebootctl("reboot", "--now", "--fleet", check=False)
    until("all run the successor", lambda: all(runs(node, "4.0") for node in nodes) and lab.at_rest(), 120, 0.5)
    boots = [node.boots for node in nodes]
    each(nodes, Node.look)
    assert json.loads(first.rebootctl("reboot", "--now", "--fleet", "--json").stdout)["outcome"] == "nothing-to-do"
    assert [node.boots for node in nodes] == boots, "a machine has rebooted without need"
