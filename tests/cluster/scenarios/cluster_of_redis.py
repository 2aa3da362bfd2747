"""Redis with Sentinel on three machines lives through their updates and reboots, and loses no acknowledged write. No machine
goes while a member is down or behind. A power cut in the hand-over leaves one master, and nothing set.
"""

from lab import cluster_cases
from lab.clusters import RedisSentinel
from lab.fleet import Lab
from lab.wait import until


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    cluster = RedisSentinel(lab)
    cluster_cases.run_all(cluster)
    client_has_only_the_rights_of_redis(cluster)
    settings_that_would_stop_writes_are_named(cluster)


def client_has_only_the_rights_of_redis(cluster: RedisSentinel) -> None:
    """Its options come from files that Redis can write."""
    node, wrapper = cluster.nodes[0], "/usr/local/bin/redis-cli"
    node.write("/etc/lab-callers", "", 0o666)
    node.write(wrapper, '#!/bin/sh\nid -un >> /etc/lab-callers\nexec /usr/bin/redis-cli "$@"\n', 0o755)
    assert not (said := cluster.objection(node)), said
    node.path(wrapper).unlink()
    assert set(node.read("/etc/lab-callers").split()) == {"redis"}


def settings_that_would_stop_writes_are_named(cluster: RedisSentinel) -> None:
    first = cluster.nodes[0]

    def expect(reason: str) -> None:
        until(f"the hook says {reason}", lambda: reason in cluster.objection(first), 30, 2, lambda: cluster.objection(first))

    for key, value, default in (("min-replicas-to-write", 2, 0), ("replica-priority", 0, 100)):
        for node in cluster.nodes:
            cluster.redis(node, f"config set {key} {value}")
        expect(key)
        for node in cluster.nodes:
            cluster.redis(node, f"config set {key} {default}")
    cluster.wait_well()
    first.script("redis-cli -p 26379 sentinel set shop rename-command CONFIG no-such-command")
    expect("the command CONFIG is disabled")
