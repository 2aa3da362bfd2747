"""On a small disk, lockkeeper leaves a reserve, and gives its space back when others need it. An update that does not fit is
installed in batches, each with its rollback. A package that must go without one is announced. `apt remove` frees the space.
"""

from __future__ import annotations

import re

from lab import disks, etcd, host, workloads
from lab.disks import EXECUTOR_STATE, MB, Disk
from lab.failures import status_text
from lab.fleet import Lab, on
from lab.single import SingleServer
from lab.wait import until
from scenarios.one_next_step import closed_window

MEBIBYTES, INODES = 100, 4000
RESERVE, INODE_RESERVE = (MEBIBYTES << 20) // 5, INODES // 20
# By name and by size, the security fix would come last.
FIX, PLAIN, SIBLINGS = "lab-z", "lab-b", {"lab-a", "lab-c"}
SIZES = {FIX: 9 * MB, PLAIN: 8 * MB} | {"lab-a": 7 * MB, "lab-c": 1 * MB}
WINDOW = "/etc/lockkeeper/conf.d/90-window.toml"


class SmallServer(SingleServer):
    """The executor's directory is a file system of its own."""

    def __init__(self, lab: Lab) -> None:
        lab.repo.pose_as_debian("bookworm")
        super().__init__(lab, lab.node("server"))
        mount = self.node.part(EXECUTOR_STATE, MEBIBYTES)
        host.command("mount", "-o", f"remount,nr_inodes={INODES}", mount)
        self.disk = Disk(mount, mount)
        etcd.no_member(self.node)
        workloads.without_engines(self.node)
        self.node.start()
        self.node.wait_up()
        self.add(*SIZES)
        self.init(SIZES, 'drain.wait = "0s"\n')

    def add(self, *names: str) -> str:
        """Adds a new version of these packages to the archive, and returns it. They cannot be compressed."""
        version = self.next_version()
        for name in names:
            source = "Source: lab-siblings\n" if name in SIBLINGS else ""
            # The field is optional.
            size = "" if name == FIX else f"Installed-Size: {SIZES[name] >> 10}\n"
            self.lab.repo.custom(name, version, source + size, ballast=SIZES[name])
        return version

    def stage(self, name: str, free_bytes: int) -> str:
        """Has an update of the package staged outside the window, and returns its version."""
        set_window(self, is_open=False)
        self.disk.leave(free_bytes)
        version = self.add(name)
        self.offer()
        assert self.node.status()["staged"], status_text(self.node)
        return version


def set_window(server: SingleServer, is_open: bool) -> None:
    """Opens or closes the maintenance window."""
    server.node.write(WINDOW, "" if is_open else closed_window())
    server.node.run("systemctl", "reload", "lockkeeperd.service")


def scenario(lab: Lab) -> None:
    SmallServer(lab).run(
        update_comes_in_batches,
        stage_is_given_back_before_the_rollback,
        inodes_are_given_back,
        download_ends_when_the_disk_fills,
        lack_of_a_rollback_is_announced,
        removal_frees_the_space,
    )


def update_comes_in_batches(server: SmallServer) -> None:
    """There is room for one source package with its rollback. So each batch also needs the space of the one before."""
    node, disk = server.node, server.disk
    disk.leave(RESERVE + 28 * MB)
    version = server.add(*SIZES)
    server.lab.repo.security_fixes.add(f"{FIX}_{version}_all.deb")
    try:
        with disks.gated(node), disk.sampled() as free:
            server.offer()
            batches = list(disks.batches(node, lambda: on(node, version, SIZES), 30))
    finally:
        server.lab.repo.security_fixes.clear()
    assert [batch.names for batch in batches] in ([{FIX}, {PLAIN}, SIBLINGS], [{FIX}, SIBLINGS, {PLAIN}]), batches
    assert batches[0].kept_back == dict.fromkeys({PLAIN, *SIBLINGS}, "not-requested"), batches[0]
    assert not any(batch.without_rollback for batch in batches), batches
    assert min(free) >= RESERVE, f"only {min(free) / MB:.1f} MB were free"
    server.assert_no_alarm()


