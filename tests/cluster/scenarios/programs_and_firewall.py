"""A cycle waits for a cron job, and brings back a firewall that its update has flushed. A program that a reboot would lose is
named before, and its loss is an incident for which no update is blamed.
"""

from __future__ import annotations

from lab import archives
from lab.base import SUITE
from lab.fleet import Lab, on
from lab.repo import SERVICE_UNIT
from lab.single import SingleServer
from lab.wait import until

PORT = 8099
BACKUP, WORKER, BOT = "/srv/backup", "/srv/worker", "/srv/bot"
IDLE = "#!/bin/sh\nwhile sleep 2; do :; done\n"
# A process manager: it starts one program at once, and another on request, each in a session of its own.
# The second is detached, because the child of a script counts as one that the script starts again.
MANAGER = f"#!/bin/sh\nsetsid {WORKER} &\nuntil rm /run/lab-bot 2> /dev/null; do sleep 0.5; done\nsetsid -f {BOT}\nwait\n"
UNITS = {
    "manager": "/srv/manager",
    "web": f"/usr/bin/busybox httpd -f -p 0.0.0.0:{PORT}",
    "netfilter-persistent": "/usr/sbin/iptables-restore /etc/rules\nType=oneshot\nRemainAfterExit=yes",
}


def scenario(lab: Lab) -> None:
    lab.repo.pose_as_debian("bookworm")
    [node] = lab.boot(["server"], members=0, with_workloads=False)
    # Older releases have a single package for cron.
    for name in ["sensible-utils", "cron", *({"cron-daemon-common"} & set(archives.package_names(SUITE, "cron-")))]:
        lab.repo.add(archives.download(SUITE, name, lab.dir))
    backup = "#!/bin/sh\nmv /etc/cron.d/backup /var/lab-begun\nuntil [ -e /run/lab-end ]; do sleep 0.5; done\n"
    for path, text in {BACKUP: backup, WORKER: IDLE, BOT: IDLE, "/srv/manager": MANAGER}.items():
        node.write(path, text, 0o755)
    node.write("/etc/cron.d/backup", f"* * * * * root {BACKUP}\n")
    node.write("/etc/rules", f"*filter\n-A INPUT -p tcp --dport {PORT} -j DROP\nCOMMIT\n")
    for name, start in UNITS.items():
        node.write(f"/etc/systemd/system/{name}.service", SERVICE_UNIT.format(name=name, start=start))
    node.script(f"systemctl enable --now {' '.join(UNITS)}")
    server = SingleServer(lab, node)
    lab.repo.custom("lab-tool", "1.0")
    server.init(["cron", "lab-tool"])
    server.await_age(WORKER)
    node.script("touch /run/lab-bot")
    until("the backup has begun", node.path("/var/lab-begun").exists, 70)

    # The ban in a table of its own is gone for good, and that is no fault.
    node.script("ip6tables -A INPUT -s 2001:db8::1 -j DROP")
    assert server.is_blocked(PORT)
    lab.repo.custom("lab-tool", "2.0", postinst="iptables --flush; ip6tables --flush")
    last = server.offer()
    server.await_wait_for_job(BACKUP, lambda: on(node, "1.0", ["lab-tool"]))
    node.script("touch /run/lab-end")
    server.await_end(last)
    assert on(node, "2.0", ["lab-tool"]) and server.is_blocked(PORT), "the firewall is gone"
    assert server.facts("firewall ") == {"firewall ip filter"}, server.facts()
    server.assert_no_alarm()

    server.await_age(BOT)
    assert server.facts("program ") == {f"program root {WORKER}", f"program root {BOT}"}, f"{server.facts()}\n{server.processes()}"
    assert WORKER not in server.finding(BOT)["text"]
    server.add_kernel()
    server.update()
    assert node.boots == 2 and server.pids(WORKER) and not server.pids(BOT), server.processes()
    server.await_incident(BOT)
    node.script("touch /run/lab-bot")
    until("it runs again", lambda: server.pids(BOT), 10)
    server.await_end_of_incident(BOT)
    server.assert_no_alarm()
