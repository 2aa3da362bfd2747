"""As fleet_with_a_release, with the fifth baseline: commit 43d63fe9."""

from lab.fleet import Lab
from soaks import fleet_with_a_release


def scenario(lab: Lab) -> None:
    fleet_with_a_release.scenario(lab, "43d63fe")
