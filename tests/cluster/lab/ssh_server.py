"""A node with Debian's sshd behind ssh.socket, nginx and Supervisor, and a login to it from the lab's namespace."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable

from . import host
from .cases import Cases
from .fleet import Lab
from .real_packages import with_fault
from .wait import until

SSH_OPTIONS = ("BatchMode=yes", "ConnectTimeout=10", "IdentitiesOnly=yes", "IdentityAgent=none", "StrictHostKeyChecking=accept-new")


class SshServer(Cases):
    """The node, not booted yet."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab, "ssh-server")
        self._key = lab.dir / "ssh-key"
        host.command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._key)
        self.node.write("/root/.ssh/authorized_keys", self._key.with_suffix(".pub").read_bytes(), 0o600)
        # The lab masks nginx.
        self.node.path("/etc/systemd/system/nginx.service").unlink()

    def boot(self, packages: Iterable[str] = ()) -> None:
        """Also puts sshd behind its socket, as Debian's README says."""
        super().boot(packages)
        self.node.script("systemctl disable -q --now ssh.service; systemctl enable -q --now ssh.socket")
        self.assert_login_works()

    def offer_openssh(self, number: int, fault: str = "") -> None:
        """Adds OpenSSH in the version `+labNUMBER` to the archive. Its sshd first runs the shell commands `fault`."""
        installed = [self.packages.installed[name] for name in self.packages.with_siblings(["openssh-server"])]
        for deb in self.packages.raised(installed, number).values():
            broken = fault and deb.name == "openssh-server"
            self.lab.repo.add(with_fault(deb, "/usr/sbin/sshd", fault, self.lab.dir) if broken else deb.file)

    def assert_login_works(self) -> None:
        """root can log in from outside the node."""
        until("a login from outside works", lambda: self._login().stdout.strip() == self.node.name, 5, 1, lambda: self._login().stderr)

    def _login(self) -> subprocess.CompletedProcess:
        options = [f"-o{option}" for option in (*SSH_OPTIONS, f"UserKnownHostsFile={self.lab.dir}/known-hosts")]
        ssh = ["ssh", "-n", "-F", "/dev/null", "-i", self._key, *options, f"root@{self.node.address}"]
        return host.command("nsenter", f"--net={self.lab.net.path}", *ssh, "cat /etc/hostname", check=False)
