"""In a fleet that was set up with `join`, a bad version reaches one machine, whatever its error says. It is lifted only after
the service that has failed was restarted with it, and works. A good etcd that has failed because its cluster was absent
reaches all machines.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from lab.bad_versions import SHORT_TIMES
from lab.base import SUITE
from lab.failures import Machines, count_unpacked, has_settled_on, status_text, unit_state
from lab.fleet import Lab, cycle_paused, each, on, wait_until_paused
from lab.node import Node
from lab.wait import PATIENCE, until

NEVER_RESTART = 'services.never = ["shop*"]\n'


def scenario(lab: Lab) -> None:
    lab.repo.pose_as_debian("bookworm")
    lab.publish()
    nodes = lab.boot(["web-1", "web-2", "web-3"], with_workloads=False)
    for node in nodes:
        node.write("/etc/lockkeeper/conf.d/50-short.toml", SHORT_TIMES)
    each(nodes, lambda node: node.rebootctl("join", "--endpoint", ",".join(lab.etcd.endpoints)))
    Machines(lab, nodes).run(
        error_text_acquits_no_version,
        untried_library_stays_quarantined,
        innocent_library_is_lifted_after_a_restart,
        module_fails_the_probe_again,
        absent_cluster_convicts_no_version,
    )


def containment_of(machines: Machines, name: str, second: Node) -> Callable[[], None]:
    """Returns the assertion that version 2.0 of the package is quarantined, and has never reached the second machine."""

    def assert_contained() -> None:
        assert not count_unpacked(second, name, "2.0"), f"{second.name} has unpacked {name} 2.0{machines.describe()}"
        assert name in machines.quarantined(), f"{name} 2.0 is not quarantined{machines.describe()}"

    return assert_contained


def error_text_acquits_no_version(machines: Machines, first: Node, second: Node, _third: Node) -> None:
    """The disk is fine. The new unit's own sandbox makes it read-only."""
    name, program = "lab-store", "date > /var/lib/lab-store.started"
    machines.build_service(name, "1.0", program)
    machines.install([first, second], name)
    machines.build_service(name, "2.0", program, "ProtectSystem=strict")
    machines.offer(first)
    machines.await_rollback(first, name)
    assert "Read-only file system" in first.journal("-u", name)
    machines.install_unrelated_update([second, first], containment_of(machines, name, second))
    assert count_unpacked(first, name, "2.0") == 1, f"{first.name} has tried the version again{machines.describe()}"


def fail_exempt_service(machines: Machines, first: Node, second: Node, service: str, library: str, broken: str) -> None:
    """Rolls back an update of a service in `services.never` and of its library. Of these two, `broken` is the cause."""
    machines.configure(NEVER_RESTART)
    preload = machines.build_library(library, "1.0")
    machines.build_service(service, "1.0", unit=preload, depends=library)
    machines.install([first, second], service, library)
    machines.build_library(library, "2.0", is_broken=broken == library)
    machines.build_service(service, "2.0", "exit 1" if broken == service else "", preload, library)
    machines.offer(first)
    machines.wait(f"{service} is rolled back", lambda: count_unpacked(first, service, "1.0"))
    machines.wait("both suspects are quarantined", lambda: machines.quarantined() == {service, library}, 10)


def await_advice_to_restart(machines: Machines, node: Node, service: str) -> None:
    machines.wait(f"the status asks for a restart of {service}", lambda: service in (text := status_text(node)) and "restart" in text, 10)


def untried_library_stays_quarantined(machines: Machines, first: Node, second: Node, _third: Node) -> None:
    """The old process stays healthy when the broken library is installed alone, because it never loads it."""
    service, library = "shop-east", "lab-libcart"
    fail_exempt_service(machines, first, second, service, library, broken=library)
    machines.install_unrelated_update([first, second], containment_of(machines, library, second))
    await_advice_to_restart(machines, first, service)
    assert unit_state(first, service) == unit_state(second, service) == "active", machines.describe()

    first.script(f"systemctl restart {service} || true")
    machines.wait("the status offers the rollback", lambda: "$ rebootctl rollback --now" in status_text(first), 20, checking=[first])
    first.rebootctl("rollback", "--now", "--yes", "--wait")
    assert on(first, "1.0", [library]) and unit_state(first, service) == "active", machines.describe()
    machines.wait("the service's own update arrives", lambda: has_settled_on(second, service, "2.0"), checking=[first, second])
    containment_of(machines, library, second)()


