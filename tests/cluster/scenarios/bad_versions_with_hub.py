"""Three machines with the hub are offered Debian's nginx with a program that cannot start, among 60 good updates. Only one
ever unpacks it, and with nobody's help all end with the other updates. A fixed version then reaches all. The same follows
with a Redis that fails its health check.
"""

from lab.bad_versions import WebServers
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    servers = WebServers(lab, "60s")
    servers.join_hub()
    servers.bad_nginx_stops_at_one_machine()
    servers.bad_redis_stops_at_one_machine()
