"""As real_updates_on_12, with Debian 13."""

from lab.fleet import Lab
from scenarios import real_updates_on_12


def scenario(lab: Lab) -> None:
    real_updates_on_12.scenario(lab, "server-13")
