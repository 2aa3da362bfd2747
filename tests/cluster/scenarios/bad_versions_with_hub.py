"""Three machines with the hub are offered Debian's nginx with a program that cannot start, among 60 good updates. Only one
ever unpacks it, and with nobody's help all end with the other updates. A fixed version then reaches all. The same follows
with a Redis that fails its health check, and `resume`.
"""

import re

from lab.bad_versions import WebServers
from lab.fleet import Lab, each


def scenario(lab: Lab) -> None:
    servers = WebServers(lab)
    first, *others = servers.nodes
    first.script("apt-get -qy install /root/build/lockkeeper-hub_*.deb", timeout=300)
    said = first.script(f"lockkeeper-hub init --join --address {first.address}")
    [join] = re.findall(r"rebootctl join lockkeeper://\S+", said)
    each(others, lambda node: node.script(join))
    servers.bad_nginx_stops_at_one_machine()
    servers.bad_redis_stops_at_one_machine()
