"""As fleet_with_a_release, with the third baseline: commit 62f15bc3."""

from lab.fleet import Lab
from soaks import fleet_with_a_release


def scenario(lab: Lab) -> None:
    fleet_with_a_release.scenario(lab, "62f15bc")
