"""On a single machine that was set up with `init --yes`, only evidence decides about a version. A kill from outside, or a
service that a person has stopped, holds no fix back. A full disk excuses a version only once. A lost port stays an incident
until it is back or accepted, and a repair by hand is recognised.
"""

from __future__ import annotations

import re
import time

from lab.base import SUITE
from lab.failures import Machines, count_unpacked, has_settled_on, status_text, unit_state
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import SERVICE_UNIT
from lab.wait import always

from .patching_goes_on import reboot
from .unrelated_trouble import Server

START_APP = "touch /run/lab-start-app"


def scenario(lab: Lab) -> None:
    Machines(lab, [Server(lab).node]).run(
        killed_script_is_tried_again,
        killed_service_is_tried_again,
        stopped_service_fails_no_update,
        stopped_service_fails_no_script,
        conflict_during_the_installation,
        conflict_during_the_health_check,
        version_fills_the_disk,
        downgrade_is_a_repair,
        status_names_the_remaining_obstacle,
        lost_port_is_accepted,
        lost_port_comes_back,
    )


def login_line(node: Node) -> str:
    return node.run("/etc/update-motd.d/95-lockkeeper", check=False).stdout.strip()


def start_own_service(machines: Machines, node: Node, name: str, start: str) -> None:
    """Enables and starts a service that belongs to no package."""
    path = f"/etc/systemd/system/{name}.service"
    machines.defer(f"systemctl disable --now {name}; rm {path}")
    node.write(path, SERVICE_UNIT.format(name=name, start=start))
    node.script(f"systemctl daemon-reload; systemctl enable --now {name}")


def await_end_of_cycle(machines: Machines, node: Node) -> str:
    """Offers the archive's update. Returns how its first cycle has ended, or `failed` if the machine stays out of service."""
    before = node.state().get("last")
    machines.offer(node)

    def stays_failed() -> bool:
        """A rollback passes through that phase too."""
        if node.phase() != "failed":
            return False
        time.sleep(2)
        return node.phase() == "failed"

    machines.wait("the cycle ends", lambda: node.state().get("last") != before or stays_failed(), 60)
    return "failed" if node.phase() == "failed" else node.state()["last"]["ended"]


def killed_script_is_tried_again(machines: Machines, node: Node) -> None:
    name = "lab-fix"
    machines.lab.repo.custom(name, "1.0")
    machines.install([node], name)
    machines.lab.repo.custom(name, "2.0", postinst="if [ ! -e /var/lab-script.pid ]; then echo $$ > /var/lab-script.pid; exec sleep 60; fi")
    machines.offer(node)
    machines.wait("the postinst runs", lambda: node.read("/var/lab-script.pid"))
    node.script("kill -KILL $(cat /var/lab-script.pid)")
    machines.await_rollback(node, name)
    machines.wait("the fix is installed in a second attempt", lambda: has_settled_on(node, name, "2.0"), 20, checking=[node])
    machines.wait("the quarantine is empty", lambda: not machines.quarantined(), 15, checking=[node])


def killed_service_is_tried_again(machines: Machines, node: Node) -> None:
    """The service is killed after its update was confirmed. It has no `Restart=`."""
    name = "lab-worker"
    machines.build_service(name, "1.0")
    machines.install([node], name)
    machines.build_service(name, "2.0")
    assert await_end_of_cycle(machines, node) == "done", machines.describe()
    node.script(f"kill -KILL $(systemctl show -P MainPID {name})")
    machines.await_rollback(node, name)
    machines.wait("the version is installed in a second attempt", lambda: has_settled_on(node, name, "2.0"), 20, checking=[node])
    node.look()
    assert unit_state(node, name) == "active", machines.describe()
    assert machines.quarantined() == {name}, f"a version that has failed late is lifted before it has run for a day{machines.describe()}"


def stopped_service_fails_no_update(machines: Machines, node: Node) -> None:
    """Debian's scripts try to start nginx, whose port another server has taken."""
    machines.defer("systemctl mask --now nginx")
    node.script("systemctl unmask nginx")
    version = machines.add_raised(SUITE, "nginx", "nginx-common")
    node.script("systemctl enable --now nginx; systemctl stop nginx")
    start_own_service(machines, node, "other-server", "/usr/bin/busybox httpd -f -p 80 -h /srv")
    machines.wait("the other server has port 80", lambda: machines.lab.net.answers(node.address, 80))

    ended = await_end_of_cycle(machines, node)
    assert ended == "done" and on(node, version, ["nginx", "nginx-common"]), f"the cycle has ended as {ended}{machines.describe()}"
    assert "Address already in use" in node.journal("-u", "nginx"), "no script has tried to start nginx"
    assert (unit_state(node, "nginx"), unit_state(node, "other-server")) == ("inactive", "active"), machines.describe()
    node.look()
    assert node.rebootctl("healthy", check=False).returncode == 0, machines.describe()
    assert "nginx" not in login_line(node), login_line(node)
    assert not machines.quarantined() and not node.status()["locks"][0]["halt"], machines.describe()


