"""A job of `at` is waited for. An update that breaks the app of a restart loop is rolled back. Firewall rules that were never
saved are named before a reboot, and their loss blames no update.
"""

from __future__ import annotations

from lab import archives
from lab.base import SUITE
from lab.fleet import Lab, on
from lab.repo import SERVICE_UNIT
from lab.single import SingleServer

APP, COPY, LOOP = "/srv/app", "/srv/copy", "/srv/loop"
SCRIPTS = {
    APP: "#!/bin/sh\n! grep -qs 3.0 /etc/lab-tool.conf || exit 1\nwhile sleep 2; do :; done\n",
    COPY: "#!/bin/sh\nuntil [ -e /run/lab-end ]; do sleep 0.5; done\n",
    LOOP: f"#!/bin/sh\nwhile true; do {APP}; sleep 2; done\n",
}


def scenario(lab: Lab) -> None:
    lab.repo.pose_as_debian("bookworm")
    [node] = lab.boot(["server"], members=0, with_workloads=False)
    lab.repo.add(archives.download(SUITE, "at", lab.dir))
    for path, text in SCRIPTS.items():
        node.write(path, text, 0o755)
    node.write("/etc/systemd/system/loop.service", SERVICE_UNIT.format(name="loop", start=LOOP))
    node.script("systemctl enable --now loop")
    server = SingleServer(lab, node)
    lab.repo.custom("lab-tool", "1.0", conffile="1.0")
    server.init(["at", "lab-tool"])
    server.run(job_of_at_delays_the_cycle, broken_app_of_a_loop_is_rolled_back, unsaved_rules_blame_no_update)


def job_of_at_delays_the_cycle(server: SingleServer) -> None:
    node = server.node
    node.script(f"echo {COPY} | at now 2>&1")
    server.await_age(COPY)
    assert server.facts("program ") == {f"program root {APP}"}, server.processes()
    server.lab.repo.custom("lab-tool", "2.0", conffile="2.0")
    last = server.offer()
    server.await_wait_for_job(COPY, lambda: on(node, "1.0", ["lab-tool"]))
    node.script("touch /run/lab-end")
    server.await_end(last)


def broken_app_of_a_loop_is_rolled_back(server: SingleServer) -> None:
    server.await_age(APP)
    server.lab.repo.custom("lab-tool", "3.0", conffile="3.0", postinst="systemctl restart loop")
    assert f"program root {APP} no longer runs" in server.update("rolled-back")
    assert server.pids(APP), server.processes()
    server.lab.repo.replace_all([])


def unsaved_rules_blame_no_update(server: SingleServer) -> None:
    node, name, rule = server.node, "firewall ip filter", "iptables -A INPUT -p tcp --dport 8099 -j DROP"
    for entry in server.quarantine():
        node.rebootctl("quarantine", "lift", entry["id"])
    node.script(rule)
    assert "does not come back after a reboot" in server.finding(name)["text"]
    server.add_kernel()
    server.update()
    server.await_incident(name)
    node.script(rule)
    server.await_end_of_incident(name)
