"""One machine of the fleet: a systemd-nspawn container that boots, reboots and loses power for real.

Its root is an overlay over its layers, the base lowest; its boot id is new at every boot; its address is set by its own
systemd-networkd. The host kernel, its clock and its page cache are shared with the host: a power cut
loses no unsynced write (only a virtual machine can show that).
"""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from collections.abc import Iterable
from pathlib import Path

from . import host, net, paths
from .machine import Machine
from .wait import until

REBOOT = 133  # systemd-nspawn's exit status when the container asked for a reboot
POWEROFF = signal.SIGRTMIN + 4
MASKED = """
    apt-daily-upgrade.timer apt-daily.timer console-getty.service dpkg-db-backup.timer
    e2scrub_all.timer e2scrub_reap.service fstrim.timer getty@.service haproxy.service nginx.service
    podman-auto-update.service podman-auto-update.timer
    systemd-timesyncd.service systemd-udevd.service
""".split()
# They run at every boot and reload, and look for disks and consoles, which a node does not have.
GENERATORS = "cryptsetup getty gpt-auto hibernate-resume integritysetup ssh tpm2 veritysetup".split()
BOOT_ID = "/proc/sys/kernel/random/boot_id"
HOST_BOOT_ID = Path(BOOT_ID).read_text().strip()
# What nsenter would keep of the host's power: the clock, modules, raw devices, the kernel log.
NO_HOST_POWER = "-sys_time,-sys_module,-sys_rawio,-wake_alarm,-syslog"
ENVIRONMENT = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8"]


