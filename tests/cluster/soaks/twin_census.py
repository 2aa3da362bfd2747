"""All packages of census.txt are raised in version, and leave the same disk through lockkeeper as through apt-get on a twin.

Half of their configuration files are edited. LOCKKEEPER_CENSUS="nginx sudo" takes only these packages.
"""

import os

from lab import base
from lab.fleet import Lab
from lab.twins import Twins
from soaks.rollback_census import MASKED


def scenario(lab: Lab) -> None:
    twins = Twins(lab, "census", masked=MASKED)
    names = twins.packages.with_siblings(os.environ.get("LOCKKEEPER_CENSUS", base.CENSUS).split())
    updates = twins.packages.raised([twins.packages.installed[name] for name in names], 1)
    twins.edit_every_other_file(updates)
    twins.assert_equal_after(updates.values())
