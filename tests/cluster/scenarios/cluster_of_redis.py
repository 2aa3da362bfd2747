"""Redis with Sentinel on three machines lives through their updates and reboots, and loses no acknowledged write. No machine
goes while a member is down or behind. A power cut in the hand-over leaves one master, and nothing set.
"""

import json

from lab import cluster_cases
from lab.clusters import PASSWORD, RedisSentinel
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    run_all(RedisSentinel(lab))


def run_all(cluster: RedisSentinel) -> None:
    cluster_cases.run_all(
        cluster,
        client_has_only_the_rights_of_redis,
        configuration_is_read_as_redis_does,
        settings_that_would_stop_writes_are_named,
    )


def client_has_only_the_rights_of_redis(cluster: RedisSentinel) -> None:
    """Its options come from files that Redis can write."""
    node, wrapper = cluster.nodes[0], f"/usr/local/bin/{cluster.product}-cli"
    node.write("/etc/lab-callers", "", 0o666)
    node.write(wrapper, f'#!/bin/sh\nid -un >> /etc/lab-callers\nexec /usr/bin/{cluster.product}-cli "$@"\n', 0o755)
    assert not (said := cluster.objection(node)), said
    node.path(wrapper).unlink()
    assert set(node.read("/etc/lab-callers").split()) == {cluster.product}


def configuration_is_read_as_redis_does(cluster: RedisSentinel) -> None:
    """With its rights, with its includes, and with keys in any case."""
    node, main, included = cluster.nodes[0], cluster.config, f"/etc/{cluster.product}/secret.conf"
    before = node.read(main)
    node.script(f"sed -i -E '/^(requirepass|masterauth|primaryauth)/d' {main}")
    node.script(f"echo 'INCLUDE /etc/{cluster.product}/secret*.conf' >> {main}")
    for key in ("REQUIREPASS", "masterauth", *(["primaryauth"] if cluster.product == "valkey" else [])):
        node.write(included, f"{key} {json.dumps(PASSWORD)}\n")
        assert not (said := cluster.objection(node)), said
    node.path(included).chmod(0o600)
    assert f"cannot read {included}" in (said := cluster.objection(node)), said
    node.path(main).write_text(before)


def settings_that_would_stop_writes_are_named(cluster: RedisSentinel) -> None:
    first = cluster.nodes[0]
    for key, value, default in (("min-replicas-to-write", 2, 0), ("replica-priority", 0, 100)):
        for node in cluster.nodes:
            cluster.redis(node, f"config set {key} {value}")
        cluster.wait_for_objection(first, key)
        for node in cluster.nodes:
            cluster.redis(node, f"config set {key} {default}")
    cluster.wait_well()
    first.script(f"{cluster.product}-cli -p 26379 sentinel set shop rename-command CONFIG no-such-command")
    cluster.wait_for_objection(first, "the command CONFIG is disabled")
