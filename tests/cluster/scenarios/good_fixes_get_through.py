"""Three machines with the hub are offered a broken libjemalloc2 among 60 good updates. Only one ever unpacks it, and finds
out that it is the cause. All end with the other 60, and nobody runs `rebootctl` after the failure.
"""

from lab.bad_versions import WebServers
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    servers = WebServers(lab, "60s")
    servers.join_hub()
    servers.bad_library_stops_at_one_machine()
