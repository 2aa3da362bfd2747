"""As the first pair of twin_on_12, with Debian 13."""

from lab.fleet import Lab
from scenarios import twin_on_12


def scenario(lab: Lab) -> None:
    twin_on_12.server(lab, "server-13")
