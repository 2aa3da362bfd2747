"""A member of Patroni that copies its data after the reboot has as long as it needs, although systemd takes its service
as started. The same update has broken another service: its rollback waits for the copy.
"""

from lab.clusters import Cluster, Patroni
from lab.fleet import Lab, on
from lab.repo import Kind
from lab.wait import until

LOSE_DATA = f"[Service]\nExecStartPre=+sh -c 'rm /etc/lab-lose-data && rm -r {Patroni.DATA}; true'\n"


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    copy_outlasts_the_health_check(Patroni(lab))


def copy_outlasts_the_health_check(cluster: Cluster) -> None:
    lab, leader = cluster.lab, cluster.leader()
    node = next(node for node in cluster.nodes if node is not leader)
    for other in cluster.nodes:
        if other is not node:
            lab.configure(other, "off")
    lab.configure(node, verify_timeout="10s")
    node.rebootctl("hooks", "enable", "patroni")
    # The data of an empty cluster takes about a minute at this rate.
    node.script(f"""sed -i 's/^postgresql: {{/&"basebackup": {{"max-rate": "400k", "checkpoint": "fast"}}, /' {Patroni.CONFIG}""")
    node.write("/etc/systemd/system/patroni.service.d/lose-data.conf", LOSE_DATA)
    node.write("/etc/lab-lose-data", "")
    node.run("systemctl", "daemon-reload")
    boots = node.boots

    lab.offer("3.0", {"lab-kernel": Kind.REBOOT, "lab-app": Kind.BAD_SERVICE})

    def says_why() -> bool:
        verdict = node.explain()["verdict"]
        return verdict["code"] == "still-starting" and "is copying its data" in verdict["text"]

    until("it waits for the copy, and says so", says_why, 180, 1, node.explain)
    until("the update is rolled back", lambda: node.phase() == "steady" and not on(node, "3.0", ["lab-app"]), 400, 1, node.explain)
    first_boot = node.journal("-u", "patroni", "-b", str(boots + 1))
    assert "replica has been created using basebackup" in first_boot, first_boot
    cluster.wait_well()
