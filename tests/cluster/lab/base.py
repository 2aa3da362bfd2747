"""The root file system a node starts from: a stock Debian or Ubuntu with systemd, etcd and two engines.

Built once by mmdebstrap and kept in a cache directory under a name that is a digest of what it is
made of; nodes put an overlay on it and never write to it.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from . import archives, host, new_versions

CACHE = Path(os.environ.get("LOCKKEEPER_LAB_CACHE", "/var/cache/lockkeeper-lab"))
UBUNTU_SUITES = ("jammy", "noble", "resolute")
HOST_SUITE = platform.freedesktop_os_release().get("VERSION_CODENAME")
# The release of the nodes, unless a scenario asks for another. A package that was built on the host may need its glibc.
SUITE = os.environ.get("LOCKKEEPER_LAB_SUITE") or (HOST_SUITE if HOST_SUITE in ("trixie", *UBUNTU_SUITES) else "bookworm")
UBUNTU = """
    apt busybox-static ca-certificates crun curl dbus docker-compose-v2 docker.io fuse-overlayfs gpgv haproxy iproute2 jq
    libpam-systemd nginx podman procps socat systemd systemd-sysv tzdata
"""
PACKAGES = {
    "bookworm": """
    apt busybox-static ca-certificates crun curl dbus docker.io etcd-client etcd-server
    awscli docker-compose haproxy kubernetes-client socat
    fuse-overlayfs gpgv iproute2 jq libpam-systemd netavark nginx podman procps systemd systemd-sysv tzdata
    """,
    "trixie": """
    apt bindfs busybox-static ca-certificates crun curl dbus dbus-user-session docker-cli docker-compose docker.io
    etcd-client etcd-server gpgv iproute2 libpam-systemd netavark podman procps systemd systemd-sysv tzdata uidmap
    """,
    # Older than Ubuntu 22.04. The programs under test need Debian 12's C library, and Debian 11's etcd is too old.
    "bullseye": """
    apt busybox-static ca-certificates containernetworking-plugins crun curl dbus docker.io docker-compose
    fuse-overlayfs gpgv iproute2 jq libpam-systemd podman procps socat systemd systemd-sysv tzdata usrmerge
    etcd-client/bookworm etcd-server/bookworm libc6/bookworm libc-bin/bookworm
    """,
    "jammy": f"{UBUNTU} adduser containernetworking-plugins usrmerge",
    "noble": f"{UBUNTU} etcd-client etcd-server netavark",
    "resolute": f"{UBUNTU} etcd-client etcd-server netavark",
    "provisioning": """
    apt ca-certificates cloud-init dbus gpgv iproute2 libpam-systemd openssh-server procps python3 python3-apt systemd
    systemd-sysv tzdata
    """,
    "snaps": """
    apt busybox-static ca-certificates dbus etcd-client etcd-server fuse3 gpgv iproute2 libpam-systemd procps python3 snapd
    squashfs-tools squashfuse systemd systemd-sysv tzdata
    """,
    "pacemaker": """
    apt busybox-static ca-certificates corosync curl dbus etcd-client etcd-server gpgv iproute2 libpam-systemd
    pacemaker pacemaker-cli-utils procps systemd systemd-sysv tzdata
    """,
    "clusters": """
    apt busybox-static ca-certificates dbus etcd-client etcd-server galera-4 gpgv iproute2 libpam-systemd mariadb-server
    netbase patroni postgresql procps python3-etcd python3-pika python3-psycopg2 python3-pymysql python3-redis
    rabbitmq-server redis-sentinel redis-server rsync systemd systemd-sysv tzdata
    """,
}
# Ubuntu 22.04's etcd 3.3 is too old for lockkeeper.
FROM_DEBIAN_12 = {"jammy": ["etcd-client", "etcd-server"]}
# A kind of base that is named after what it is for, and the Debian it is of.
SUITES = {"provisioning": "bookworm", "provisioning-13": "trixie", "pacemaker": "bookworm", "snaps": "trixie"}
# Neither etcd nor openssl, in the release of the other nodes.
SUITES["bare"] = SUITE
PACKAGES["bare"] = "adduser apt dbus gpgv iproute2 libpam-systemd netbase openssh-server procps systemd systemd-sysv tzdata"
SUITES |= {"clusters": "bookworm", "clusters-13": "trixie", "clusters-testing": "testing"}
PACKAGES["clusters-13"] = PACKAGES["clusters-testing"] = f"{PACKAGES['clusters']} valkey-sentinel valkey-server"
PACKAGES["testing"] = PACKAGES["trixie"]
PACKAGES["provisioning-13"] = PACKAGES["provisioning"]

WEB_SERVER = """
    apt attr ca-certificates curl dbus gpgv iproute2 libcap2-bin libpam-systemd nginx openssh-server procps redis-server
    systemd systemd-sysv tzdata
