"""A good update with a reboot is kept, however much else goes on: jobs that have ended, files, disks and neighbours
that come late, what always failed, what always restarts, and people who stop, remove and deploy things while
lockkeeper watches. Of a bad one among the same noise the halt names the cause, and nothing else.
"""

from lab import machine_state, workloads
from lab.fleet import Lab
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

KERNEL = {"lab-kernel": Kind.REBOOT}
APP = "lab-app"
QUICK = "--stop-signal=SIGKILL"
IDLE = "/bin/idle"
ONCE = "test -e /once/{name} && exit 0; touch /once/{name}; exec /bin/idle"  # has nothing to do the second time
ENABLED = "[Install]\nWantedBy=multi-user.target\n"
PORT = 8090
# Unit files; those with an [Install] section are enabled.
UNITS = {
    # A server that runs for as long as somebody needs it, behind a socket.
    "mc.service": "[Unit]\nStopWhenUnneeded=yes\n[Service]\nExecStart=/usr/bin/sleep infinity\n",
    "mc-proxy.service": "[Unit]\nRequires=mc.service\nAfter=mc.service\n[Service]\nExecStart=/usr/bin/sleep infinity\n",
    "mc-proxy.socket": f"[Socket]\nListenStream=/run/mc.sock\n{ENABLED.replace('multi-user', 'sockets')}",
    "import.service": "[Service]\nExecStart=/bin/sh -c 'test -e /srv/once/import && exit 0; touch /srv/once/import; exec sleep infinity'\n",
    "refresh.service": "[Service]\nType=oneshot\nExecStart=/usr/bin/test -e /run/lab-by-hand\n",
    "refresh.timer": f"[Timer]\nOnBootSec=1s\n{ENABLED.replace('multi-user', 'timers')}",
    "legacy.service": f"[Service]\nExecStart=/usr/bin/test -e /nowhere/legacy\n{ENABLED}",
    "tunnel.service": f"[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/usr/bin/test -e /run/lab-late/names\n{ENABLED}",
    "site.service": f"[Service]\nExecStart=/bin/sh -c 'busybox nc 127.0.0.1 {PORT} </dev/null && exec sleep infinity'\n{ENABLED}",
    "report.service": f"[Service]\nExecStart=/usr/bin/sleep infinity\n{ENABLED}",
    "java.service": "[Service]\nExecStart=/bin/sh -c 'trap \"exit 143\" TERM; sleep infinity & wait'\n",
    "late.service": "[Service]\nExecStart=/bin/sh -c 'until test -e /srv/once/people; do sleep 0.5; done; sleep 3; mkdir -p /run/lab-late; touch /run/lab-late/names /run/lab-late/dns.conf; exec sleep infinity'\n"
    f"{ENABLED}",
}
# The service for one connection, a job for cron, and a worker that ends every two seconds by design.
FAILING_BY_THEMSELVES = {
    "greet.socket": f"[Socket]\nListenStream=127.0.0.1:8091\nAccept=yes\n{ENABLED.replace('multi-user', 'sockets')}",
    "greet@.service": "[Service]\nExecStart=/usr/bin/false\nStandardInput=socket\n",
    "nightly.service": "[Service]\nType=oneshot\nExecStart=/usr/bin/false\n",
    "worker.service": f"[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=/usr/bin/sleep 2\nRestart=always\n{ENABLED}",
}
MAKE_THEM_FAIL = "busybox nc 127.0.0.1 8091 < /dev/null || true; systemctl start --no-block nightly"
UNITS |= FAILING_BY_THEMSELVES | {
    "clients.service": f"[Service]\nExecStart=/bin/sh -c 'while sleep 7; do {MAKE_THEM_FAIL}; done'\n{ENABLED}"
}
# On a disk of its own, which systemd has not mounted yet when it reads its files.
DISK = "/var/lib/lab-disk /srv/disk none bind 0 0\n"
ON_DISK = f"[Service]\nExecStart=/usr/bin/sleep infinity\n{ENABLED}"
# A disk that may be missing.
BACKUP = "overlay /mnt/backup overlay nofail,lowerdir=/run/lab-a:/run/lab-b 0 0\n"
CONTAINERS = [
    f"docker run --network=host --name db web /bin/sh -c 'busybox sleep 2; exec /bin/serve {PORT}'",
    "docker run --network=none --name late-file --restart=always --mount type=bind,source=/run/lab-late/dns.conf,target=/dns web /bin/idle",
    f"docker run --network=none --name build --volume=/srv/once:/once web /bin/sh -c '{ONCE.format(name='build')}'",
    "docker run --network=none --name runner web /bin/idle",
    "docker run --network=none --name web-old --restart=unless-stopped web /bin/idle",
    "docker run --network=none --name app-web-3f2a91 --restart=always web /bin/idle",
    "docker run --network=none --name slow --health-start-interval=1s --health-retries=1 --health-start-period=60s "
    "--health-cmd 'test -e /tmp/ok' web /bin/sh -c 'rm -f /tmp/ok; busybox sleep 5; echo > /tmp/ok; exec /bin/idle'",
    # Its address is given to another container at boot.
    "docker run --network=lan --ip=10.99.0.2 --name dns web /bin/idle",
    "docker run --network=lan --name neighbour --restart=always web /bin/idle",
    "docker run --network=none --name vpn web /bin/idle",
    "docker run --network=container:vpn --name torrent web /bin/idle",
    f"podman run --network=none --name job --volume=/srv/once:/once localhost/web /bin/sh -c '{ONCE.format(name='job')}'",
    "podman run --network=none --name scratch localhost/web /bin/idle",
    "podman run --network=none --name wiki --restart=unless-stopped localhost/web /bin/idle",
]
# What people do in the seconds after a boot.
PEOPLE = """
systemctl stop report java
docker stop --time=0 web-old
podman stop --time=0 wiki
docker rm -f runner
podman rm -f --time=0 scratch
docker run --detach --stop-signal=SIGKILL --network=none --name app-web-99aa01 --restart=always web /bin/idle
docker rm -f app-web-3f2a91
touch /srv/once/people
"""
# Running, and not running, after all that.
UP = {"db", "dns", "neighbour", "late-file", "slow", "vpn", "app-web-99aa01"}
DOWN = {"build", "web-old", "job", "wiki", "torrent"}


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    [node] = lab.boot(["web-1"], members=1, with_workloads=False, engines=True, suite="trixie")
    workloads.configure_podman(node)
    lab.offer("1.0", KERNEL | {APP: Kind.SERVICE})
    lab.install([node], ["lockkeeper", *KERNEL, APP])
    start(node)
    lab.configure(node, verify_timeout="60s")

    lab.offer("2.0", KERNEL)
    until("it has rebooted and watches", lambda: node.phase() == "verifying", 120, 0.1)
    node.script(f"{{ {PEOPLE} }} >&2", timeout=60)
    lab.wait_updated([node], "2.0", KERNEL, 120)
    assert not lab.etcd.slots().get("halt"), lab.etcd.slots()
    judge(node)

    lab.say("kept; now a bad one among the same noise")
    lab.configure(node, verify_timeout="45s", settle="5s")
    before = machine_state.capture(node)
    lab.offer("3.0", KERNEL | {APP: Kind.BAD_SERVICE})
    halt = until("the group is halted", lambda: lab.etcd.slots().get("halt"), 180, 0.3)
    lab.say(f"halted: {halt['reason']}")
    assert halt["reason"].startswith(f"{APP}.service is failed (exit-code); {APP} 3.0, which"), halt
    until("it is undone, and the slot given back", lambda: lab.at_rest() and node.phase() == "steady", 120, 0.3)
    before.assert_restored()
    assert node.versions([*KERNEL, APP]) == {"lab-kernel": "2.0", APP: "1.0"}, node.versions([*KERNEL, APP])
    judge(node)


