"""A machine with commit 43d63fe9 follows a channel that the timer runs. Its record names no codename or architecture, yet releases
cover a package that only it has. It installs versions that the archive has dropped, and its health promotes them. After an upgrade
to this lockkeeper, it follows as before.

`scripts/released-package` builds the old package.
"""

from __future__ import annotations

from lab import channels
from lab.channels import SERVED
from lab.fleet import Lab
from lab.wait import until
from soaks.fleet_with_a_release import BUILT, install

SHARED, OWN = "lab-tool", "lab-only-here"
FOLLOW = '[channel]\nname = "alpha"\nurls = ["{url}"]\n'


def scenario(lab: Lab) -> None:
    [released] = BUILT.glob("43d63fe/lockkeeper_*.deb")
    publisher, old = channels.small_fleet(lab, [SHARED], released)
    channels.offer(lab, {SHARED: "1.0", OWN: "1.0"})
    lab.install([old], [OWN])
    publisher.init(soak="3s", security_soak="3s")
    channels.join_etcd(publisher, publisher.node, "beta")
    old.write("/etc/lockkeeper/channel.root.json", publisher.node.read(f"{SERVED}/metadata/1.root.json"))
    old.write("/etc/lockkeeper/conf.d/channel.toml", FOLLOW.format(url=publisher.url))
    old.rebootctl("join", "--endpoint", lab.etcd.endpoints[0], "--group", "alpha")
    publisher.enable_timer(3)

    def follow(version: str) -> None:
        versions = dict.fromkeys([SHARED, OWN], version)
        channels.offer(lab, versions, security=[SHARED])
        release = publisher.wait(f"{version} is released", lambda: publisher.offers("alpha", versions))
        publisher.stop_timer()
        channels.offer(lab, {})
        publisher.install(old, versions)
        channels.offer(lab, versions, security=[SHARED])
        # 0.4.0 tells the fleet its release only at its next check.
        old.look()
        publisher.node.run("systemctl", "start", f"{channels.UNIT}.timer")
        publisher.wait(f"{release.version} is promoted", lambda: release in publisher.releases("beta"))
        publisher.install(publisher.node, {SHARED: version})
        assert not {verdict["code"] for verdict in old.verdicts()} & {"channel-problem", "not-in-release"}, old.verdicts()

    follow("2.0")
    follow("3.0")
    executor = set(old.processes("lockkeeper-executor.service"))
    install(old, lab.deb)
    until("the old executor has ended", lambda: executor.isdisjoint(old.processes("lockkeeper-executor.service")))
    follow("4.0")
    assert channels.is_logged_as_security(old, SHARED, "4.0"), old.rebootctl("log", "--json").stdout