def innocent_library_is_lifted_after_a_restart(machines: Machines, first: Node, second: Node, _third: Node) -> None:
    service, library = "shop-west", "lab-libtax"
    fail_exempt_service(machines, first, second, service, library, broken=service)
    machines.wait("the library is installed alone", lambda: has_settled_on(first, library, "2.0"), checking=[first])
    machines.install_unrelated_update([first, second], containment_of(machines, library, second))
    await_advice_to_restart(machines, first, service)

    first.script(f"systemctl restart {service}")
    machines.wait("only the library is lifted", lambda: machines.quarantined() == {service}, 20, checking=[first])
    machines.wait("the second machine installs the library", lambda: has_settled_on(second, library, "2.0"), checking=[second])
    containment_of(machines, service, second)()


def module_fails_the_probe_again(machines: Machines, first: Node, second: Node, third: Node) -> None:
    """The service reads the module only at its start, and keeps running with a bad one. No replaced file asks for a restart."""
    service, module, loaded = "lab-site", "lab-module", "/run/lab-site.module"
    program = f"cp /usr/share/{module}/version {loaded}"
    machines.lab.repo.custom(module, "1.0")
    machines.build_service(service, "1.0", program, depends=module)
    machines.install([first, second, third], service, module)
    machines.configure(f'[[probe]]\nname = "site"\ncommand = ["/usr/bin/grep", "-qx", "1.0", "{loaded}"]\n')
    machines.lab.repo.custom(module, "2.0")
    machines.build_service(service, "2.0", program, depends=module)
    machines.offer(first)
    machines.wait("the module is quarantined", lambda: module in machines.quarantined())
    assert_contained = containment_of(machines, module, second)

    def has_found_the_cause() -> bool:
        assert_contained()
        has_failed_alone = count_unpacked(first, module, "1.0") > count_unpacked(first, service, "1.0")
        return has_failed_alone and has_settled_on(first, service, "2.0") and on(first, "1.0", [module])

    machines.wait("the module fails by itself, and the service is installed without it", has_found_the_cause, 120, checking=[first])
    machines.install_unrelated_update([first, second], assert_contained)
    assert on(first, "1.0", [module]), machines.describe()


def absent_cluster_convicts_no_version(machines: Machines, first: Node, *others: Node) -> None:
    """etcd finishes its start only with a quorum. The other members return during the rollback, so the old version seems better."""
    name, drop_in = "etcd-server", "/etc/systemd/system/etcd.service.d/timeout.conf"
    old = first.versions([name])[name]
    version = machines.add_raised(SUITE, name)
    machines.defer(f"rm -f {drop_in} /etc/lockkeeper/hooks.d/pre-apply/pause /etc/lab-pause")
    first.write(drop_in, f"[Service]\nTimeoutStartSec={10 * PATIENCE:.0f}s\n")
    # A file that is newer than etcd's process would be another explanation of the failure.
    first.script(f"touch --date='1 day ago' {drop_in}; systemctl daemon-reload")
    try:
        with cycle_paused(first):
            machines.offer(first)
            wait_until_paused(first)
            each(others, Node.power_cut)
        machines.wait("the new etcd is unpacked", lambda: count_unpacked(first, name, version))
        # Far longer than `verify.timeout`. The machine may also wait for its cluster instead of rolling back.
        end = time.monotonic() + 90 * PATIENCE
        machines.wait("the outage ends", lambda: count_unpacked(first, name, old) or time.monotonic() > end, 90)
    finally:
        for node in others:
            if not node.powered:
                node.start()
        each(others, Node.wait_up)
        until("etcd is healthy", machines.lab.etcd.healthy, 60, 1)
    machines.lab.say(f"  {first.name} has rolled back {count_unpacked(first, name, old)} time(s)")
    machines.wait("the first machine installs the good etcd", lambda: has_settled_on(first, name, version), checking=[first])
    machines.wait("the quarantine is empty", lambda: not machines.quarantined(), 20, checking=[first])
    machines.wait("the others follow", lambda: all(has_settled_on(node, name, version) for node in others), 90, checking=others)
