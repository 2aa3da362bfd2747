"""RabbitMQ on three machines lives through their updates and reboots, and loses no acknowledged write. No machine goes
while a member is down or behind. A power cut in the hand-over leaves one leader, and nothing set.
"""

from lab import cluster_cases
from lab.clusters import RabbitMq
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    cluster = RabbitMq(lab)
    cluster_cases.run_all(cluster)
    administrators_work_is_respected(cluster)


def administrators_work_is_respected(cluster: RabbitMq) -> None:
    """A restart would end their maintenance mode, and take a shrunk queue's quorum."""
    first, _, last = cluster.nodes
    last.run("rabbitmq-upgrade", "drain")
    for node in (first, last):
        assert f"rabbit@{last.name} is under maintenance" in (said := cluster.objection(node)), said
    last.run("rabbitmq-upgrade", "revive")
    first.run("rabbitmq-queues", "shrink", f"rabbit@{last.name}")
    assert "a queue cannot do without this node" in (said := cluster.objection(first)), said
    assert not (said := cluster.objection(last)), said
