"""On a host with Debian's libvirt, QEMU, LXC and Incus, the guests that ran before a reboot run after it, with or without autostart.
A QEMU that starts no guest is rolled back. A guest that may run elsewhere is never started.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from lab.failures import status_text
from lab.fleet import Lab
from lab.real_packages import RealPackages, with_fault
from lab.single import SingleServer
from lab.wait import until

# Without a disk, a guest idles in its firmware.
DOMAIN = """<domain type='qemu'><name>{}</name><memory unit='MiB'>32</memory><os><type arch='x86_64' machine='pc'>hvm</type></os>
<devices><interface type='network'><source network='inner'/><rom enabled='no'/></interface><memballoon model='none'/></devices></domain>"""
DISK = "<disk type='file'><source file='{}'/><target dev='hda'/></disk>"
CONTAINER = """lxc.include = /usr/share/lxc/config/common.conf
lxc.rootfs.path = dir:/root/image/rootfs
lxc.net.0.type = empty
lxc.signal.halt = SIGUSR2
lxc.apparmor.profile = unconfined
"""
SETUP = """
echo '<network><name>inner</name><ip address="10.99.0.1"/></network>' > /root/inner.xml
virsh net-define /root/inner.xml; virsh net-start inner
virsh define /root/auto.xml; virsh autostart auto; virsh start auto
virsh define /root/manual.xml; virsh start manual
cd /root/image; mkdir -p rootfs/bin rootfs/sbin rootfs/proc rootfs/sys rootfs/dev
cp /bin/busybox rootfs/bin; ln -s ../bin/busybox rootfs/sbin/init
lxc-start box
tar -czf /root/image.tgz metadata.yaml rootfs
incus storage create default dir; incus profile device add default root disk path=/ pool=default
incus image import -q /root/image.tgz --alias small
incus launch -q small shop -c security.privileged=true -c raw.lxc=lxc.signal.halt=SIGUSR2 -c boot.autostart=false < /dev/null
"""
ALL = {"auto", "manual", "box", "shop"}


class Host(SingleServer):
    def __init__(self, lab: Lab) -> None:
        self.packages = RealPackages("guests", lab.say)
        lab.repo.pose_as_debian("trixie")
        super().__init__(lab, node := lab.node("host", "guests"))
        for name in ("auto", "manual", "passing", "paused"):
            node.write(f"/root/{name}.xml", DOMAIN.format(name))
        node.write("/etc/libvirt/qemu.conf", 'security_driver = "none"\nremember_owner = 0\nmax_core = 0\n')
        node.write("/etc/default/libvirt-guests", "SHUTDOWN_TIMEOUT=1\nPARALLEL_SHUTDOWN=4\n")
        node.write("/var/lib/lxc/box/config", CONTAINER)
        node.write("/root/image/rootfs/etc/inittab", "::respawn:/bin/busybox sleep 1000\n")
        node.write("/root/image/metadata.yaml", "architecture: x86_64\ncreation_date: 1700000000\n")
        node.start()
        node.wait_up(120)
        node.run("sh", "-ec", SETUP, timeout=180)
        self.init()
        node.write("/etc/lockkeeper/conf.d/60-guests.toml", 'verify = { grace = "30s", timeout = "40s" }\n')
        node.run("systemctl", "reload", "lockkeeperd")

    def running(self) -> set[str]:
        """The guests, as their managers list them."""
        return set(self.node.run("sh", "-ec", "virsh list --name; lxc-ls --running; incus list -c n -f csv status=running").stdout.split())


def scenario(lab: Lab) -> None:
    Host(lab).run(
        guests_are_started_again,
        broken_emulator_is_rolled_back,
        broken_emulator_is_rolled_back_after_a_later_reboot,
        broken_name_server_is_rolled_back,
        what_was_made_by_hand_is_named_beforehand,
        deleted_image_holds_the_reboot,
        copy_of_a_disk_is_awaited,
        flushed_nat_is_an_incident,
        incus_survives_its_rollback,
        installation_in_a_guest_is_awaited,
        migrated_guest_is_not_started,
        guest_that_cannot_start_does_not_hold_the_slot,
        accepted_guest_is_missed_after_a_rollback,
        guests_of_a_cloud_are_left_down,
    )


def guests_are_started_again(host: Host) -> None:
    host.node.script("virsh create /root/passing.xml; virsh define /root/paused.xml; virsh start --paused paused")
    host.node.script("cp -r /var/lib/lxc/box /var/lib/lxc/frozen; lxc-start frozen; lxc-freeze frozen")
    host.node.script("timeout 5 sh -c 'until lxc-info -s frozen | grep -q FROZEN; do sleep 0.2; done'")
    rows = json.loads(host.node.rebootctl("workloads", "--json").stdout)["workloads"]
    host.node.script("lxc-stop --kill frozen")
    assert {row["name"]: row["comes"] for row in rows if row["name"].startswith("guest ")} == {
        "guest auto (libvirt)": "by-itself",
        "guest manual (libvirt)": "started",
        "guest passing (libvirt)": "lost",
        "guest box (lxc)": "started",
        "guest shop (incus)": "started",
    }, rows
    host.add_kernel()
    host.update(timeout=240)
    assert host.running() == ALL, host.running()
    host.await_incident("guest passing")


def add_broken_emulator(host: Host, number: int) -> None:
    debs = host.packages.raised([host.packages.installed[name] for name in host.packages.with_siblings(["qemu-system-x86"])], number)
    fault = 'case "$*" in *guest=*) echo "assertion failed" >&2; exit 1; esac'
    files: dict[str, Path] = {name: deb.file for name, deb in debs.items()}
    files["qemu-system-x86"] = with_fault(debs["qemu-system-x86"], "/usr/bin/qemu-system-x86_64", fault, host.lab.dir)
    for file in files.values():
        host.lab.repo.add(file)


def broken_emulator_is_rolled_back_after_a_later_reboot(host: Host) -> None:
    node, setting = host.node, "/etc/lockkeeper/conf.d/70-reboot.toml"
    node.script(f"echo 'reboot.when = \"never\"' > {setting}; systemctl reload lockkeeperd")
    try:
        add_broken_emulator(host, 2)
        host.update(timeout=240)
        last = node.state()["last"]
        node.rebootctl("reboot", "--now")
        host.await_end(last, "rolled-back", 480)
        assert host.running() == ALL and host.quarantine(), status_text(node)
    finally:
        node.script(f"rm {setting}; systemctl reload lockkeeperd")


def broken_emulator_is_rolled_back(host: Host) -> None:
    add_broken_emulator(host, 1)
    assert "(libvirt) no longer runs: /usr/bin/virsh failed" in (reason := host.update("rolled-back", 480)), reason
    assert host.running() == ALL, host.running()


def broken_name_server_is_rolled_back(host: Host) -> None:
    """libvirt's network cannot start without it, and libvirt does not try again."""
    [deb] = host.packages.raised([host.packages.installed["dnsmasq-base"]], 1).values()
    host.lab.repo.add(with_fault(deb, "/usr/sbin/dnsmasq", 'case "$*" in *conf-file*) exit 1; esac', host.lab.dir))
    assert "fails too" not in (reason := host.update("rolled-back", 480)), reason
    assert host.running() == ALL, host.running()