"""
SERVER = f"""{WEB_SERVER}
    bind9-dnsutils cron git gnupg iputils-ping less locales logrotate man-db nftables postgresql python3 rsync rsyslog sudo
    udev vim wget xz-utils
"""
SSH_SERVER = """
    apt busybox-static dbus gpgv iproute2 libpam-systemd netbase nftables nginx openssh-server openssl procps supervisor
    systemd systemd-sysv tzdata
"""
DOCKER_HOST = """
    apt busybox-static ca-certificates dbus docker.io fuse-overlayfs gpgv iproute2 libpam-systemd netbase nftables procps
    systemd systemd-sysv tzdata
"""
MINIMAL = "apt dbus gpgv iproute2 libpam-systemd netbase procps systemd systemd-sysv tzdata"
CROWDED = f"""{MINIMAL}
    apache2 busybox-static cron curl dovecot-imapd fail2ban iptables nftables nodejs openssh-server php-fpm php-pgsql postfix
    postgresql python3-systemd supervisor tmux ufw
"""
SMALL_SERVER = f"{MINIMAL} busybox-static cron dovecot-imapd iptables nftables openssh-server postfix postgrey sudo unbound"
SMALL_SERVER += " libnss-systemd nsd samba samba-vfs-modules uwsgi-core uwsgi-plugin-python3 python3-six"
GUESTS = f"{MINIMAL} busybox-static incus-base incus-client libvirt-clients libvirt-daemon-system lxc polkitd qemu-system-x86 uidmap"
# The services that have a configuration test and are in no other base.
DAEMONS = f"{MINIMAL} apache2 bind9 dovecot-imapd fail2ban mariadb-server nftables openvpn php-fpm postfix python3-systemd samba"
DAEMONS += " sssd-proxy unbound"
CENSUS = re.sub("#.*", "", (Path(__file__).parents[1] / "census.txt").read_text(encoding="ascii"))
# These are built without the archives for updates and security, so that Debian has real updates for them.
OUTDATED = {
    "web-server": ("bookworm", WEB_SERVER),
    "ssh-server": ("bookworm", SSH_SERVER),
    "docker-host": ("bookworm", DOCKER_HOST),
    "server-12": ("bookworm", SERVER),
    "server-13": ("trixie", SERVER),
    "census": ("bookworm", CENSUS),
    "new-versions-12": ("bookworm", f"{MINIMAL} {new_versions.packages_of('new-versions-12')}"),
    "new-versions-13": ("trixie", f"{MINIMAL} {new_versions.packages_of('new-versions-13')}"),
    "php-site": ("bookworm", f"{MINIMAL} busybox-static needrestart nginx php-fpm postgresql"),
    "nights": ("trixie", f"{MINIMAL} ca-certificates docker-cli docker-compose docker.io nginx redis-server"),
    "crowded": ("bookworm", CROWDED),
    "crowded-nights": ("bookworm", f"{CROWDED} ca-certificates docker-compose docker.io nginx redis-server"),
    "small-server": ("bookworm", SMALL_SERVER),
    "guests": ("trixie", GUESTS),
    "firewalls": ("bookworm", f"{MINIMAL} busybox-static firewalld iptables-persistent nftables"),
    "daemons-12": ("bookworm", DAEMONS),
    "ldap": ("bookworm", f"{MINIMAL} libnss-sss slapd ssl-cert sssd-ldap"),
    "exim": ("bookworm", f"{MINIMAL} dnsmasq exim4-daemon-light opendkim openssl"),
    "daemons-13": ("trixie", DAEMONS),
    "databases": ("bookworm", f"{MINIMAL} less mariadb-server redis-server"),
    "old-code": ("bookworm", f"{MINIMAL} cron dbus-user-session unattended-upgrades"),
}
for _kind, (_suite, _packages) in OUTDATED.items():
    SUITES[_kind], PACKAGES[_kind] = _suite, _packages


def add_outdated(kind: str, suite: str, packages: str) -> None:
    """Adds a kind of base to `OUTDATED`, for this process."""
    OUTDATED[kind] = suite, packages
    SUITES[kind], PACKAGES[kind] = suite, packages


def base(say: Callable[[str], None], kind: str = SUITE) -> Path:
    """The directory of a kind of base, built if it is not there yet (about a minute)."""
    if kind not in PACKAGES:
        raise SystemExit(f"the lab has no base {kind}; there are: {', '.join(PACKAGES)}")
    suite = SUITES.get(kind, kind)
    packages = sorted(PACKAGES[kind].split())
    recipe = " ".join([suite, *packages])
    target = CACHE / f"{suite}-{hashlib.sha256(recipe.encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(f"{target}.lock", "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not target.is_dir():
            sources = archives.sources(suite)
            with tempfile.TemporaryDirectory() as downloads:
                debs = [archives.download("bookworm", name, Path(downloads)) for name in FROM_DEBIAN_12.get(kind, [])]
                _build(target, suite, packages, sources[:1] if kind in OUTDATED else sources, debs, say)
    return target


def debian_archive(label: str = "Debian") -> str:
    """The address of Debian's archive with this label, as the host's apt knows it."""
    if label == "Debian" and (mirror := os.environ.get("LOCKKEEPER_LAB_MIRROR")):
        return mirror
    return host.command(Path(__file__).parents[3] / "scripts/debian-archive", label).stdout.strip()


def _build(target: Path, suite: str, packages: list[str], sources: list[str], debs: list[Path], say: Callable[[str], None]) -> None:
    say(f"building the base system ({suite}, {len(packages)} packages named) in {target}")
    partial = target.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    args = ["mmdebstrap", "--variant=minbase", "--dpkgopt=force-unsafe-io", f"--include={','.join(packages)}", suite, str(partial)]
    if suite == "testing":  # its index is good for a week, and a mirror may be older
        args.insert(1, '--aptopt=Acquire::Check-Valid-Until "false"')
    if suite == "bullseye":  # its index has expired; scripts/test-oldest names the mirror
        args[1:1] = ['--aptopt=Acquire::Check-Valid-Until "false"', '--aptopt=APT::Default-Release "bullseye"']
        sources = [sources[0], archives.sources("bookworm")[0]]
    if suite in UBUNTU_SUITES:  # otherwise the host's machine id decides which updates the base gets
        args.insert(1, '--aptopt=APT::Get::Always-Include-Phased-Updates "true"')
    for deb in debs:
        install = f'cp {shlex.quote(str(deb))} "$1/extra.deb" && chroot "$1" dpkg --install /extra.deb && rm "$1/extra.deb"'
        args.insert(1, f"--customize-hook={install}")
    args += sources
    lines = []
    # If mmdebstrap dies, the host's /dev/shm must not stay mounted in a directory that is removed later.
    with subprocess.Popen(["unshare", "--mount", *args], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as builder:
        assert builder.stdout
        for line in builder.stdout:
            lines.append(line)
            if line.startswith("I: "):
                say(f"  {line[3:].strip()}")
    if builder.returncode != 0:
        shutil.rmtree(partial, ignore_errors=True)
        raise SystemExit("the base system could not be built:\n" + "".join(lines[-30:]))
    built_by = ("etc/apt/apt.conf.d/99mmdebstrap", "etc/dpkg/dpkg.cfg.d/99mmdebstrap")  # its options are not for the nodes
    for name in ("etc/machine-id", "etc/hostname", "etc/resolv.conf", "etc/apt/sources.list", *built_by):
        (partial / name).unlink(missing_ok=True)
    if suite in UBUNTU_SUITES:  # Docker 29's default image store needs an overlay, and overlays do not stack
        (partial / "etc/docker").mkdir(exist_ok=True)
        (partial / "etc/docker/daemon.json").write_text('{"features": {"containerd-snapshotter": false}}\n', encoding="ascii")
    partial.rename(target)
