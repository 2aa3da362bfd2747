"""The shipped timer makes releases from the archive, and promotes a security fix after its shorter soak. A machine installs the fix
after the archive has dropped it. Whoever has the release key cannot make a machine install what the archive has never signed.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
from pathlib import Path

from lab import channels
from lab.base import SUITE
from lab.channels import SERVED, Publisher
from lab.failures import count_unpacked
from lab.fleet import Lab
from lab.node import Node
from lab.repo import Repo

TOOL, OTHER = "lab-tool", "lab-other"
INDEX = "{ dpkg-deb --field forged.deb; echo Filename: forged.deb; } > Packages"
VERDICTS = Path(__file__).resolve().parents[3] / "docs/verdicts.md"


def scenario(lab: Lab) -> None:
    publisher, alpha = channels.small_fleet(lab, [TOOL])
    publisher.init(soak="1h", security_soak="2s")
    root = publisher.node.path(f"{SERVED}/metadata/1.root.json").read_bytes()
    assert publisher.fingerprint == f"sha256:{hashlib.sha256(root).hexdigest()}"
    channels.join_etcd(publisher, alpha, "alpha")
    channels.join_etcd(publisher, publisher.node, "beta")

    fix_is_promoted(publisher, alpha)
    dropped_fix_is_installed(publisher, publisher.node)
    forged_index_is_refused(publisher, alpha)
    unsigned_package_is_refused(publisher, alpha)

    channels.offer(lab, {TOOL: "6.0"})
    failed_run_is_reported(publisher)
    publisher.install(alpha, {TOOL: "6.0"})
    rollback_between_two_runs_is_noticed(publisher, alpha)
    missing_source_is_reported(publisher, alpha)


def fix_is_promoted(publisher: Publisher, alpha: Node) -> None:
    assert "the timer has not run yet" in publisher.command("show")
    channels.offer(publisher.lab, {TOOL: "2.0"})
    publisher.enable_timer(2)
    plain = publisher.wait("the timer has made a release", lambda: publisher.offers("alpha", {TOOL: "2.0"}))
    publisher.install(alpha, {TOOL: "2.0"})
    publisher.wait("its soak is shown", lambda: channels.shows_wait(publisher.command("show"), plain, "beta"))

    channels.offer(publisher.lab, {TOOL: "3.0"}, security=[TOOL])
    fix = publisher.wait("the timer has released the fix", lambda: publisher.offers("alpha", {TOOL: "3.0"}))
    publisher.run_service()
    assert not publisher.releases("beta"), "a release was promoted without evidence"
    publisher.install(alpha, {TOOL: "3.0"})
    publisher.wait("the fix is promoted", lambda: publisher.releases("beta"))
    publisher.stop_timer()
    assert publisher.releases("beta") == [fix] and not publisher.releases("stable"), publisher.command("show")


def dropped_fix_is_installed(publisher: Publisher, beta: Node) -> None:
    channels.offer(publisher.lab, {TOOL: "3.1"})
    assert beta.versions([TOOL]) == {TOOL: "1.0"}
    publisher.install(beta, {TOOL: "3.0"})
    assert channels.is_logged_as_security(beta, TOOL, "3.0"), beta.rebootctl("log", "--json").stdout


def forged_index_is_refused(publisher: Publisher, alpha: Node) -> None:
    """The publisher accepts a stranger's key for the archive, so the channel carries an InRelease that the stranger has signed."""
    lab, keyring = publisher.lab, publisher.node.path("/usr/share/keyrings/lab.gpg")
    genuine = keyring.read_bytes()
    lab.repo.break_signature()
    channels.offer(lab, {TOOL: "4.0"})
    keyring.write_bytes(genuine + (lab.dir / "archive/stranger.gpg").read_bytes())
    publisher.run_service()
    keyring.write_bytes(genuine)
    lab.repo.put_back()
    channels.offer(lab, {TOOL: "3.1"})
    assert_is_refused(publisher, alpha, "4.0", "none of this machine's archives has signed it")