@contextlib.contextmanager
def guest_with(host: Host, name: str, device: str) -> Iterator[None]:
    host.node.write(f"/root/{name}.xml", DOMAIN.format(name).replace("<devices>", f"<devices>{device}"))
    host.node.script(f"virsh define /root/{name}.xml; virsh start {name}")
    try:
        yield
    finally:
        host.node.script(f"virsh destroy {name} || true; virsh undefine {name}")


def what_was_made_by_hand_is_named_beforehand(host: Host) -> None:
    host.node.script("""
        ip link add br9 type bridge; mkdir /srv/vault /srv/disk; mount --bind /srv/disk /srv/vault; truncate -s 1M /srv/vault/disk
        incus launch -q small scratch --ephemeral -c security.privileged=true -c raw.lxc=lxc.signal.halt=SIGUSR2 < /dev/null
        cp -r /var/lib/lxc/box /var/lib/lxc/nas
        echo 'lxc.mount.entry = /srv/vault data none bind,create=dir 0 0' >> /var/lib/lxc/nas/config; lxc-start nas
        cp -r /var/lib/lxc/box /var/lib/lxc/dmz
        sed -i 's/= empty/= veth\\nlxc.net.0.link = br9/' /var/lib/lxc/dmz/config; lxc-start dmz
    """)
    bridge = "<interface type='bridge'><source bridge='br9'/><rom enabled='no'/></interface>"
    with guest_with(host, "bridged", bridge), guest_with(host, "vault", DISK.format("/srv/vault/disk")):
        for text in ("needs the bridge br9", "needs the mount /srv/vault", "guest scratch", "guest nas", "guest dmz"):
            assert host.finding(text)["code"] == "workload-at-risk"
        host.add_kernel()
        host.update(timeout=240)
        assert host.running() == ALL and not host.is_healthy() and not host.quarantine(), status_text(host.node)


def deleted_image_holds_the_reboot(host: Host) -> None:
    host.node.script("truncate -s 1M /srv/installer.iso")
    with guest_with(host, "new", DISK.format("/srv/installer.iso") + "<controller type='scsi' model='virtio-scsi'/>"):
        host.node.script("truncate -s 1M /srv/more.img; virsh attach-disk new /srv/more.img sdb")
        host.node.look()
        assert "without its disk sdb" in status_text(host.node), status_text(host.node)
        host.node.script("rm /srv/installer.iso")
        host.node.look()
        assert "the guest new needs /srv/installer.iso" in status_text(host.node), status_text(host.node)


def copy_of_a_disk_is_awaited(host: Host) -> None:
    node, boots = host.node, host.node.boots
    node.script("truncate -s 1M /srv/db.img /srv/copy.img")
    with guest_with(host, "db", DISK.format("/srv/db.img")):
        node.script("virsh blockcopy db hda /srv/copy.img --reuse-external --format raw --transient-job")
        host.add_kernel()
        last = host.offer()
        host.await_wait_for_job("a copy or a migration of guest db", lambda: node.boots == boots)
    host.await_end(last, timeout=240)


