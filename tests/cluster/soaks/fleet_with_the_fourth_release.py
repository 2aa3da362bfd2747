"""As fleet_with_a_release, with the fourth baseline: commit 2b11f977."""

from lab.fleet import Lab
from soaks import fleet_with_a_release


def scenario(lab: Lab) -> None:
    fleet_with_a_release.scenario(lab, "2b11f97")
