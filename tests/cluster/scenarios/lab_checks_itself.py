"""The lab notices what it is there to notice: a reboot, a power cut, two nodes out of service at once, and a changed disk."""

import contextlib
import os
import re
from unittest import mock

from lab import base, host, machine_state
from lab.cli import REPOSITORY
from lab.fleet import Lab
from lab.node import Node, is_first_process
from lab.observer import DOWN, DRAINING, IN_SERVICE, Observer
from lab.wait import until

# Commands, and the difference that each makes.
CHANGES = {
    "echo >> /usr/bin/zcat": "/usr/bin/zcat",
    "chmod u-s /usr/bin/passwd": "/usr/bin/passwd",
    "chgrp adm /usr/share/doc/apt": "/usr/share/doc/apt",
    "setcap cap_net_raw+p /usr/bin/sleep": "/usr/bin/sleep",
    "ln -sfn bash /usr/bin/sh.lab": "/usr/bin/sh.lab",
    "rm -r /usr/share/doc/sed": "/usr/share/doc/sed",
    "rm /etc/issue; mkdir /etc/issue": "/etc/issue",
    "touch /opt/new": "/opt/new",
    "chmod 700 /var/log/nginx": "/var/log/nginx",
    "echo >> /var/lib/dpkg/info/apt.postinst": "/var/lib/dpkg/info/apt.postinst",
    "echo jq hold | dpkg --set-selections": "/var/lib/dpkg/status: jq:*",
    "dpkg-divert --no-rename /usr/bin/jq": "/var/lib/dpkg/diversions: /usr/bin/jq",
}
NO_CHANGES = "cp -a /usr/bin/tar /tmp/tar; mv /tmp/tar /usr/bin/tar; touch /usr/share/doc/tar/* /var/log/new; ldconfig"


def scenario(lab: Lab) -> None:
    dead_build_deletes_nothing_of_the_host(lab)
    one, two = lab.boot(["web-1", "web-2"], members=1, with_workloads=False, fresh=True)
    for number, node in enumerate((one, two)):
        node.id = f"{number:032x}"
    exited_process_is_skipped(one)
    links_stay_inside(lab, one)
    changes_are_seen(two)

    with lab.observe([one, two]) as observer:
        one.script("systemctl reboot", check=False)
        sees(observer, one, DOWN)
        sees(observer, one, IN_SERVICE)
        two.power_cut()
        sees(observer, two, DOWN)
        two.start()
        sees(observer, two, IN_SERVICE)
        announce(one, "draining")
        sees(observer, one, DRAINING)
        announce(one, "in-service")
        sees(observer, one, IN_SERVICE)
    observer.check()
    assert observer.went_out() == [one.name, two.name, one.name], observer.went_out()
    assert (observer.boots(one), observer.boots(two)) == (1, 1)
    assert one.journal("--list-boots").count("\n") >= 2

    with lab.observe([one, two]) as observer:
        announce(one, "draining")
        sees(observer, one, DRAINING)
        two.script("systemctl stop lab-web.service")
        sees(observer, two, DOWN)
    assert len(observer.violations) == 1, observer.violations
    try:
        observer.check()
    except AssertionError as error:
        assert "2 nodes out of service" in str(error), error
    else:
        raise AssertionError("the observer did not complain about two nodes out of service")


def dead_build_deletes_nothing_of_the_host(lab: Lab) -> None:
    """mmdebstrap mounts the host's /dev/shm in the new base. Here a stand-in mounts its own directory there, and dies."""
    builder, cache = lab.dir / "builder/mmdebstrap", lab.dir / "bases"
    builder.parent.mkdir()
    builder.write_text(
        '#!/bin/sh -e\nuntil [ "${1%.partial}" != "$1" ]; do shift; done\n'
        'mkdir -p "$1/dev/shm"; mount --bind "${0%/*}" "$1/dev/shm"; echo "I: mounted"; kill -KILL $$\n'
    )
    builder.chmod(0o755)
    said: list[str] = []
    path = f"{builder.parent}:{os.environ['PATH']}"
    with mock.patch.object(base, "CACHE", cache), mock.patch.dict(os.environ, PATH=path), contextlib.suppress(SystemExit):
        base.base(said.append)
    assert said[-1] == "  mounted", said
    assert builder.exists(), "the base was removed with the host's files in it"
    assert not list(cache.glob("*.partial"))


def exited_process_is_skipped(node: Node) -> None:
    """The search for a node's PID 1 goes past a process that has exited since it was listed."""
    exited = host.command("sh", "-c", "echo $$").stdout.strip()
    assert [is_first_process(pid) for pid in (exited, str(node.leader))] == [False, True]


def links_stay_inside(lab: Lab, node: Node) -> None:
    """A node's links to absolute paths, or above its root, lead to the node's files and not to the host's."""
    target = lab.dir / "link-target"
    target.mkdir()
    node.script(f"ln -s {target}/a /srv/file; ln -s {target} /srv/directory; ln -s {'../' * 20}{target}/c /srv/upwards")
    for link, name in (("/srv/file", "a"), ("/srv/directory/b", "b"), ("/srv/upwards", "c")):
        node.write(link, name)
        assert not list(target.iterdir()), f"{link} was written to the host"
        assert node.read(link) == node.read(f"{target}/{name}") == name


def changes_are_seen(node: Node) -> None:
    """The comparison of a node with its earlier state finds each kind of change, and excludes what the manual says."""
    node.script("ln -s dash /usr/bin/sh.lab")
    before = machine_state.capture(node)
    node.script("\n".join([*CHANGES, NO_CHANGES]))
    found = before.differences()
    assert len(found) == len(CHANGES), machine_state.report(found)
    before.assert_restored(*CHANGES.values())

    section = (REPOSITORY / "tests/cluster/README.md").read_text().split("### What is compared")[1].split("\n#")[0]
    documented = re.findall("`(.*?)`", "".join(re.findall(r"^\|(.*?)\|", section, re.MULTILINE)))
    assert documented == machine_state.EXCLUDED + machine_state.DATABASES, documented


def sees(observer: Observer, node: Node, state: str) -> None:
    """Waits until the observer sees a node in this state."""
    until(f"{node.name} is seen {state}", lambda: observer.state(node) == state, 60, 0.02)


def announce(node: Node, word: str) -> None:
    """Writes the node's service key, as the agent does."""
    node.script(f"ETCDCTL_API=3 etcdctl put /lockkeeper/v1/service/{node.id} {word}")