def unsigned_package_is_refused(publisher: Publisher, alpha: Node) -> None:
    with contextlib.closing(Repo(publisher.lab.dir / "forger", None)) as forger:
        forger.package(TOOL, "5.0")
    deb = (publisher.lab.dir / f"forger/tree/pool/{TOOL}_5.0_all.deb").read_bytes()
    publisher.node.write("/root/forged.deb", deb)
    package = {"name": TOOL, "arch": "all", "version": "5.0", "sha256": hashlib.sha256(deb).hexdigest(), "size": len(deb)}
    newest = publisher.releases("alpha")[-1].version
    [system] = json.loads(publisher.targets()[f"release-{newest}.json"].read_bytes())["sets"]
    publisher.node.write("/root/set.json", json.dumps(system | {"packages": [package | {"url": "file:/root/forged.deb"}]}))
    month, _, number = newest.rpartition(".")
    publisher.command("add", f"{month}.{int(number) + 1}", "--to", "alpha", "--set", "/root/set.json", "--keep-packages")
    publisher.command("publish", SERVED)
    assert_is_refused(publisher, alpha, "5.0", "only its release key vouches")


def failed_run_is_reported(publisher: Publisher) -> None:
    """The advised command repeats the run."""
    node, file = publisher.node, f"{channels.DIRECTORY}/routine.toml"
    settings = node.read(file)
    [step] = re.findall(r"^\| `channel-stalled` .*: `(.*)` \|$", VERDICTS.read_text(), re.MULTILINE)

    def stalls() -> list[str]:
        node.rebootctl("check", check=False)
        return [verdict["text"] for verdict in node.verdicts() if verdict["code"] == "channel-stalled"]

    node.write(file, f"{settings}saok = 1\n")
    assert node.run("systemctl", "start", f"{channels.UNIT}.service", check=False).returncode
    assert "routine.toml: line 10: unknown field `saok`" in publisher.wait("the failure is reported", stalls)[0]
    node.write(file, settings)
    node.script(step)
    publisher.wait("the report has ended", lambda: not stalls())


def rollback_between_two_runs_is_noticed(publisher: Publisher, alpha: Node) -> None:
    channels.offer(publisher.lab, {TOOL: "7.0"})
    publisher.run_service()
    publisher.install(alpha, {TOOL: "7.0"})
    alpha.run("rebootctl", "rollback", "--yes", "--wait", timeout=channels.TIMEOUT)
    publisher.wait(
        "it is left out", lambda: re.search(f"problem: left out: {TOOL} 7.0: .* rolled back on alpha-1", publisher.command("run"))
    )


def missing_source_is_reported(publisher: Publisher, alpha: Node) -> None:
    """The publisher's sources are replaced by one archive, which lacks a package of `alpha`."""
    lab, sources = publisher.lab, f"{channels.DIRECTORY}/sources/debian-{SUITE}.list"
    channels.offer(lab, {TOOL: "6.0", OTHER: "1.0"})
    lab.install([alpha], [OTHER])
    channels.offer(lab, {TOOL: "6.0", OTHER: "1.1"})
    publisher.node.script(f"mkdir /srv/vendor; cd /srv/vendor; cp /root/forged.deb .; {INDEX}")
    publisher.node.write(sources, "deb [trusted=yes] file:/srv/vendor ./\n")
    alpha.look()
    said = publisher.wait("it is reported", lambda: f"problem: left out: {OTHER}: " in (said := publisher.command("run")) and said)
    assert "no source is the distribution's security archive" in said, said


def assert_is_refused(publisher: Publisher, node: Node, version: str, why: str) -> None:
    """The newest release has this version and valid signatures. The node does not install it, and says why."""
    release = publisher.releases("alpha")[-1]
    assert release.has({TOOL: version}), release
    publisher.verify()
    node.rebootctl("check", check=False)

    def reasons() -> list[str]:
        texts = (verdict["text"] for verdict in node.verdicts() if verdict["code"] == "release-incomplete")
        return [text for text in texts if release.version in text and TOOL in text and why in text]

    publisher.lab.say(publisher.wait(f"{node.name} refuses {release.version}", reasons, 10)[0])
    assert not node.status()["staged"] and not count_unpacked(node, TOOL, version) and channels.runs(node, {TOOL: "3.0"}), node.status()
