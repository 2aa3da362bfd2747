"""Servers that look like Ubuntu 24.04 and 26.04 change from unattended-upgrades as it is shipped to lockkeeper. In the
first night security updates come, with a new kernel and a reboot; the oldest kernel goes, and what is phased at 0 %
does not come. A kernel that has no room in /boot stays behind by itself. Updates can be installed offline, in a boot
of their own. A bad update is undone, its kernel included.
"""

from lab import machine_state
from lab.fleet import Lab, each
from lab.node import BOOT_ID, Node
from lab.repo import Kind
from lab.ubuntu import RELEASES, SETTINGS, Ubuntu
from lab.wait import until

FULL = "/boot/full"
IMAGE = "linux-image-6.8.0-"


def scenario(lab: Lab) -> None:
    ubuntus = [Ubuntu(lab, release, 8100 + 10 * place) for place, release in enumerate(RELEASES)]
    machines = {}
    try:
        for place, ubuntu in enumerate(ubuntus):
            for abi in (49, 50):
                ubuntu.kernel(abi, "")
            for name in ("htop", "tree", "half", "halted"):
                ubuntu.offer(name, "1.0", "")
            ubuntu.service("app", "1.0", "")
            ubuntu.publish()
            node = ubuntu.node(f"web-{place + 1}", boot=16)
            machines[node] = ubuntu
            node.start()
        each(machines, lambda node: night(lab, node, machines[node]))
    finally:
        for ubuntu in ubuntus:
            ubuntu.close()


def night(lab: Lab, node: Node, ubuntu: Ubuntu) -> None:
    """All of it on one machine."""
    node.wait_up()
    names = ["linux-image-generic", "htop", "tree", "half", "halted", "app"]
    lab.install([node], ["lockkeeper", f"{IMAGE}49-generic", *names])
    # It has been rebooted since.
    node.script(f"apt-mark auto {IMAGE}49-generic; rm /run/reboot-required*")
    node.write("/etc/lockkeeper/lockkeeper.toml", f'{SETTINGS}[reboot]\nwhen = "window"\n')
    node.rebootctl("migrate", "unattended-upgrades", "--switch-over")
    node.run("systemctl", "restart", "lockkeeperd.service")

    ubuntu.kernel(51)
    ubuntu.offer("htop", "1.1", "-security")
    ubuntu.offer("tree", "1.1", "-updates")
    ubuntu.offer("half", "1.1", "-updates", phase=50)
    ubuntu.offer("halted", "1.1", "-updates", phase=0)
    boot = node.boot_id
    ubuntu.publish()
    node.look()
    wait(node, {"htop": "1.1"})
    until("the oldest kernel goes", lambda: kernels(node) == {50, 51}, 60, 0.3, lambda: kernels(node))
    assert node.boot_id != boot, "it did not reboot"
    assert versions(node, "tree", "half", "halted") == ["1.0"] * 3, "those are no security updates"
    lab.say(f"{node.name}: security updates and the new kernel are there, the oldest kernel is gone")

    # All that the distribution has; and /boot is full.
    node.script(f"head -c 7M /dev/zero >{FULL}")
    node.write("/etc/lockkeeper/conf.d/30-all.toml", '[packages]\norigins = "distribution"\n')
    node.run("systemctl", "reload", "lockkeeperd.service")
    ubuntu.kernel(52)
    ubuntu.offer("htop", "1.2", "-security")
    ubuntu.publish()
    node.look()
    wait(node, {"htop": "1.2", "tree": "1.1", "half": "1.1"})
    assert versions(node, "halted") == ["1.0"] and kernels(node) == {50, 51}, "that was not to come"
    node.look()
    kept = {entry["name"]: entry for entry in node.status()["kept_back"]}
    assert kept["halted"]["code"] == "phased", kept
    assert kept[f"{IMAGE}52-generic"]["code"] == "space", kept
    assert "/boot has no room for it" in node.rebootctl("plan").stdout
    doctor = node.rebootctl("doctor", check=False)
    assert doctor.returncode == 6 and "/boot has no room for it" in doctor.stdout, doctor
    lab.say(f"{node.name}: only the kernel that has no room in /boot is kept back")

    offline(lab, node, ubuntu)
    bad(lab, node, ubuntu)


def offline(lab: Lab, node: Node, ubuntu: Ubuntu) -> None:
    """Installed in a boot made for that, from which the machine comes back to an ordinary one."""
    drop_in = "/etc/lockkeeper/conf.d/40-offline.toml"
    node.write(drop_in, '[packages]\napply = "offline"\n')
    node.run("systemctl", "reload", "lockkeeperd.service")
    seen, boots = "/var/lib/lab-boot", node.boots
    ubuntu.offer("htop", "1.3", "-security", postinst=f"cat {BOOT_ID} > {seen}; systemctl is-active lockkeeperd >> {seen} || true")
    ubuntu.publish()
    before = node.boot_id
    node.look()
    wait(node, {"htop": "1.3"})
    boot, _, agent = node.path(seen).read_text().partition("\n")
    assert boot not in (before, node.boot_id) and node.boots == boots + 2, f"{node.boots - boots} boots"
    assert agent.strip() != "active", "the agent ran meanwhile"
    node.script(f"rm {drop_in}; systemctl reload lockkeeperd")
    lab.say(f"{node.name}: an update was installed offline")


def bad(lab: Lab, node: Node, ubuntu: Ubuntu) -> None:
    """A service that does not come up takes the new kernel back with it."""
    node.run("systemctl", "stop", "lockkeeperd.service")
    node.script(f"rm {FULL}")
    before = machine_state.capture(node)
    ubuntu.service("app", "1.1", "-security", Kind.BAD_SERVICE)
    ubuntu.publish()
    boot = node.boot_id
    node.run("systemctl", "start", "lockkeeperd.service")
    until("it is undone", lambda: node.state().get("denied") and node.phase() == "steady", 120, 0.3, node.explain)
    assert node.boot_id != boot, "the new kernel was never started"
    assert versions(node, "app", "htop") == ["1.0", "1.3"] and kernels(node) == {50, 51}, kernels(node)
    before.assert_restored()
    assert node.run("systemctl", "is-active", "app.service").stdout.strip() == "active"
    lab.say(f"{node.name}: the bad update is undone, its kernel included")


def wait(node: Node, expected: dict[str, str]) -> None:
    def done() -> bool:
        return node.phase() == "steady" and node.boot_id is not None and node.versions(expected) == expected

    until(f"{node.name} has {expected}", done, 90, 0.3, lambda: (node.phase(), node.explain()))


def versions(node: Node, *names: str) -> list[str]:
    found = node.versions(names)
    return [found[name] for name in names]


def kernels(node: Node) -> set[int]:
    """The installed ones, which are those in /boot."""
    listed = node.enter("dpkg-query", "-W", "-f=${Package} ${db:Status-Status}\n", f"{IMAGE}*", check=False)
    rows = [line.split() for line in listed.stdout.splitlines()]
    return {int(name.split("-")[3]) for name, status in rows if status == "installed"}
