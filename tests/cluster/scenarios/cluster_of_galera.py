"""MariaDB Galera on three machines lives through their updates and reboots, and loses no acknowledged write. No machine goes
while a member is down or behind. A power cut in the hand-over leaves one leader, and nothing set.
"""

from lab import cluster_cases
from lab.clusters import Galera
from lab.fleet import Lab


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    cluster_cases.run_all(Galera(lab))