def stopped_service_fails_no_script(machines: Machines, node: Node) -> None:
    """The postinst has debhelper's line for init scripts, which fails if the service does not start."""
    name = "lab-strict"

    def build(version: str, more: str = "") -> None:
        unit = SERVICE_UNIT.format(name=name, start=f"/bin/sleep infinity\nExecStartPre=/usr/bin/test ! -e /run/{name}")
        postinst = f"systemctl daemon-reload\nsystemctl enable -q {name}\ninvoke-rc.d {name} restart || exit 1\n{more}"
        machines.lab.repo.files(name, version, {f"/lib/systemd/system/{name}.service": unit.encode()}, postinst=postinst)

    machines.defer(f"systemctl disable --now {name}")
    build("1.0")
    machines.install([node], name)
    node.script(f"systemctl stop {name}; touch /run/{name}")
    build("2.0")
    assert await_end_of_cycle(machines, node) == "done" and has_settled_on(node, name, "2.0"), machines.describe()
    assert not machines.quarantined() and not node.script("dpkg --audit"), machines.describe()

    build("3.0", "exit 1")
    assert await_end_of_cycle(machines, node) == "rolled-back" and has_settled_on(node, name, "2.0"), machines.describe()
    assert machines.quarantined() == {name} and not node.script("dpkg --audit"), machines.describe()


def update_with_conflict(machines: Machines, node: Node, name: str, victim: str, timer: str = "") -> None:
    """systemd stops `victim` for the new unit's `Conflicts=`. That service has no port whose loss would fail the update."""
    start_own_service(machines, node, victim, "/usr/bin/sleep infinity")
    machines.lab.repo.custom(name, "1.0")
    machines.install([node], name)
    units = {f"{name}.service": f"[Unit]\nConflicts={victim}.service\n[Service]\nExecStart=/usr/bin/sleep infinity\n"}
    if timer:
        units[f"{name}.timer"] = f"[Timer]\n{timer}\nAccuracySec=1ms\n"
    files = {f"/lib/systemd/system/{unit}": text.encode() for unit, text in units.items()}
    start, stop = (f"systemctl {verb} {' '.join(units)}" for verb in ("start", "stop"))
    machines.lab.repo.files(name, "2.0", files, postinst=f"systemctl daemon-reload; {start}", prerm=stop)
    ended = await_end_of_cycle(machines, node)
    assert f"Stopped {victim}" in node.journal("-u", victim), "systemd has not stopped the service"
    assert ended != "done" or unit_state(node, victim) == "active", f"the update is healthy without {victim}{machines.describe()}"


def conflict_during_the_installation(machines: Machines, node: Node) -> None:
    update_with_conflict(machines, node, "lab-rival", "mailer")


def conflict_during_the_health_check(machines: Machines, node: Node) -> None:
    """A timer starts the new unit again after lockkeeper has restored the service. At that time, a person's stop would be respected."""
    machines.configure('verify.settle = "6s"\n')
    update_with_conflict(machines, node, "lab-challenger", "indexer", timer="OnUnitInactiveSec=3s")


def version_fills_the_disk(machines: Machines, node: Node) -> None:
    """The first failure may be the machine's fault. The second began with an empty disk, so it is the version's."""
    name, mount = "lab-spooler", "/srv/spool"
    machines.defer(f"umount {mount}")
    node.script(f"mkdir -p {mount}; mount -t tmpfs -o size=64m tmpfs {mount}")
    machines.build_service(name, "1.0")
    machines.install([node], name)
    machines.build_service(name, "2.0", f"cat /dev/zero > {mount}/queue")
    machines.offer(node)
    machines.await_rollback(node, name)
    machines.wait(f"the status says that {mount} is full", lambda: mount in (text := status_text(node)) and "full" in text, 10)
    assert machines.quarantined() == {name}, machines.describe()
    end = time.monotonic() + 5
    always("the machine waits for room", lambda: count_unpacked(node, name, "2.0") == 1, lambda: time.monotonic() > end)

    node.script(f"rm {mount}/queue")
    machines.wait("the version is tried once more", lambda: count_unpacked(node, name, "2.0") == 2, 20, checking=[node])
    machines.await_rollback(node, name, 2)
    node.script(f"rm {mount}/queue")

    def assert_no_third_attempt() -> None:
        assert count_unpacked(node, name, "2.0") == 2, f"the version is tried a third time{machines.describe()}"

    machines.install_unrelated_update([node], assert_no_third_attempt)
    assert machines.quarantined() == {name}, machines.describe()