class Node(Machine):
    """A machine, from its empty overlay to its end."""

    def __init__(self, run: host.Run, network: net.Net, layers: list[Path], name: str, index: int) -> None:
        self.name = name
        self.address = f"{net.PREFIX}.{10 + index}"
        self.id = ""  # lockkeeper's node id, once it is installed
        self.boots = 0
        self._parts: list[str] = []
        self._versions: tuple[object, dict[str, str]] = (None, {})
        self._run = run
        self._net = network
        self._dir = run.dir / name
        self.root = self._dir / "root"
        self.layers = layers
        self.upper = self._dir / "upper"
        self.console = self._dir / "console.log"
        self._nspawn: subprocess.Popen | None = None
        self._supervisor: threading.Thread | None = None
        self._mount(layers)
        self._personalise()

    # ---- life ----

    def start(self) -> None:
        """Power on. From here on the node reboots by itself whenever it asks for it."""
        assert not self.powered, f"{self.name} is on already"
        self._supervisor = threading.Thread(target=self._supervise, name=f"nspawn {self.name}", daemon=True)
        self._supervisor.start()

    def wait_up(self, timeout: float = 60.0) -> None:
        """Waits until the node's systemd has finished booting."""
        until(f"{self.name} is up", self._is_up, timeout, 0.05)

    def power_cut(self) -> None:
        """The plug is pulled: every process of the node ends at once. It stays off."""
        # Whoever lives a moment longer would see the others end, and write that down.
        payload = host.cgroups(self._run.id, self.name)[0] / "payload"
        host.write_if_there(payload / "cgroup.freeze", "1")
        # Each by itself: after `cgroup.kill`, kernels may kill what systemd starts in such a cgroup in the next boot.
        for process in [*host.processes(payload), *filter(None, [self.leader])]:
            host.kill(process, signal.SIGKILL)
        host.write_if_there(payload / "cgroup.freeze", "0")
        self._wait_off(10)

    def stop(self) -> None:
        """Orderly power-off; the plug is pulled if that takes too long."""
        if leader := self.leader:
            host.kill(leader, POWEROFF)
        if not self._wait_off(30):
            self.power_cut()

    def close(self) -> None:
        """The node's end. Its journal stays readable until the run is swept."""
        self.power_cut()
        host.remove_cgroups(self._run.id, self.name)

    @property
    def powered(self) -> bool:
        """Is there power? (Also true while it reboots.)"""
        return self._supervisor is not None and self._supervisor.is_alive()

    @property
    def leader(self) -> int | None:
        """Host PID of the node's PID 1."""
        nspawn = self._nspawn
        if nspawn is None:
            return None
        try:
            tasks = list(Path(f"/proc/{nspawn.pid}/task").iterdir())
            # Read twice: the kernel may leave a child out of the list if a sibling exits during the read.
            children = (pid for task in tasks * 2 for pid in (task / "children").read_text().split())
            return next((int(pid) for pid in children if is_first_process(pid)), None)
        except OSError:
            return None

    @property
    def boot_id(self) -> str | None:
        """The running boot's id; `None` while the node is off or between two boots."""
        leader = self.leader
        try:
            boot_id = Path(f"/proc/{leader}/root{BOOT_ID}").read_text().strip() if leader else None
        except OSError:
            return None
        # A first process that has not changed its root yet still sees the host's.
        return None if boot_id == HOST_BOOT_ID else boot_id

    # ---- commands ----

    def run(self, *args: str, check: bool = True, timeout: float = 120.0) -> subprocess.CompletedProcess:
        """Runs a command as a transient unit of the node's own systemd, with the node's own rights.

        What it leaves running (a container's monitor, for one) goes on when it ends.
        """
        unit = ["systemd-run", "--quiet", "--wait", "--pipe", "--collect", "--service-type=exec"]
        properties = [f"--property=RuntimeMaxSec={timeout:.0f}", "--property=KillMode=process"]
        return self.enter(*unit, *properties, "--", *args, check=check, timeout=timeout + 10)

    def enter(self, *args: str, check: bool = True, timeout: float = 60.0) -> subprocess.CompletedProcess:
        """Runs a command inside the node but outside its systemd: for quick questions only."""
        leader = self.leader
        if leader is None:
            raise host.CommandFailed(f"{self.name} is off: {' '.join(args)}")
        done = host.patiently(*way_in(leader), *args, timeout=timeout)
        if check and done.returncode != 0:
            raise host.CommandFailed(f"{self.name}: {args[-1]}: exit status {done.returncode}: {done.stdout}{done.stderr}")
        return done

    def versions(self, packages: Iterable[str]) -> dict[str, str]:
        """Scenarios ask several times a second, so dpkg is asked again only when its database has changed."""
        packages = list(packages)
        try:
            database = Path(f"/proc/{self.leader}/root/var/lib/dpkg")
            status = (database / "status").stat()
            key = (packages, status.st_ino, status.st_ctime_ns, os.listdir(database / "updates"))
        except OSError:
            return super().versions(packages)
        known, found = self._versions
        # An empty answer may be that of a node on its way down.
        if known != key or not found:
            found = super().versions(packages)
            self._versions = (key, found)
        return dict(found)

    # ---- looking in from the host ----

    def path(self, inside: str) -> Path:
        """The host's path of a file on the node's disk. If the file itself is a link, that is not followed."""
        directory, name = os.path.split(inside)
        return paths.resolve(self.root, directory) / name

    def read(self, inside: str) -> str | None:
        """The text of a file on the node's disk; `None` when there is none."""
        try:
            return paths.resolve(self.root, inside).read_text(encoding="utf-8")
        except OSError:
            return None

    def write(self, inside: str, content: str | bytes, mode: int = 0o644) -> None:
        """Writes a file on the node's disk."""
        path = paths.resolve(self.root, inside)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        path.chmod(mode)

    def processes(self, unit: str, below: str = "system.slice") -> list[int]:
        """Host PIDs of a unit of the node; of the whole slice when `unit` is empty."""
        top = host.cgroups(self._run.id, self.name)[0]
        return host.processes(top / "payload" / below / unit)

    def main_process(self, unit: str) -> int | None:
        """Returns the host PID of a unit's main process. The others come and go: the agent runs dpkg-query, for example."""
        own = self.enter("systemctl", "show", "--property=MainPID", "--value", unit).stdout.strip()
        return next((pid for pid in self.processes(unit) if inner_pids(str(pid))[:1] == [own]), None)

    def journal(self, *args: str) -> str:
        """The node's journal, of every boot, read from its disk."""
        directory = self.path("/var/log/journal")
        return host.command("journalctl", "-D", directory, "--no-pager", "-o", "short-precise", *args, check=False).stdout

    # ---- inner works ----

    def _mount(self, layers: list[Path]) -> None:
        for part in ("upper", "work", "root"):
            (self._dir / part).mkdir(parents=True)
        folders = f"lowerdir={':'.join(map(str, reversed(layers)))},upperdir={self._dir}/upper,workdir={self._dir}/work"
        # Nothing waits for the disk: a power cut here takes processes away, and no page of the cache.
        host.command("mount", "-t", "overlay", "overlay", "-o", f"{folders},volatile", self.root)

    def _personalise(self) -> None:
        self.write("/etc/hostname", f"{self.name}\n")
        self.write("/etc/hosts", f"127.0.0.1 localhost {self.name}\n")
        self.write("/etc/machine-id", f"{os.urandom(16).hex()}\n", 0o444)
        self.path("/var/log/journal").mkdir(parents=True, exist_ok=True)
        self.write(
            "/etc/systemd/network/10-host0.network",
            f"[Match]\nName=host0\n[Network]\nAddress={self.address}/24\nGateway={net.HOST}\n"
            "LinkLocalAddressing=no\nLLDP=no\n",
        )
        self.wants("multi-user.target", "systemd-networkd.service")
        self.wants("network-online.target", "systemd-networkd-wait-online.service")
        for unit in MASKED:
            self.mask(unit)
        for name in GENERATORS:
            self.write(f"/etc/systemd/system-generators/systemd-{name}-generator", "")

    def part(self, inside: str, megabytes: int) -> Path:
        """A file system of its own below a path, before the node boots; it outlives reboots. Returns its path on the host."""
        place = self._dir / f"part-{len(self._parts)}"
        place.mkdir()
        host.command("mount", "-t", "tmpfs", "-o", f"size={megabytes}m,mode=755", "tmpfs", place)
        self._parts.append(f"--bind={place}:{inside}")
        return place

    def move_to_ext4(self, megabytes: int) -> None:
        """Replaces the overlay with a copy on ext4, before the node boots. On an overlay, deleting a layer's file frees nothing."""
        image = self._dir / "root.img"
        host.command("mkfs.ext4", "-q", "-d", self.root, image, f"{megabytes}M", timeout=600)
        host.command("umount", self.root)
        host.command("mount", "-o", "loop,nobarrier", image, self.root)
        self.layers, self.upper = [], self.root

    def forgets(self) -> None:
        """From the next start on, what is written is gone when the node goes off."""
        self._parts.append("--volatile=overlay")

    def wants(self, target: str, unit: str) -> None:
        """Enables a unit on the node's disk, before it boots."""
        link = self.path(f"/etc/systemd/system/{target}.wants/{unit}")
        link.parent.mkdir(parents=True, exist_ok=True)
        if not link.is_symlink():
            link.symlink_to(f"/lib/systemd/system/{unit}")

    def mask(self, unit: str) -> None:
        """Masks a unit on the node's disk, before it boots."""
        link = self.path(f"/etc/systemd/system/{unit}")
        link.unlink(missing_ok=True)
        link.symlink_to("/dev/null")

    def _supervise(self) -> None:
        status = REBOOT
        while status == REBOOT:
            with open(self.console, "ab") as console:
                # The session of its own keeps a Ctrl-C on our terminal from the nodes.
                self._nspawn = subprocess.Popen(
                    self._command(), stdin=subprocess.DEVNULL, stdout=console, stderr=console, start_new_session=True
                )
            self.boots += 1
            status = self._nspawn.wait()
        self._nspawn = None

    def _command(self) -> list[str]:
        enter_cgroups = []
        for cgroup in host.cgroups(self._run.id, self.name):
            enter_cgroups.append(f"mkdir -p {cgroup} && echo $$ > {cgroup}/cgroup.procs")
        nspawn = [
            "systemd-nspawn", "--quiet", f"--directory={self.root}", f"--machine={self._run.id}-{self.name}", "--boot",
            "--register=no", "--keep-unit", "--network-veth", f"--network-bridge={net.BRIDGE}",
            "--system-call-filter=@keyring bpf fanotify_init fanotify_mark perf_event_open",
            "--bind=/dev/fuse", "--console=pipe", "--resolv-conf=off",
            "--timezone=off", "--link-journal=no", *self._parts,
        ]
        # The node ends with this program, however this program ends.
        outside = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net={self._net.path}"]
        settings = ["env", "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", "SYSTEMD_NSPAWN_LOCK=0"]
        return ["sh", "-ec", f"{' && '.join(enter_cgroups)} && exec \"$@\"", "sh", *settings, *outside, *nspawn]

    def _is_up(self) -> bool:
        try:
            said = self.enter("systemctl", "is-system-running", check=False).stdout.strip()
        except host.CommandFailed:
            return False  # It is off, or between two boots.
        return said in ("running", "degraded")

    def _wait_off(self, timeout: float) -> bool:
        if self._supervisor:
            self._supervisor.join(timeout)
        return not self.powered


def way_in(leader: int) -> list[str]:
    """The command that runs another one inside the node of this PID 1."""
    inside = ["nsenter", "-t", str(leader), "-m", "-u", "-i", "-n", "-p", "-C", "-r", "-w"]
    return [*inside, "setpriv", f"--bounding-set={NO_HOST_POWER}", "--inh-caps=-all", *ENVIRONMENT]


def is_first_process(pid: str) -> bool:
    """Is this (a PID of the host) the first process of a node? (Of a container in a node: no.)"""
    return inner_pids(pid) == ["1"]


def inner_pids(pid: str) -> list[str]:
    """Returns the PIDs that a process of the host has in its node, and in any container there."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return []  # It has exited since it was listed, as nspawn's setup process does at every boot.
    for line in status.splitlines():
        if line.startswith("NSpid:"):
            return line.split()[2:]
    return []
