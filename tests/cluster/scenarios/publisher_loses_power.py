"""The timer's run is cut off before each of its renames, and a few times the whole publisher loses power there. Each time, the served
channel verifies, a follower is unharmed, and the next run finishes the job and leaves no litter.

Each run has all its work to do: it makes a release, promotes the one before, prunes, signs and publishes.
"""

from __future__ import annotations

import collections
import hashlib
import re
from pathlib import Path

from lab import archives, channels, host
from lab.base import SUITE
from lab.channels import DIRECTORY, SERVED, Publisher
from lab.fleet import Lab
from lab.node import Node
from lab.wait import until

TOOL = "lab-tool"
KEEP = 2
RUN = ["rebootctl", "channel", "-C", DIRECTORY, "run"]
TRACE = "/root/trace"
# The system calls that give a file its name.
STEPS = "/^(rename|link)"
POWER_CUTS = 4


class Rounds:
    """In each round, the archive has a new version, and alpha has run the one before."""

    def __init__(self, publisher: Publisher, alpha: Node) -> None:
        self.publisher, self.alpha, self.node = publisher, alpha, publisher.node
        self.number = 1
        self.usual_files: set[str] = set()

    def begin(self) -> None:
        self.number += 1
        channels.offer(self.publisher.lab, self.versions())

    def versions(self, back: int = 0) -> dict[str, str]:
        return {TOOL: f"{self.number - back}.0"}

    def undisturbed(self) -> collections.Counter[str]:
        """A whole round. Returns how often the run has made each system call."""
        self.begin()
        self.node.run("strace", "-f", "-o", TRACE, f"--trace={STEPS}", *RUN, timeout=channels.TIMEOUT)
        self.publisher.install(self.alpha, self.versions())
        self.usual_files |= self.files()
        calls = re.findall(r"^(\d+) +(\w+)\((.*)", self.node.read(TRACE), re.MULTILINE)
        [thread] = {thread for thread, _, arguments in calls if SERVED in arguments}
        assert all(one == thread for one, _, arguments in calls if "/public/" in arguments), "strace counts for each thread"
        return collections.Counter(call for one, call, _ in calls if one == thread)

    def kill(self, call: str, count: int) -> bool:
        """A round whose run is killed before this call. Returns `False` if it has ended earlier."""
        self.begin()
        self.node.run(*strace(call, f"signal=KILL:when={count}"), check=False, timeout=channels.TIMEOUT)
        *_, step, end = ["", *self.node.read(TRACE).splitlines()]
        assert end in ("+++ killed by SIGKILL +++", "+++ exited with 0 +++"), end
        self.publisher.lab.say(f"{call} {count}: {step} {end}")
        self.recover()
        return "killed" in end

    def cut_power(self, call: str, count: int) -> None:
        """A round in which the publisher loses power before this call."""
        self.begin()
        self.node.write(TRACE, "")
        self.node.enter("systemd-run", "--collect", *strace(call, f"delay_enter=3600s:when={count}"))
        until(f"the run is at {call} {count}", lambda: self.node.read(TRACE).count(f"{call}(") == count, 60)
        self.node.power_cut()
        self.publisher.lab.say(f"power cut at {self.node.read(TRACE).splitlines()[-1]}")
        self.alpha.rebootctl("check", check=False)
        assert channels.runs(self.alpha, self.versions(1)), self.alpha.explain()
        self.node.start()
        self.node.wait_up()
        self.recover()

    def recover(self) -> None:
        publisher, alpha = self.publisher, self.alpha
        publisher.verify()
        for file in publisher.targets().values():
            assert file.name.startswith(hashlib.sha256(file.read_bytes()).hexdigest()), file
        is_published = publisher.offers("alpha", self.versions())
        publisher.install(alpha, self.versions(0 if is_published else 1))
        codes = {verdict["code"] for verdict in alpha.verdicts()}
        assert not codes & {"channel-problem", "release-incomplete"}, alpha.verdicts()

        publisher.run_service()
        publisher.verify()
        releases = publisher.releases("alpha")
        assert [release for release in releases if release.has(self.versions())] == releases[-1:], releases
        assert publisher.offers("beta", self.versions(1)), publisher.command("show")
        assert len(releases) <= KEEP + 1, releases
        assert self.node.read(f"{SERVED}/metadata/timestamp.json") == self.node.read(f"{DIRECTORY}/public/metadata/timestamp.json")
        assert not self.files() - self.usual_files, f"litter: {sorted(self.files() - self.usual_files)}"
        if not is_published:
            publisher.install(alpha, self.versions())

    def files(self) -> set[str]:
        """The publisher's files and directories, without the digests and numbers in their names."""
        found = (file for top in (DIRECTORY, SERVED) for file in self.node.path(top).rglob("*"))
        names = (str(file.relative_to(self.node.root)) for file in found)
        return {re.sub(r"[0-9a-f]{16,}|\d+", "N", name) for name in names}


def strace(call: str, fault: str) -> list[str]:
    return ["strace", "-o", TRACE, f"--trace={call}", f"--inject={call}:{fault}", *RUN]


def install_strace(node: Node, folder: Path) -> None:
    folder.mkdir()
    for name in ("libunwind8", "strace"):
        host.command("dpkg-deb", "--extract", archives.download(SUITE, name, folder), folder / "tree")
    host.command("cp", "-a", folder / "tree/usr", node.root)


def scenario(lab: Lab) -> None:
    publisher, alpha = channels.small_fleet(lab, [TOOL])
    install_strace(publisher.node, lab.dir / "strace")
    publisher.init(soak="0s", security_soak="0s")
    publisher.node.script(f"sed -i 's/^keep = .*/keep = {KEEP}/' {DIRECTORY}/routine.toml")
    channels.join_etcd(publisher, alpha, "alpha")
    channels.join_etcd(publisher, publisher.node, "stable")

    rounds = Rounds(publisher, alpha)
    for _ in range(KEEP + 2):
        calls = rounds.undisturbed()
    lab.say(f"a run has these steps: {dict(calls)}")
    assert calls.total() >= 10, calls
    for call, usual in calls.items():
        count = 1
        while rounds.kill(call, count):
            count += 1
        assert count > usual // 2, f"only {count - 1} of {usual} calls of {call} were cut off"
    [(call, usual)] = calls.most_common(1)
    for part in range(1, POWER_CUTS + 1):
        rounds.cut_power(call, usual * part // (POWER_CUTS + 1))