def start(node: Node) -> None:
    """Starts all the noise."""
    for name, text in UNITS.items():
        node.write(f"/etc/systemd/system/{name}", text)
    node.write("/var/lib/lab-disk/on-disk.service", ON_DISK)
    fstab = node.read("/etc/fstab") or ""
    node.write("/etc/fstab", fstab + DISK + BACKUP)
    node.script(f"docker import {workloads.IMAGE} web >&2; podman import --quiet {workloads.IMAGE} localhost/web >&2")
    run = [command.replace(" run ", f" run --detach {QUICK} ") for command in CONTAINERS]
    # First, so that it has been restarted often enough.
    cron = f"docker run --detach {QUICK} --network=none --name cron --restart=always web /bin/busybox sleep 11"
    enabled = " ".join(name for name, text in UNITS.items() if "[Install]" in text)
    lines = [
        cron,
        "mkdir -p /srv/disk /srv/once /mnt/backup /run/lab-a /run/lab-b /run/lab-late; touch /run/lab-by-hand /run/lab-late/names /run/lab-late/dns.conf",
        "systemctl daemon-reload; systemctl start srv-disk.mount mnt-backup.mount",
        f"systemctl enable {enabled} /srv/disk/on-disk.service",
        "docker network create --subnet=10.99.0.0/24 lan",
        *run,
        # Its network is that of a container which is replaced.
        "docker rm -f vpn; " + next(command for command in run if "--name vpn" in command),
        "touch /srv/once/people; sleep 2; systemctl start on-disk import report java late tunnel site refresh.timer refresh mc-proxy.socket mc-proxy greet.socket worker clients; rm /srv/once/people",
        "systemctl start legacy; sleep 0.5; systemctl reset-failed legacy",
    ]
    node.script("{\n" + "\n".join(lines) + "\n} >&2", timeout=180)
    often = "docker inspect --format '{{.RestartCount}}' cron"
    until("a container has been restarted over and over", lambda: int(node.script(often)) >= 2, 60, 0.5)


def judge(node: Node) -> None:
    """Does run what should, and nothing else?"""
    running = set(node.script("docker ps --format '{{.Names}}'; podman ps --format '{{.Names}}'").split())
    assert running >= UP and not running & DOWN, f"missing: {UP - running}, running: {running & DOWN}"
    states = {
        name: node.enter("systemctl", "is-active", name, check=False).stdout.strip()
        for name in ("on-disk", "site", "tunnel", "late", "java")
    }
    # One that ends with 143 when it is stopped has failed, as systemd sees it.
    assert states.pop("java") != "active" and set(states.values()) == {"active"}, states