def fail_without_rollback(machines: Machines, node: Node, broken: str, good: str) -> None:
    """Leaves the machine out of service, after an update of two packages in which the postinst of `broken` has failed."""
    machines.configure('packages.on_failure = "stay"\n')
    for name in (broken, good):
        machines.lab.repo.custom(name, "1.0")
    machines.install([node], broken, good)
    machines.lab.repo.custom(broken, "2.0", postinst='[ "$1" != configure ]')
    machines.lab.repo.custom(good, "2.0")
    assert await_end_of_cycle(machines, node) == "failed", machines.describe()


def downgrade(node: Node, broken: str, good: str) -> None:
    node.script(f"DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=60 --allow-downgrades install {broken}=1.0")
    assert node.versions([broken, good]) == {broken: "1.0", good: "2.0"}, node.versions([broken, good])


def downgrade_is_a_repair(machines: Machines, node: Node) -> None:
    broken, good = "lab-php", "lab-curl"
    fail_without_rollback(machines, node, broken, good)
    downgrade(node, broken, good)
    machines.wait("the machine returns to service", lambda: node.phase() == "steady" and not node.status()["locks"][0]["halt"], 20)
    assert node.versions([broken, good]) == {broken: "1.0", good: "2.0"}, node.versions([broken, good])


def status_names_the_remaining_obstacle(machines: Machines, node: Node) -> None:
    """A service crashes while the machine is out of service, so the reason of the failure cannot name it."""
    broken, good = "lab-ruby", "lab-wget"
    start_own_service(machines, node, "billing", "/usr/bin/sleep infinity")
    fail_without_rollback(machines, node, broken, good)
    node.script("kill -SEGV $(systemctl show -P MainPID billing)")
    downgrade(node, broken, good)
    machines.wait("the status names billing.service", lambda: "billing.service" in status_text(node), 20)
    assert node.phase() == "failed", machines.describe()
    node.script("systemctl restart billing")
    machines.wait("the machine returns to service", lambda: node.phase() == "steady", 20)


def lose_port(machines: Machines, node: Node, library: str, port: int) -> None:
    """Like pm2 with an app that was not saved, a supervisor forgets its child when it is restarted for a library."""
    preload = machines.build_library(library, "1.0")
    machines.install([node], library)
    loop = f"while sleep 0.5; do if rm /run/lab-start-app 2> /dev/null; then busybox httpd -f -p {port} -h /srv & fi; done"
    start_own_service(machines, node, f"supervisor-of-{library}", f"/bin/sh -c '{loop}'\n{preload}")
    node.script(START_APP)
    machines.wait("the app listens", lambda: machines.lab.net.answers(node.address, port))
    machines.build_library(library, "2.0")
    machines.offer(node)
    machines.wait("the update is rolled back", lambda: count_unpacked(node, library, "1.0"))
    machines.wait("the update is installed again", lambda: has_settled_on(node, library, "2.0"), checking=[node])
    assert_port_is_missed(machines, node, library, port)


def assert_port_is_missed(machines: Machines, node: Node, library: str, port: int) -> None:
    node.look()
    machines.wait(f"the login line and the status name port {port}", lambda: all(names_port(node, port)), 10)
    assert machines.quarantined() == {library}, machines.describe()


def await_end_of_incident(machines: Machines, node: Node, port: int) -> None:
    machines.wait(f"neither the login line nor the status names port {port}", lambda: not any(names_port(node, port)), 15)
    machines.wait("the quarantine is empty", lambda: not machines.quarantined(), 15, checking=[node])


def names_port(node: Node, port: int) -> list[bool]:
    """Whether the login line and the status have this port."""
    return [bool(re.search(rf"\b{port}\b", text)) for text in (login_line(node), status_text(node))]


def lost_port_is_accepted(machines: Machines, node: Node) -> None:
    library, port = "lab-libuv", 3001
    lose_port(machines, node, library, port)
    node.rebootctl("accept", "--reason", "the app is no longer needed")
    await_end_of_incident(machines, node, port)


def lost_port_comes_back(machines: Machines, node: Node) -> None:
    """Before that, a further update and a reboot each take a baseline without the port."""
    library, port = "lab-libstdc", 3002
    lose_port(machines, node, library, port)
    machines.install_unrelated_update([node])
    assert_port_is_missed(machines, node, library, port)
    reboot(node)
    machines.wait("the reboot's cycle ends", lambda: node.phase() == "steady" and node.status())
    assert_port_is_missed(machines, node, library, port)

    node.script(START_APP)
    machines.wait("the app listens again", lambda: machines.lab.net.answers(node.address, port))
    node.look()
    await_end_of_incident(machines, node, port)
