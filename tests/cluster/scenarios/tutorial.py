"""The Start pages show what really happens: their sessions are typed on three web servers with the default settings,
from `init` to a failed update and its fix.

It is morning on the machines, so their window is tonight's, and they install only when they are told to.
"""

from lab import manual
from lab.fleet import Lab, each
from lab.node import Node
from lab.real_packages import RealPackages, with_other_library
from lab.sessions import Reader

KIND = "web-server"
LIBRARIES = (b"libjemalloc.so.2", b"libjemalloc.so.3")
ROLLED_BACK = 7
TIMEOUT = 600


def scenario(lab: Lab) -> None:
    packages = RealPackages(KIND, lab.say)
    nginx = [deb.file for deb in packages.raised((packages.installed[name] for name in packages.with_siblings(["nginx"])), 1).values()]
    bad, fixed = (packages.raised((packages.installed[name] for name in ("redis-server", "redis-tools")), number) for number in (1, 2))
    broken = with_other_library(bad["redis-tools"], "/usr/bin/redis-check-rdb", LIBRARIES, lab.dir)
    lab.repo.pose_as_debian(packages.suite)
    lab.repo.security_fixes = {file.name for file in nginx}
    lab.repo.replace_all(nginx)
    lab.repo.publish()
    _, second, third = nodes = [web_server(lab, f"web-{number}") for number in (1, 2, 3)]
    each(nodes, Node.wait_up)
    reader = Reader(nodes)

    reader.follow("docs/quick-start.md", "Installing", "What happens next", "The first update")
    reader.follow("docs/first-fleet.md", "Setting it up", "Taking turns")
    reader.follow("docs/operating.md", "In the morning", "Halt and resume")

    lab.repo.replace_all([*nginx, bad["redis-server"].file, broken])
    lab.repo.publish()
    second.rebootctl("check")
    assert second.run("rebootctl", "apply", "--wait", check=False, timeout=TIMEOUT).returncode == ROLLED_BACK
    third.rebootctl("check")
    reader.follow("docs/failed-update.md", "The usual case")
    reader.follow("README.md", "")

    lab.repo.replace_all([*nginx, *(deb.file for deb in fixed.values())])
    lab.repo.publish()
    reader.follow("docs/failed-update.md", "The fix")

    # The manual shows the failed check beside a staged update.
    third.rebootctl("check")
    lab.repo.take_away()
    assert third.rebootctl("check", check=False).returncode == 1
    reader.follow("docs/troubleshooting.md", "Finding the cause")
    reader.finish()


def web_server(lab: Lab, name: str) -> Node:
    """A booting machine with nginx and Redis, which has lockkeeper's packages in /root/build."""
    node = lab.node(name, KIND, fresh=True)
    node.path("/etc/systemd/system/nginx.service").unlink()
    manual.give(node, lab.deb)
    manual.set_hour(node, 8)
    node.start()
    return node
