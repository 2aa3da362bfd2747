"""As bad_versions_with_hub, with the lock in etcd."""

from lab.bad_versions import WebServers
from lab.fleet import Lab, each


def scenario(lab: Lab) -> None:
    lab.boot(["lock"], members=1, with_workloads=False, fresh=True)
    servers = WebServers(lab, "60s")
    each(servers.nodes, lambda node: node.rebootctl("join", "--endpoint", lab.etcd.endpoints[0]))
    servers.bad_nginx_stops_at_one_machine()
    servers.bad_redis_stops_at_one_machine()
