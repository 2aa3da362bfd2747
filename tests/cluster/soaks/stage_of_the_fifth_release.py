"""Commit 43d63fe9 has staged real packages with recompressed copies. This version deletes the copies, gives dpkg the archive's
files, and rolls the plan back without a difference. It also rolls back an update that the release has installed.

`scripts/released-package` builds the old package.
"""

import hashlib

from lab import host
from lab.disks import EXECUTOR_STATE
from lab.fleet import Lab
from lab.server import CYCLE_TIMEOUT, Server
from lab.wait import until
from soaks.fleet_with_a_release import BUILT, install, switch

DIGESTS = "/var/log/lab-digests"


def scenario(lab: Lab) -> None:
    for case in (staged_plan_is_installed, saved_rollback_works):
        server = Server(lab, "web-server", case.__name__.split("_")[0], fresh=True)
        [released] = BUILT.glob("43d63fe/lockkeeper_*.deb")
        install(server.node, released)
        server.offer(server.packages.updates_of(["nginx", "redis-server", "openssh-server"]))
        case(server)
        server.node.stop()
        lab.say(f"{case.__name__}: passed")


def staged_plan_is_installed(server: Server) -> None:
    node = server.node

    def copies() -> list[str]:
        return [file.name for file in host.files(node.path(EXECUTOR_STATE), "*") if file.parent.name == "zstd"]

    server.stage()
    staged = node.state()["staged"]
    assert copies(), "the release has recompressed nothing"
    switch(node, server.lab.deb)
    server.stage()
    assert node.state()["staged"] == staged, "the plan was staged again"
    assert not copies(), copies()

    node.write("/etc/apt/apt.conf.d/50lab-digests", f'DPkg::Pre-Install-Pkgs {{ "xargs -r sha256sum >> {DIGESTS}"; }};\n')
    differences = server.roll_back()
    assert not differences, differences
    given = node.read(DIGESTS)
    others = [name for name, deb in server.offered.items() if hashlib.sha256(deb.file.read_bytes()).hexdigest() not in given]
    assert not others, f"dpkg has not got the archive's file of {others}: {given}"


def saved_rollback_works(server: Server) -> None:
    node = server.node
    before = server.capture()
    server.update()
    updated = server.capture()
    switch(node, server.lab.deb)
    of_lockkeeper = updated.differences()
    server.stage()
    last = node.state()["last"]
    node.rebootctl("rollback", "--yes", "--now")
    until("it is rolled back", lambda: node.state()["last"] != last and node.phase() == "steady", CYCLE_TIMEOUT, 0.3, node.explain)
    before.assert_restored(*of_lockkeeper)
