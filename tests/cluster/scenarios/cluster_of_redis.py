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
    settings_that_would_stop_writes_are_named(cluster)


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
