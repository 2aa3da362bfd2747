"""A container of Debian's Docker never goes on serving the empty directory below its file system. If that comes late, or its
FUSE service is restarted, the container is restarted. If it stays away, the container stays down, and both are an incident for
which no update is blamed. A file system that hangs does not hold an update up.

The web server in a container has to answer after an update.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from lab import workloads
from lab.failures import status_text
from lab.fleet import Lab
from lab.single import SingleServer
from lab.wait import until

# Bind mounts stand in for the disks. The boot mounts /mnt/usb only after lab-disk.service.
FSTAB = "/srv/disk /mnt/usb none bind,nofail,x-systemd.requires=lab-disk.service\n"
DISK = "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=/bin/sh -e /etc/lab-disk\n"
POOL = """[Service]
ExecStart=/usr/bin/fuse-overlayfs -f -o lowerdir=/srv/disk /mnt/pool
ExecStartPost=/bin/sh -c 'until mountpoint -q /mnt/pool; do sleep 0.1; done'
ExecStopPost=-/bin/umount --lazy /mnt/pool
"""
SET_UP = f"""
mkdir -p /srv/disk/photos /mnt/hand /mnt/pool
echo real > /srv/disk/photos/db
docker import {workloads.IMAGE} web
"""


def scenario(lab: Lab) -> None:
    lab.repo.pose_as_debian("bookworm")
    node = lab.node("server", "docker-host")
    node.write(workloads.IMAGE, (lab.dir / "web.tar").read_bytes())
    for path, text in {
        "fstab": FSTAB,
        "lab-disk": "",
        "systemd/system/lab-disk.service": DISK,
        "systemd/system/pool.service": POOL,
    }.items():
        node.write(f"/etc/{path}", text)
    node.path("/srv/disk").mkdir()
    node.start()
    node.wait_up(120)
    node.script(SET_UP)
    server = SingleServer(lab, node)
    server.init()
    server.run(
        late_disk,
        late_disk_by_other_paths,
        disk_that_comes_during_the_health_check,
        disk_that_comes_after_the_stop,
        late_disk_of_a_service,
        missing_disk,
        missing_disk_of_a_service,
        disk_that_comes_between_cycles,
        disk_that_goes_before_the_reboot,
        disk_mounted_by_hand,
        restarted_file_system,
        hanging_file_system,
        absent_disk_is_no_evidence,
        silent_site,
    )


@contextlib.contextmanager
def container_on(server: SingleServer, mount: str, policy: str = "unless-stopped") -> Iterator[None]:
    server.node.script(f"docker run --detach --name photos --restart {policy} --network none -v {mount}/photos:/data web /bin/idle")
    try:
        assert sees_its_data(server)
        yield
    finally:
        server.node.script("docker rm --force photos; : > /etc/lab-disk")


def sees_its_data(server: SingleServer) -> bool:
    return server.node.run("docker", "exec", "photos", "/bin/busybox", "cat", "/data/db", check=False).stdout == "real\n"


def assert_is_lost_until(server: SingleServer, mount: str, repair: str) -> None:
    node = server.node
    assert not node.script("docker ps --quiet"), "the container runs without its disk"
    until("the status names the mount", lambda: f"{mount} is no longer mounted" in status_text(node), 10, 0.5, lambda: status_text(node))
    assert not server.is_healthy() and not server.quarantine(), status_text(node)
    node.script(f"{repair}; docker start photos")
    assert sees_its_data(server)
    server.await_end_of_incident("Out of service")
    server.assert_no_alarm()


def late_disk(server: SingleServer) -> None:
    with container_on(server, "/mnt/usb"):
        server.add_kernel("echo 'until [ -d /mnt/usb/photos ] && pgrep -f [/]bin/idle; do sleep 0.5; done' > /etc/lab-disk")
        server.update()
        assert sees_its_data(server), "the container sees the directory below the mount"
        server.assert_no_alarm()


def late_disk_by_other_paths(server: SingleServer) -> None:
    node = server.node
    ways = {"link": ("/srv/link:/data", "/data"), "volume": ("photos:/data", "/data"), "parent": ("/mnt:/m", "/m/usb/photos")}
    node.script("ln -s /mnt/usb/photos /srv/link; docker volume create -o type=none -o o=bind -o device=/mnt/usb/photos photos")
    for name, (mount, _) in ways.items():
        node.script(f"docker run --detach --name {name} --restart always --network none -v {mount} web /bin/idle")
    try:
        node.script("mkdir /run/root; mount --bind / /run/root; mkdir -p /run/root/mnt/usb/photos; umount /run/root")
        server.add_kernel("echo 'until [ $(pgrep -cf [/]bin/idle) = 3 ]; do sleep 0.5; done; sleep 1' > /etc/lab-disk")
        server.update()
        for name, (_, data) in ways.items():
            assert node.run("docker", "exec", name, "/bin/busybox", "cat", f"{data}/db", check=False).stdout == "real\n", name
    finally:
        node.script(f"docker rm --force {' '.join(ways)}; : > /etc/lab-disk")


def disk_that_comes_during_the_health_check(server: SingleServer) -> None:
    """A container that has only the parent directory is not stopped meanwhile."""
    node, verifies = server.node, "journalctl -b -u lockkeeperd | grep -q verifying"
    node.script("docker run --detach --name parent --restart always --network none -v /mnt:/m web /bin/idle")
    try:
        server.add_kernel(f"echo 'until {verifies}; do sleep 0.1; done' > /etc/lab-disk")
        server.update()
        assert node.run("docker", "exec", "parent", "/bin/busybox", "cat", "/m/usb/photos/db", check=False).stdout == "real\n"
    finally:
        node.script("docker rm --force parent; : > /etc/lab-disk")


def disk_that_comes_after_the_stop(server: SingleServer) -> None:
    with container_on(server, "/mnt/usb"):
        stopped = "journalctl -b -u lockkeeper-executor | grep -q stopping.it"
        server.add_kernel(f"echo 'until {stopped}; do sleep 0.2; done' > /etc/lab-disk")
        server.update()
        assert sees_its_data(server), status_text(server.node)
        server.assert_no_alarm()


def late_disk_of_a_service(server: SingleServer) -> None:
    node = server.node
    node.write("/etc/systemd/system/films.service", "[Service]\nExecStart=/usr/bin/env -C /mnt/usb sleep infinity\n")
    node.wants("multi-user.target", "films.service")
    node.script("systemctl daemon-reload; systemctl start films")
    try:
        server.add_kernel("echo 'until systemctl is-active films; do sleep 0.2; done; sleep 1' > /etc/lab-disk")
        server.update()
        assert node.script("cat /proc/$(systemctl show -P MainPID films)/cwd/photos/db || true") == "real\n"
    finally:
        node.script("systemctl stop films; rm /etc/systemd/system/films.service /etc/systemd/system/*/films.service; : > /etc/lab-disk")


def missing_disk(server: SingleServer) -> None:
    with container_on(server, "/mnt/usb"):
        server.node.write("/etc/systemd/system/mnt-usb.mount.d/away.conf", "[Unit]\nAssertPathExists=!/etc/lab-away\n")
        server.add_kernel("touch /etc/lab-away")
        server.update()
        assert_is_lost_until(server, "mnt-usb.mount", "rm /etc/lab-away; systemctl start mnt-usb.mount")


def missing_disk_of_a_service(server: SingleServer) -> None:
    node = server.node
    run = "/usr/bin/docker run --rm --name dlna --stop-timeout 0 --mount type=bind,src=/mnt/usb/photos/db,dst=/db web /bin/idle"
    node.write("/etc/systemd/system/dlna.service", f"[Service]\nExecStart={run}\n")
    node.write("/etc/systemd/system/mnt-usb.mount.d/away.conf", "[Unit]\nAssertPathExists=!/etc/lab-away\n")
    node.script("systemctl daemon-reload; systemctl start dlna; until docker top dlna; do sleep 0.2; done")
    try:
        server.add_kernel("touch /etc/lab-away")
        server.update()
        server.await_incident("mnt-usb.mount", "dlna.service")
    finally:
        node.script("rm /etc/lab-away /etc/systemd/system/dlna.service; systemctl start mnt-usb.mount")


def disk_that_comes_between_cycles(server: SingleServer) -> None:
    node = server.node
    for source, lacking in (("/mnt/usb/photos", "/mnt/usb/photos"), ("/mnt", "/mnt/usb")):
        node.script(f"systemctl stop mnt-usb.mount; docker run --detach --name early --restart always -v {source}:/data web /bin/idle")
        try:
            node.look()
            node.script("systemctl start mnt-usb.mount")
            node.look()
            text = f"needs a restart with {lacking}"
            until("the status names it", lambda text=text: text in status_text(node), 10, 1, lambda: status_text(node))
            node.script("docker restart --time 0 early")
            server.await_end_of_incident("Out of service")
        finally:
            node.script("docker rm --force early")


def disk_that_goes_before_the_reboot(server: SingleServer) -> None:
    node = server.node
    node.write("/etc/systemd/system/mnt-ram.mount", "[Mount]\nWhat=tmpfs\nWhere=/mnt/ram\nType=tmpfs\n")
    node.write("/etc/systemd/system/mnt-ram.mount.d/away.conf", "[Unit]\nAssertPathExists=!/etc/lab-gone\n")
    node.wants("local-fs.target", "mnt-ram.mount")
    mount = "rm -f /etc/lab-gone; systemctl daemon-reload; systemctl start mnt-ram.mount; cp -r /srv/disk/photos /mnt/ram"
    node.script(mount)
    with container_on(server, "/mnt/ram"):
        node.script("touch /etc/lab-gone; systemctl stop mnt-ram.mount")
        server.add_kernel()
        server.update()
        assert_is_lost_until(server, "mnt-ram.mount", mount)
    node.script("systemctl stop mnt-ram.mount; rm -r /etc/systemd/system/mnt-ram.mount* /etc/systemd/system/*/mnt-ram.mount")


def disk_mounted_by_hand(server: SingleServer) -> None:
    mount = "mount --bind /srv/disk /mnt/hand"
    server.node.script(mount)
    with container_on(server, "/mnt/hand", "no"):
        server.add_kernel()
        server.update()
        assert not server.node.script("ls /mnt/hand"), "lockkeeper has started the container without its disk"
        assert_is_lost_until(server, "mnt-hand.mount", mount)


def restarted_file_system(server: SingleServer) -> None:
    server.node.script("systemctl start pool")
    with container_on(server, "/mnt/pool"):
        server.add_kernel("systemctl restart pool", needs_reboot=False)
        server.update()
        assert sees_its_data(server), "the container has kept the dead mount"


def hanging_file_system(server: SingleServer) -> None:
    """With a timeout of 0, each access asks the stopped service."""
    node = server.node
    node.script(
        "sed -i 's/-o lowerdir/-o timeout=0,lowerdir/' /etc/systemd/system/pool.service; systemctl daemon-reload; systemctl restart pool"
    )
    with container_on(server, "/mnt/pool"):
        node.script("systemctl kill --signal=STOP pool")
        try:
            server.add_kernel(needs_reboot=False)
            server.update(timeout=45)
        finally:
            node.script("systemctl kill --signal=CONT pool")


def absent_disk_is_no_evidence(server: SingleServer) -> None:
    node = server.node
    node.script("systemctl start pool mnt-usb.mount")
    node.write("/etc/systemd/system/films.service", "[Service]\nExecStart=/bin/sh -c 'test -e /run/away && exit 1; exec sleep inf'\n")
    node.write("/etc/systemd/system/mnt-usb.mount.d/away.conf", "[Unit]\nAssertPathExists=!/run/away\n")
    node.script("systemctl daemon-reload; systemctl start films")
    ends = "systemctl kill --signal=STOP pool; systemctl stop mnt-usb.mount; systemctl restart films"
    server.add_kernel(f"touch /run/away; {ends}", needs_reboot=False)
    try:
        last = server.offer()
        until("the rollback begins", lambda: node.phase() == "undoing", 90, 0.1, lambda: status_text(node))
    finally:
        node.script("rm -f /run/away; systemctl kill --signal=CONT pool; systemctl start mnt-usb.mount films")
    reason = server.await_end(last, "rolled-back")
    node.script("systemctl stop films")
    assert all(f"{mount} is not mounted, or does not answer" in reason for mount in ("/mnt/pool", "/mnt/usb")), reason
    assert "faulted" in str(node.state()), node.state()


def silent_site(server: SingleServer) -> None:
    """Docker keeps the published port open."""
    server.node.script("docker run --detach --name site -p 8099:80 web /bin/idle")
    server.add_kernel("docker exec site /bin/busybox httpd -p 80 -h /www", needs_reboot=False)
    server.update()
    server.add_kernel("pkill -9 -f '[h]ttpd -p 80'", needs_reboot=False)
    assert "(container site (docker) answered with" in (reason := server.update("rolled-back")), reason
