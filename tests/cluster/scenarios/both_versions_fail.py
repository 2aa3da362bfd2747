"""On one of three machines with the hub, a service fails with its new and with its old version. A typo in redis.conf then
holds the version back only until it is mended. A package that damages its data still reaches only that machine. Nobody
tells lockkeeper of a repair.
"""

from lab.bad_versions import WebServers
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    servers = WebServers(lab, "30s")
    servers.join_hub()
    servers.typo_holds_no_fix_back()
    servers.damaged_data_stops_at_one_machine()
