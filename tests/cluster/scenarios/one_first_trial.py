"""Three machines in three groups have staged a Redis that cannot start, and may all begin in the same moment. One unpacks it,
and the quarantine has one entry. The fixed version then reaches all.
"""

import re

from lab.bad_versions import WebServers
from lab.fleet import Lab, each


def scenario(lab: Lab) -> None:
    servers = WebServers(lab)
    first, *others = servers.nodes
    first.script("apt-get -qy install /root/build/lockkeeper-hub_*.deb", timeout=300)
    said = first.script(f"lockkeeper-hub init --join --group {first.name} --address {first.address}")
    [join] = re.findall(r"rebootctl join lockkeeper://\S+", said)
    each(others, lambda node: node.script(f"{join} --group {node.name}"))
    servers.bad_redis_has_one_first_trial()
