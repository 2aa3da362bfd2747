"""MariaDB Galera on three machines lives through their updates and reboots, and loses no acknowledged write. No machine goes
while a member is down or behind. A power cut in the hand-over leaves one leader, and nothing set.
"""

from lab import cluster_cases
from lab.clusters import Galera
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    cluster_cases.run_all(Galera(lab), desync_outlasts_a_restart, log_file_tells_of_the_others, own_settings_are_respected)


def desync_outlasts_a_restart(cluster: Galera) -> None:
    """A member that joins is not told the states of the others. It is told of their next change."""
    first, _, last = cluster.nodes
    with cluster.behind(last) as reason:
        cluster.wait_for_objection(first, reason)
        first.script("systemctl restart mariadb", timeout=300)
        cluster.wait_for_objection(first, f"{last.name} was not synced when MariaDB stopped here")
    cluster.wait_well()


def log_file_tells_of_the_others(cluster: Galera) -> None:
    """Also after its rotation. It is read only with the rights of MariaDB, and without it nothing is known."""
    first, _, last = cluster.nodes
    log = "/var/log/mysql/error.log"
    first.write("/etc/mysql/mariadb.conf.d/91-log.cnf", f"[mysqld]\nlog_error = {log}\n")
    first.script("install -d -o mysql /var/log/mysql; systemctl restart mariadb", timeout=300)
    cluster.wait_well()
    with cluster.behind(last) as reason:
        cluster.wait_for_objection(first, reason)
        first.script(f"mv {log} {log}.3; mariadb-admin flush-logs; gzip {log}.3")
        assert reason in (said := cluster.objection(first)), said
    cluster.wait_well()
    first.script(f"chown root: {log}; chmod 600 {log}")
    assert "the log cannot be read" in (said := cluster.objection(first)), said
    first.script(f"chown mysql {log}")


def own_settings_are_respected(cluster: Galera) -> None:
    first = cluster.nodes[0]
    first.write("/root/.my.cnf", "[mysql]\ntable\nvertical\ncolumn-names\n", 0o600)
    assert not (said := cluster.objection(first)), said
    cluster.sql(first, "set global wsrep_reject_queries = ALL")
    assert "wsrep_reject_queries" in (said := cluster.objection(first)), said
