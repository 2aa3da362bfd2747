"""As fleet_with_a_release, with the second baseline: commit bd3603d."""

from lab.fleet import Lab
from soaks import fleet_with_a_release


def scenario(lab: Lab) -> None:
    fleet_with_a_release.scenario(lab, "bd3603d")