def flushed_nat_is_an_incident(host: Host) -> None:
    node = host.node
    node.write("/root/outer.xml", '<network><name>outer</name><forward mode="nat"/><ip address="10.98.0.1" prefix="24"/></network>')
    node.script("virsh net-create /root/outer.xml; incus network create shops ipv4.address=10.97.0.1/24 ipv4.nat=true ipv6.address=none")
    try:
        host.add_kernel("nft flush ruleset", needs_reboot=False)
        host.update()
        assert not host.is_healthy() and not host.quarantine(), status_text(node)
        assert all(f"nat of the guests in 10.{net}.0.0/24" in str(node.verdicts()) for net in (97, 98)), node.verdicts()
        node.script("systemctl restart libvirtd lxc-net incus; virsh net-list; incus network list")
        host.await_end_of_incident("nat of the guests")
    finally:
        node.script("virsh net-destroy outer; incus network delete shops")


def incus_survives_its_rollback(host: Host) -> None:
    """Its database renames and deletes its largest files whenever it stops."""
    for deb in host.packages.updates_of(["incus-base"]).values():
        host.lab.repo.add(deb.file)
    host.update(timeout=300)
    last = host.node.state()["last"]
    host.node.rebootctl("rollback", "--now", "--yes")
    host.await_end(last, "rolled-back", 300)
    assert host.running() == ALL, host.running()


def installation_in_a_guest_is_awaited(host: Host) -> None:
    """A script stands in for dpkg."""
    node, boots, root = host.node, host.node.boots, "/root/image/rootfs"
    node.write(f"{root}/bin/dpkg", "#!/bin/busybox sh\nwhile [ -e /bin/dpkg ]; do /bin/busybox sleep 1; done\n", 0o755)
    node.script(f"echo ::once:/bin/dpkg >> {root}/etc/inittab; lxc-stop --kill box; lxc-start box")
    host.add_kernel()
    last = host.offer()
    try:
        host.await_wait_for_job("dpkg in guest box", lambda: node.boots == boots)
    finally:
        node.run("rm", f"{root}/bin/dpkg")
    host.await_end(last, timeout=240)


def migrated_guest_is_not_started(host: Host) -> None:
    hook = "/etc/lockkeeper/hooks.d/pre-reboot/10-migrate"
    host.node.write(hook, "#!/bin/sh\nvirsh destroy manual || true\n", 0o755)
    host.add_kernel()
    host.update(timeout=240)
    host.node.run("rm", hook)
    assert host.running() == ALL - {"manual"}, host.running()
    host.await_incident("guest manual")


def guest_that_cannot_start_does_not_hold_the_slot(host: Host) -> None:
    """It fails with the old versions too, so the update is cleared."""
    host.node.script("echo 'lxc.mount.entry = /gone mnt none bind,create=dir 0 0' >> /var/lib/lxc/box/config")
    host.add_kernel()
    last = host.offer()
    try:
        until("the cycle ends", lambda: host.node.state()["last"] != last, 400, 1, host.node.explain)
        until("the status names the guest", lambda: "guest box (lxc) no longer runs" in status_text(host.node), 30, 1)
    finally:
        host.node.script("sed -i /gone/d /var/lib/lxc/box/config")


def accepted_guest_is_missed_after_a_rollback(host: Host) -> None:
    """The update breaks the guest's next start, which comes with a later reboot."""
    node = host.node
    node.write("/usr/local/bin/hook", "#!/bin/sh\ntest ! -e /etc/lab-broken\n", 0o755)
    node.script("echo 'lxc.hook.pre-start = /usr/local/bin/hook' >> /var/lib/lxc/box/config; lxc-start box")
    host.add_kernel("touch /etc/lab-broken", needs_reboot=False)
    host.update(timeout=240)
    node.rebootctl("reboot", "--now")
    until("the reboot has failed", lambda: node.boot_id and node.status() and node.phase() == "failed", 240, 0.5)
    node.rebootctl("accept", "--reason", "to roll back")
    until("the machine is back in service", lambda: node.phase() == "steady", 30, 0.5, node.explain)
    # The previous version may ask for a reboot, which would end a command that waits.
    last = node.state()["last"]
    node.rebootctl("rollback", "--now", "--yes")
    host.await_end(last, "rolled-back", 240)
    done = node.rebootctl("wait", check=False)
    assert done.returncode == 8 and "guest box (lxc) is gone" in done.stdout, done
    assert "lost: guest box (lxc)" in node.rebootctl("log").stdout
    host.await_incident("guest box")
    node.script("lxc-start box")
    host.await_end_of_incident("guest box")


def guests_of_a_cloud_are_left_down(host: Host) -> None:
    host.node.write("/etc/systemd/system/nova-compute.service", "[Service]\nExecStart=/bin/sleep infinity\n")
    host.node.script("systemctl start nova-compute; virsh net-autostart inner")
    host.add_kernel()
    host.update(timeout=240)
    assert host.running() == {"auto"}, host.running()
    host.assert_no_alarm()