def stage_is_given_back_before_the_rollback(server: SmallServer) -> None:
    """The rollback is too small to make room for the stage again."""
    node, disk = server.node, server.disk
    disk.leave(RESERVE + 40 * MB)
    server.add("lab-c")
    server.update()
    rollback = disk.packages()
    assert rollback, "no rollback is kept"
    server.stage(FIX, RESERVE + 40 * MB)
    plan = node.rebootctl("plan").stdout
    assert re.search(r"18\.\d MB of disk space", plan), plan

    disk.leave(RESERVE - 15 * MB)
    assert re.search(r"\d MB", text := disks.await_no_room(node)), text
    assert text in status_text(node), status_text(node)
    assert disk.packages() == rollback and disk.free() >= RESERVE, (disk.packages(), disk.free())

    disk.leave(RESERVE - 2 * MB)
    until("the rollback is given back", lambda: not disk.packages(), 15, 0.2, disk.packages)
    refused = node.rebootctl("rollback", "--yes", "--now", check=False)
    assert refused.returncode, f"a rollback without its packages has begun: {refused.stdout}"


def inodes_are_given_back(server: SmallServer) -> None:
    node, disk = server.node, server.disk
    server.stage(FIX, RESERVE + 40 * MB)
    with disk.few_inodes(INODE_RESERVE // 2):
        assert "inodes" in (text := disks.await_no_room(node)), text
        assert not disk.packages(), disk.packages()
    node.look()
    assert disks.staged_batch(node).names == {FIX} and not disks.verdict(node, "no-room"), status_text(node)


def download_ends_when_the_disk_fills(server: SmallServer) -> None:
    """Then the disk is too full even for a check, and that is said at once."""
    node, disk, repo = server.node, server.disk, server.lab.repo
    disk.leave(RESERVE + 60 * MB)
    server.add(PLAIN)
    server.lab.publish()
    repo.stall(PLAIN)
    try:
        node.script("systemd-run --quiet rebootctl check")
        until("the download has begun", disk.is_downloading, 20)
        disk.leave(RESERVE - 10 * MB)
        until("the download ends", lambda: "filled up" in disks.verdict(node, "stage-failed"), 10, 0.3, node.explain)
    finally:
        repo.stall(None)
    assert not disk.is_downloading()
    # So that nothing is left whose deletion would make room for a check.
    disk.leave(MB)
    until("all is given back", lambda: not disk.packages(), 10, 0.2, disk.packages)

    disk.leave(MB)
    assert node.rebootctl("check", check=False).returncode
    assert "is full" in (text := disks.await_no_room(node)), text
    disk.leave(RESERVE + 60 * MB)
    # The check would be repeated only after 40 seconds.
    until("the updates are staged", lambda: node.status()["staged"], 20, 0.3, node.explain)
    set_window(server, is_open=True)
    until("they are installed", lambda: not node.status()["staged"] and node.phase() == "steady", 60)


def lack_of_a_rollback_is_announced(server: SmallServer) -> None:
    """The new version fits, but not beside the old one."""
    node = server.node
    version = server.stage(FIX, RESERVE + 15 * MB - server.disk.held())
    assert disks.staged_batch(node).without_rollback == {FIX}, node.rebootctl("plan").stdout
    assert FIX in (text := disks.verdict(node, "no-rollback")), node.explain()
    assert text in status_text(node), status_text(node)
    until("the login line warns", lambda: re.search("roll(ed )?back", server.login_line()), 5, 0.3, server.login_line)
    several = node.rebootctl("apply", "--wait", FIX, PLAIN, check=False)
    assert several.returncode and "has no room" in several.stdout + several.stderr, several
    node.look()
    last = node.state().get("last")
    set_window(server, is_open=True)
    server.await_end(last)
    assert on(node, version, [FIX]) and not disks.verdict(node, "no-rollback"), status_text(node)


def removal_frees_the_space(server: SmallServer) -> None:
    """lockkeeper is installed again afterwards, and finds that its stage is gone."""
    node, disk = server.node, server.disk
    server.stage(PLAIN, RESERVE + 40 * MB)
    with disks.removed(server):
        assert not disk.packages() and disk.held() < MB, (disk.packages(), disk.held())
        assert not node.script(f"find {EXECUTOR_STATE} -name '*_Packages*'"), "the private lists are left"
    until("the update is staged again", lambda: disk.packages() and node.status()["staged"], 30, 0.3, node.explain)
    batch = disks.staged_batch(node)
    assert batch.names == {PLAIN} and not batch.without_rollback and disk.packages(), batch
