"""RabbitMQ on three machines lives through their updates and reboots, and loses no acknowledged write. No machine goes
while a member is down or behind. A power cut in the hand-over leaves one leader, and nothing set.
"""

from lab import cluster_cases
from lab.clusters import RabbitMq
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    cluster_cases.run_all(RabbitMq(lab), node_that_serves_in_part_is_named, lag_of_each_kind_is_found, administrators_work_is_respected)


def node_that_serves_in_part_is_named(cluster: RabbitMq) -> None:
    """`cluster_status` lists it as running."""
    first, _, last = cluster.nodes
    first.run("rabbitmqctl", "add_vhost", "shop")
    for harm, repair, reason in (
        ("""eval 'rabbit_vhost_sup_sup:stop_and_delete_vhost(<<"shop">>).'""", "delete_vhost shop", "the vhost shop is down"),
        ("suspend_listeners", "resume_listeners", "has suspended its listeners"),
        ("set_vm_memory_high_watermark 0.00001", "set_vm_memory_high_watermark 0.4", "Memory alarm"),
    ):
        last.script(f"rabbitmqctl {harm}")
        assert reason in (said := cluster.objection(first)) and f"rabbit@{last.name}" in said, said
        last.script(f"rabbitmqctl {repair}")


def lag_of_each_kind_is_found(cluster: RabbitMq) -> None:
    first, _, last = cluster.nodes
    name = 'rabbit_misc:r(<<"/">>, queue, <<"caf", 195, 169>>)'
    cluster.erlang(
        first, f'rabbit_amqqueue:declare({name}, true, false, [{{<<"x-queue-type">>, longstr, <<"stream">>}}], none, <<"lab">>).'
    )
    cluster.wait_well()
    with cluster.suspended(last, "whereis(ra_log_wal)"):
        cluster.wait_for_objection(first, f"rabbit@{last.name} does not get its entries to the disk")
    with cluster.suspended(last, "element(2, hd(supervisor:which_children(osiris_server_sup)))"):
        cluster.erlang(
            first, f'{{ok, Stream}} = rabbit_amqqueue:lookup({name}), osiris:write(amqqueue:get_pid(Stream), undefined, 1, <<"entry">>).'
        )
        cluster.wait_for_objection(first, rf"rabbit@{last.name} is 1 entries behind in the queue caf\?")
    cluster.wait_well()
    cluster.erlang(first, f'{{ok, Stream}} = rabbit_amqqueue:lookup({name}), rabbit_amqqueue:delete(Stream, false, false, <<"lab">>).')


def administrators_work_is_respected(cluster: RabbitMq) -> None:
    """A restart would end their maintenance mode, and take a shrunk queue's quorum."""
    first, _, last = cluster.nodes
    last.run("rabbitmq-upgrade", "drain")
    for node in (first, last):
        assert f"rabbit@{last.name} is under maintenance" in (said := cluster.objection(node)), said
    last.run("rabbitmq-upgrade", "revive")
    first.run("rabbitmq-queues", "shrink", f"rabbit@{last.name}")
    assert "the queue numbers in the vhost / cannot do without this node" in (said := cluster.objection(first)), said
    assert not (said := cluster.objection(last)), said
