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
    cluster_cases.run_all(Patroni(lab), settings_of_the_switchover_are_respected, stored_states_are_not_trusted)


def settings_of_the_switchover_are_respected(cluster: Patroni) -> None:
    leader = cluster.leader()
    replicas = [node for node in cluster.nodes if node is not leader]
    control = ("patronictl", "-c", Patroni.CONFIG)
    leader.run(*control, "switchover", "--scheduled", "2099-01-01T00:00", "--force")
    cluster.wait_for_objection(leader, "a switchover is scheduled")
    leader.run(*control, "flush", "shop", "switchover")

    for node in replicas:
        node.script(f"echo 'tags: {{nofailover: true}}' >> {Patroni.CONFIG}; systemctl reload patroni")
    cluster.wait_for_objection(leader, "no replica may take over")
    for node in replicas:
        node.script(f"sed -i '$d' {Patroni.CONFIG}; systemctl reload patroni")

    leader.run(*control, "edit-config", "--set", "synchronous_mode=true", "--force")
    until("a replica is synchronous", lambda: "Sync Standby" in leader.run(*control, "list").stdout, 60, 2)
    with cluster.writing() as writes:
        boots = leader.boots
        leader.rebootctl("send-need-reboot")
        until("it has rebooted", lambda: leader.boots > boots and leader.phase() == "steady", 300, 1, leader.explain)
    assert cluster.leader() is not leader and not writes.lost, len(writes.lost)
    cluster.wait_well()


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
