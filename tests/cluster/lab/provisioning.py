"""Fresh nodes with sshd, Python and cloud-init, a hub for them to join, and Ansible in the lab's network."""

from __future__ import annotations

import json
import os
import shutil
import subprocess

from . import host
from .cli import REPOSITORY, hub_of
from .fleet import Lab
from .node import Node
from .ssh_server import SSH_OPTIONS

SHIPPED = REPOSITORY / "units/usr/share/lockkeeper"
# The data source is a directory, so no metadata address is asked. The modules that are left out would change disks,
# users and the host name.
CLOUD_CONFIG = """
datasource_list: [NoCloud]
datasource: {NoCloud: {fs_label: null}}
network: {config: disabled}
cloud_init_modules: [write-files]
cloud_config_modules: [runcmd]
cloud_final_modules: [package-update-upgrade-install, scripts-user]
"""
QUICK_SETTINGS = """
[check]
first = "1h"
[drain]
wait = "1s"
[verify]
grace = "3s"
settle = "2s"
timeout = "15s"
[fleet_lock]
interval = "1s"
[packages]
origins = "all"
"""
ANSIBLE_CONFIG = """
[defaults]
inventory = {directory}/inventory.json
roles_path = {roles}
private_key_file = {directory}/key
remote_user = root
interpreter_python = /usr/bin/python3
local_tmp = {directory}/tmp
[ssh_connection]
ssh_args = -F /dev/null -oControlMaster=auto -oControlPersist=5s -oUserKnownHostsFile={directory}/known-hosts {options}
control_path_dir = {directory}/cp
"""


def fresh_node(lab: Lab, name: str, user_data: str | None = None, kind: str = "provisioning") -> Node:
    """A node without lockkeeper, not booted yet. cloud-init runs only if there is user data."""
    node = lab.node(name, kind, fresh=True)
    # This replaces the package's list of data sources.
    node.write("/etc/cloud/cloud.cfg.d/90_dpkg.cfg", CLOUD_CONFIG)
    if user_data is None:
        node.write("/etc/cloud/cloud-init.disabled", "")
    else:
        node.write("/var/lib/cloud/seed/nocloud/meta-data", f"instance-id: {name}\n")
        node.write("/var/lib/cloud/seed/nocloud/user-data", user_data, 0o600)
    return node


def start_hub(lab: Lab) -> str:
    """Boots a node with a hub; returns its join string."""
    hub = fresh_node(lab, "hub")
    hub.start()
    hub.wait_up()
    shutil.copy(hub_of(lab.deb), hub.path("/root/hub.deb"))
    hub.script("apt-get -q update && apt-get -qy install /root/hub.deb", timeout=180)
    return json.loads(hub.run("lockkeeper-hub", "init", "--json", "--address", hub.address).stdout)["join"]


class Ansible:
    """A control machine: the host's Ansible, with its own configuration and key."""

    def __init__(self, lab: Lab, nodes: dict[Node, dict[str, str]]) -> None:
        """`nodes`: the inventory, with each node's variables."""
        assert shutil.which("ansible-playbook"), "install Debian's ansible-core: scripts/install-deps cluster-long"
        self._lab = lab
        self.dir = lab.dir / "ansible"
        self.dir.mkdir(mode=0o700)
        host.command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.dir / "key")
        for node in nodes:
            node.write("/root/.ssh/authorized_keys", (self.dir / "key.pub").read_bytes(), 0o600)
        hosts = {node.name: {"ansible_host": node.address, **variables} for node, variables in nodes.items()}
        (self.dir / "inventory.json").write_text(json.dumps({"all": {"hosts": hosts}}))
        options = " ".join(f"-o{option}" for option in SSH_OPTIONS)
        (self.dir / "ansible.cfg").write_text(ANSIBLE_CONFIG.format(directory=self.dir, roles=SHIPPED / "ansible/roles", options=options))

    def start(self, *command: str) -> subprocess.Popen:
        """Starts one of Ansible's programs; `output` has what it prints."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.dir), "LC_ALL": "C.UTF-8", "ANSIBLE_CONFIG": f"{self.dir}/ansible.cfg"}
        inside = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net={self._lab.net.path}", *command]
        with open(self.dir / "output", "wb") as output:
            return subprocess.Popen(inside, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, cwd=self.dir)

    def output(self) -> str:
        """What the last program has printed so far."""
        return (self.dir / "output").read_text(encoding="utf-8")
