"""On a server whose only disk is nearly full, real Postfix and PostgreSQL never refuse work for lack of space. A fix that does
not fit waits, and a stage is given back to a growing database. With 200 MB free, all of Debian's updates arrive in batches,
and a broken PHP among them is rolled back exactly.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator

from lab import disks, host, machine_state
from lab.crowded import CrowdedServer
from lab.disks import EXECUTOR_STATE, MB, Batch, Disk
from lab.failures import status_text
from lab.fleet import Lab
from lab.real_packages import Deb, with_fault
from lab.wait import PATIENCE, until
from scenarios.small_disk import set_window

RESERVE, PEAK_RESERVE, INODE_RESERVE = 100 * MB, 32 << 20, 2000
DATABASE, PHP = "postgresql-15", "php8.2-fpm"
# Only their updates count as security fixes. Debian's security archive may have all updates, and then no order would show.
FIXED_SOURCES = ("openssh", "openssl", "postgresql-15")
NO_SPACE = re.compile(r".*(?:No space left|Insufficient system storage|not enough free space).*", re.IGNORECASE)
# Eight rows fill a page.
ROWS_PER_MB = 977
BATCH_TIMEOUT = 400


class FullServer(CrowdedServer):
    """Everything is on one ext4."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab, 'drain.wait = "0s"\n', disk_megabytes=2000)
        self.disk = Disk(self.node.root, self.node.path(EXECUTOR_STATE))

    def sql(self, statement: str) -> None:
        """Runs a statement in the shop's database."""
        self.node.enter("setpriv", "--reuid=www-data", "/usr/lib/postgresql/15/bin/psql", "-qd", "shop", "-c", statement)

    def insert_row(self) -> None:
        """Unlike `order`, this does not need PHP."""
        self.sql("INSERT INTO orders (item) VALUES ('key')")

    def insert_megabytes(self, table: str, megabytes: int) -> None:
        """Adds so much to a table with one column of text."""
        self.sql(f"INSERT INTO {table} SELECT repeat('x', 980) FROM generate_series(1, {megabytes * ROWS_PER_MB})")

    def put_in_archive(self, debs: dict[str, Deb]) -> None:
        """The archive has only these. Those of `FIXED_SOURCES` are in the security archive, too."""
        self.lab.repo.replace_all(deb.file for deb in debs.values())
        self.lab.repo.security_fixes = {deb.file.name for deb in debs.values() if deb.source in FIXED_SOURCES}

    def stage_fix(self) -> None:
        """Has the fix for PostgreSQL staged, with plenty of room."""
        self.disk.leave(300 * MB)
        self.put_in_archive(self.packages.updates_of([DATABASE]))
        self.lab.publish()
        self.node.run("rebootctl", "check", timeout=BATCH_TIMEOUT * PATIENCE)
        batch = disks.staged_batch(self.node)
        assert DATABASE in batch.names and not batch.without_rollback, batch

    def has(self, debs: dict[str, Deb]) -> bool:
        """Whether all of these are installed."""
        with contextlib.suppress(host.CommandFailed):
            return self.node.versions(debs) == {name: deb.version for name, deb in debs.items()}
        return False

    @contextlib.contextmanager
    def clients(self) -> Iterator[None]:
        """Mail and rows arrive all the time. They may be refused only during a cycle, and never for lack of space."""
        done: Counter[str] = Counter()
        refusals: list[str] = []
        end = threading.Event()
        complaints = self._complaints()

        def repeat(action: Callable[[], None]) -> None:
            while not end.wait(0.5):
                phase = self.node.phase()
                try:
                    action()
                    done[action.__name__] += 1
                except (OSError, host.CommandFailed, subprocess.TimeoutExpired) as error:
                    done["refused"] += 1
                    if NO_SPACE.search(str(error)) or phase == self.node.phase() == "steady":
                        refusals.append(f"{action.__name__}: {error}")

        threads = [threading.Thread(target=repeat, args=(action,), daemon=True) for action in (self.send_mail, self.insert_row)]
        for thread in threads:
            thread.start()
        try:
            yield
            before = done.copy()
            until("both clients are served", lambda: {"send_mail", "insert_row"} <= set(done - before), 10, seen=lambda: refusals[-3:])
        finally:
            end.set()
            for thread in threads:
                thread.join()
            self.lab.say(f"  clients: {dict(done)}")
        assert not refusals, refusals[:3]
        assert not self._complaints() - complaints, self._complaints() - complaints

    def _complaints(self) -> set[str]:
        """What the services have logged about a lack of space."""
        logs = self.node.journal("--identifier=postfix/smtpd") + self.node.read("/var/log/postgresql/postgresql-15-main.log")
        return {line for line in logs.splitlines() if NO_SPACE.match(line)}

    def _clean_up(self) -> None:
        self.lab.repo.security_fixes = set()
        self.disk.leave(300 * MB)
        super()._clean_up()


def scenario(lab: Lab) -> None:
    server = FullServer(lab)
    set_window(server, is_open=False)
    server.run(
        fix_is_not_staged_into_the_reserve,
        growing_database_gets_the_space_of_the_stage,
        inodes_are_given_back,
        all_updates_arrive_in_batches,
        removal_frees_the_space,
    )


