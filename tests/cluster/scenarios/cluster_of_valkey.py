"""The hook for Redis with Sentinel does all the same for Valkey, with its programs, units, account and paths."""

from lab.clusters import ValkeySentinel
from lab.fleet import Lab
from scenarios.cluster_of_redis import run_all


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    run_all(ValkeySentinel(lab))
