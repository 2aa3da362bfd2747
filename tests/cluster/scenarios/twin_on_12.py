"""All of Debian's updates for a server with Debian 12 leave the same disk through lockkeeper as through apt-get on a twin.
Half of the updated packages' configuration files are edited. A second pair has PHP, whose `php.ini` is a file of ucf.
"""

from lab.fleet import Lab
from lab.real_packages import Deb
from lab.twins import Twins


def scenario(lab: Lab) -> None:
    server(lab, "server-12")
    twins = Twins(lab, "php-site", "php")
    compare(twins, twins.packages.updates_of(["php8.2-fpm"]) | twins.packages.updates)


def server(lab: Lab, kind: str) -> None:
    twins = Twins(lab, kind)
    compare(twins, twins.packages.updates_of(["postgresql-common"]) | twins.packages.all_updates())


def compare(twins: Twins, updates: dict[str, Deb]) -> None:
    twins.edit_every_other_file(updates)
    twins.assert_equal_after(updates.values())
    for node in twins.nodes:
        node.close()