def fix_is_not_staged_into_the_reserve(server: FullServer) -> None:
    node, disk = server.node, server.disk
    server.put_in_archive(server.packages.updates_of([DATABASE]))
    disk.leave(RESERVE + 3 * MB)
    held = disk.held()
    with server.clients():
        server.offer()
        assert disk.held() - held <= 3 * MB, f"only {disk.free() // MB} MB are left, beside {disk.packages()}"
        server.sql("CREATE TABLE import (line text)")
        server.insert_megabytes("import", 25)
        server.sql("DROP TABLE import")
    node.look()
    text = disks.verdict(node, "no-room")
    server.lab.say(f"  {text}")
    assert disks.kept_back(node).get(DATABASE) == "space" and re.search(r"\d MB", text), node.explain()
    assert text in status_text(node), status_text(node)


def growing_database_gets_the_space_of_the_stage(server: FullServer) -> None:
    """It grows by 5 MB a second, and takes all that was free beside the stage."""
    disk, free_megabytes = server.disk, 110
    with server.clients():
        server.stage_fix()
        server.lab.say(f"  the stage takes {disk.held() // MB} MB")
        # Without a write-ahead log, its size is known.
        server.sql("CREATE UNLOGGED TABLE growing (line text)")
        disk.leave(free_megabytes * MB)
        with disk.sampled() as free:
            for _ in range(free_megabytes // 5):
                server.insert_megabytes("growing", 5)
                time.sleep(PATIENCE)
        server.lab.say(f"  at least {min(free) // MB} MB were free: {disks.await_no_room(server.node)}")
        assert not disk.packages(), disk.packages()
        server.sql("DROP TABLE growing")


def inodes_are_given_back(server: FullServer) -> None:
    with server.clients():
        server.stage_fix()
        with server.disk.few_inodes(INODE_RESERVE - 100):
            assert "inodes" in (text := disks.await_no_room(server.node)), text
            assert not server.disk.packages(), server.disk.packages()


def all_updates_arrive_in_batches(server: FullServer) -> None:
    node, disk, packages = server.node, server.disk, server.packages
    updates = packages.updates_of([DATABASE, PHP]) | packages.updates
    php = {name: deb for name, deb in updates.items() if deb.source == updates[PHP].source}
    others = {name: deb for name, deb in updates.items() if name not in php}
    broken = Deb.read(with_fault(php[PHP], "/usr/sbin/php-fpm8.2", "exit 70", server.lab.dir))
    server.put_in_archive(updates | {PHP: broken})
    fixes = {name for name, deb in updates.items() if deb.source in FIXED_SOURCES}
    download = sum(deb.file.stat().st_size for deb in updates.values())
    server.lab.say(f"  {len(updates)} updates of {download // MB} MB, {len(fixes)} of them for security")
    seen: list[Batch] = []

    def install(is_over: Callable[[], object]) -> Iterator[Batch]:
        node.enter("systemd-run", "--collect", "rebootctl", "check")
        for batch in disks.batches(node, is_over, BATCH_TIMEOUT):
            server.lab.say(f"  a batch of {len(batch.names)}, {len(batch.names & fixes)} for security; {disk.free() // MB} MB are free")
            assert not batch.without_rollback, f"no rollback for {sorted(batch.without_rollback)}"
            seen.append(batch)
            yield batch

    def is_rolled_back() -> bool:
        return (node.state().get("last") or {}).get("ended") == "rolled-back"

    disk.leave(200 * MB)
    server.lab.publish()
    with server.clients(), disks.gated(node), disk.sampled() as free:
        set_window(server, is_open=True)
        before = None
        for batch in install(is_rolled_back):
            if before:
                # The window is still open, so the next batch may have begun. It has installed nothing yet.
                seen.pop()
                break
            before = machine_state.capture(node) if PHP in batch.names else None
        assert before and is_rolled_back(), node.explain()
        # The user's mail, and pm2's logs.
        before.assert_restored("/home/*")
        assert server.order()
        server.lab.say("  the broken PHP is rolled back exactly")
        assert_security_came_first(seen, fixes)

        list(install(lambda: server.has(others)))
        mended = packages.raised(php.values(), 1)
        server.put_in_archive(others | mended)
        server.lab.publish()
        list(install(lambda: server.has(mended)))
    server.lab.say(f"  {len(seen)} cycles; at least {min(free) // MB} MB were free; lockkeeper keeps {disk.held() // MB} MB")
    assert min(free) >= PEAK_RESERVE
    assert not node.script("dpkg --audit")
    server.assert_all_works()


def assert_security_came_first(batches: list[Batch], fixes: set[str]) -> None:
    for batch in batches:
        waiting = fixes & batch.kept_back.keys()
        assert batch.names & fixes or not waiting, f"{sorted(batch.names)} went before {sorted(waiting)}"


def removal_frees_the_space(server: FullServer) -> None:
    disk = server.disk
    held = disk.held()
    assert disk.packages(), "no rollback is kept"
    with disks.removed(server):
        server.lab.say(f"  of {held // MB} MB, {disk.held() // 1000} kB are left")
        assert not disk.packages() and disk.held() < 2 * MB, disk.packages()
