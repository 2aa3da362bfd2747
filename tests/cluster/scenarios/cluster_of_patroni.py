"""PostgreSQL under Patroni on three machines lives through their updates and reboots, and loses no acknowledged write. No
machine goes while a member is down or behind. A power cut in the hand-over leaves one leader, and nothing set.
"""

from lab import cluster_cases, manual
from lab.clusters import Patroni
from lab.fleet import Lab
from lab.wait import until


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    cluster = Patroni(lab)
    cluster_cases.run_all(cluster)
    stored_states_are_not_trusted(cluster)


def stored_states_are_not_trusted(cluster: Patroni) -> None:
    """In both cases, `patronictl list` shows a whole cluster."""
    leader = cluster.leader()
    cluster.sql(leader, "alter role replicator nologin")
    cluster.sql(leader, "select pg_terminate_backend(pid) from pg_stat_replication")
    said = cluster.objection(leader)
    assert "is not streaming" in said or "behind" in said, said
    cluster.sql(leader, "alter role replicator login")
    cluster.wait_well()

    for node in cluster.nodes:
        if node is not leader:
            node.run("systemctl", "stop", "etcd")
    until("the leader has stepped down", lambda: not cluster.leads(leader), 60, 1)
    for node in cluster.nodes:
        assert cluster.objection(node), node.name
