"""`scripts/install-deps`, which `make test` and `make demo` run, leaves no server enabled: none listens after a reboot or
after an upgrade of its package, also if the installation has failed. The user's own services stay enabled.
"""

from __future__ import annotations

from pathlib import Path

from lab import archives
from lab.base import SUITE
from lab.fleet import Lab
from lab.node import Node
from lab.repo import SERVICE_UNIT, Kind
from lab.wait import until

SCRIPT = Path(__file__).parents[3] / "scripts/install-deps"
# Real packages, with their ports. The user runs a server of their own under the name of the second one's unit.
SERVER, SERVER_PORT = "prometheus-node-exporter", 9100
NAMESAKE, NAMESAKE_PORT = "prometheus-blackbox-exporter", 8080
GROUPS = f"[good]\n{SERVER} {NAMESAKE} lab-users-own\n[failing]\nlab-needed lab-unconfigurable\n"


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["laptop"], members=0, with_workloads=False, fresh=True)
    for name in (SERVER, NAMESAKE):
        lab.repo.add(archives.download(SUITE, name, lab.dir))
    lab.repo.custom("lab-unconfigurable", "1.0", "Depends: lab-needed\n", postinst="exit 1")
    lab.offer("1.0", {"lab-users-own": Kind.SERVICE, "lab-needed": Kind.SERVICE})
    node.script("apt-get -q update; apt-get -qy install lab-users-own")
    node.write(f"/etc/systemd/system/{NAMESAKE}.service", SERVICE_UNIT.format(name=NAMESAKE, start=f"busybox httpd -fp {NAMESAKE_PORT}"))
    node.script(f"systemctl enable --now {NAMESAKE}")
    node.write("/src/scripts/install-deps", SCRIPT.read_bytes(), 0o755)
    node.write("/src/scripts/packages.txt", GROUPS)
    node.write("/src/Cargo.toml", 'rust-version = "1.0"\n')
    node.write("/usr/local/bin/cargo", "#!/bin/sh\necho cargo 1.0\n", 0o755)
    before = enabled_units(node)

    node.run("/src/scripts/install-deps", "good")
    assert node.run("/src/scripts/install-deps", "failing", check=False).returncode, "the failure of apt is not reported"
    node.script("dpkg --purge lab-unconfigurable")
    assert len(node.versions([SERVER, NAMESAKE, "lab-needed"])) == 3
    assert node.read("/usr/sbin/policy-rc.d") is None, "the policy is left behind"
    assert enabled_units(node) == before, f"changed: {enabled_units(node) ^ before}"

    node.script(f"DEBIAN_FRONTEND=noninteractive apt-get -qy install --reinstall {SERVER}")
    assert not node.processes(f"{SERVER}.service"), "an upgrade has started the server"
    node.stop()
    node.start()
    node.wait_up()
    until("the user's server is back", lambda: lab.net.answers(node.address, NAMESAKE_PORT), 10)
    assert node.processes("lab-users-own.service")
    assert not node.processes(f"{SERVER}.service") and not node.processes("lab-needed.service"), "a server has started at boot"

    node.script(f"systemctl enable --now {SERVER}")
    until("the user can still enable the server", lambda: lab.net.answers(node.address, SERVER_PORT), 10)


def enabled_units(node: Node) -> set[str]:
    return {line.split()[0] for line in node.script("systemctl list-unit-files --state=enabled --no-legend").splitlines()}
