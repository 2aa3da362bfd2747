"""The crowded server takes 30 good updates, some with reboots, while it has orders, mail, cron jobs, changing bans and an idle
login. None is rolled back, there is no incident, and after each one every service works and the firewall blocks.

`LOCKKEEPER_CYCLES` sets another number of updates.
"""

from __future__ import annotations

import itertools
import os
import time

from lab.crowded import LIBRARY, PROGRAMS, CrowdedServer
from lab.failures import status_text
from lab.fleet import Lab, on
from lab.single import KERNEL

CYCLES = int(os.environ.get("LOCKKEEPER_CYCLES", "30"))
UPDATES = f"""
    {LIBRARY} nftables {KERNEL} libssl3 postfix cron libuv1 {KERNEL} php8.2-fpm supervisor ufw dovecot-core {KERNEL} zlib1g
    fail2ban apache2 openssh-server {KERNEL} postgresql-15 libexpat1
""".split()


def scenario(lab: Lab) -> None:
    # Otherwise each cycle would give the user who is logged in a minute's notice.
    server = CrowdedServer(lab, 'blockers.notice = "1s"\n')
    node = server.node
    expected = {f"program {user} {path}" for path, user in PROGRAMS.items()}
    with server.traffic() as done:
        for number, name in enumerate(itertools.islice(itertools.cycle(UPDATES), CYCLES), 1):
            with server.idle_login():
                # A cycle that knows no program could raise no alarm about one.
                server.await_age(*PROGRAMS)
                facts = server.facts("program ")
                assert facts == expected, f"{sorted(facts)}\n{server.processes()}"
                began, boots = time.monotonic(), node.boots
                update(server, name)
                assert name != KERNEL or node.boots > boots, "the machine has not rebooted"
                lab.say(f"{number}: {name} in {time.monotonic() - began:.0f} s{', with a reboot' if node.boots > boots else ''}")
                server.assert_all_works()
                node.look()
                server.assert_no_alarm()
                assert not any(path in status_text(node) + server.login_line() for path in PROGRAMS), status_text(node)
    reports = int(node.script("runuser -u www-data -- psql -Atd shop -c 'SELECT count(*) FROM reports'"))
    lab.say(f"{dict(done)}, {reports} cron jobs")
    assert len(done) == 4 and (reports or CYCLES < 3), "a part of the traffic has never worked"
    assert server.order() > 10000 + done["order"] and server.count_mail() >= done["send_mail"], "orders or mail were lost"


def update(server: CrowdedServer, name: str) -> None:
    before = server.node.versions([name])[name]
    server.lab.repo.replace_all([])
    if name == KERNEL:
        server.add_kernel()
    elif name == LIBRARY:
        server.add_library()
    else:
        server.add_raised(name)
    server.update(timeout=150)
    assert not on(server.node, before, [name]), f"{name} was not updated"
