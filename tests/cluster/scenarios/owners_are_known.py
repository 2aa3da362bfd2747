"""lockkeeper knows whose each workload is, and what was so directly before the reboot: a tunnel and a project of
Compose that were set up by hand are back; what packages have stopped is back, and what people have stopped meanwhile
stays so, while what a hook stops before the reboot is back; a job is not done twice, and an orchestrator's task is left to it. What any reboot loses is named
beforehand. A user who does not answer, and a broken Podman that nobody uses, keep the machine from no update.
"""

import json

from lab import workloads
from lab.fleet import Lab
from lab.node import Node
from lab.repo import SLOW_MARK, Kind
from lab.wait import until

PACKAGES = {"lab-kernel": Kind.REBOOT, "lab-slow": Kind.SLOW}
RUN = "docker run --detach --network=none --stop-signal=SIGKILL"
IDLE = "web /bin/idle"
SERVICE = "[Service]\nExecStart=/usr/bin/sleep infinity\n"
ONESHOT = "[Service]\nType=oneshot\nRemainAfterExit=yes\n"
INSTALL = "[Install]\nWantedBy=multi-user.target\n"
DOCKER = "[Unit]\nRequires=docker.service\nAfter=docker.service\n"
UNITS = {
    "/etc/systemd/system/tunnel@.service": f"{ONESHOT}ExecStart=/usr/bin/touch /run/%p-%i\nExecStop=/usr/bin/rm /run/%p-%i\n",
    "/etc/systemd/system/firewall.service": f"{ONESHOT}ExecStart=/usr/bin/touch /run/firewall\n{INSTALL}",
    "/etc/systemd/system/import.service": f"{ONESHOT}ExecStart=/bin/sh -c 'echo done >> /var/lib/import'\n",
    "/etc/systemd/system/shop.service": f"{DOCKER}{ONESHOT}WorkingDirectory=/srv/shop\nExecStart=/usr/bin/docker compose up --detach\nExecStop=/usr/bin/docker compose down\n",
    "/etc/systemd/system/report.service": SERVICE,
    "/lib/systemd/system/of-a-package.service": SERVICE,
    "/etc/systemd/system/apache.service": SERVICE + INSTALL,
}
STARTED = "tunnel@wg0 firewall import shop report of-a-package made-in-run"
PROJECT = "services:\n  web: {image: web, command: /bin/idle, network_mode: none, stop_signal: SIGKILL}\n"
CONTAINERS = {
    "old": "",
    "old-unless": "--restart=unless-stopped",
    "maintained": "--restart=always",
    "task": "--label=com.docker.swarm.task.id=k3",
    "job": "--label=com.docker.compose.oneoff=True",
    "vpn": "",
}
# Of root's own service manager, as a guide for users has it.
QUADLET = "[Container]\nImage=localhost/web\nExec=/bin/idle\nNetwork=none\nPodmanArgs=--stop-signal=SIGKILL\n[Install]\nWantedBy=default.target\n"
OF_ROOT = "XDG_RUNTIME_DIR=/run/user/0 systemctl --user"
USERS = ("alice", "bob")
HOOKS = "/etc/lockkeeper/hooks.d"
SETTINGS = '[workloads]\nresurrected = "stop"\nusers = ["alice", "bob"]\n'


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    [node] = lab.boot(["web-1"], members=1, with_workloads=False, engines=True, suite="trixie")
    workloads.configure_podman(node)
    lab.offer("1.0", PACKAGES)
    lab.repo.custom("lab-stops", "1.0")
    lab.publish()
    lab.install([node], ["lockkeeper", *PACKAGES, "lab-stops"])
    node.write("/etc/lockkeeper/conf.d/workloads.toml", SETTINGS)
    for point in ("pre-reboot", "in-service"):
        node.script(f"mkdir -p {HOOKS}/{point}; ln -s /usr/share/lockkeeper/hooks/stop-containers {HOOKS}/{point}/50-stop")
    start(node)
    named_beforehand(node)
    node.script(f"docker rm --force torrent >&2; umount /srv/by-hand; {OF_ROOT} stop wiki")
    node.path("/root/.config/containers/systemd/wiki.container").unlink()

    lab.configure(node)
    # Its script stops a service and leaves it so.
    lab.repo.custom("lab-stops", "2.0", postinst="systemctl stop of-a-package.service")
    lab.offer("2.0", PACKAGES)
    until("packages are installed", lambda: node.path(SLOW_MARK).exists(), 180, 0.1, node.explain)
    node.script("docker stop old old-unless >&2; systemctl stop report; docker start maintained >&2")
    lab.wait_updated([node], "2.0", [*PACKAGES, "lab-stops"], 180)
    assert node.boots == 2, f"{node.boots} boots"
    judge(node)

    lab.say("a typing error in the settings of Podman, which nobody uses")
    node.write("/etc/containers/storage.conf", "[storage]\ndriver = vfs\n")
    node.path("/etc/lockkeeper/conf.d/workloads.toml").unlink()
    lab.configure(node)
    risks = workloads_of(node)["risks"]
    assert any("podman does not work" in risk and "toml" in risk for risk in risks), risks
    lab.repo.custom("lab-stops", "3.0")
    lab.publish()
    lab.wait_updated([node], "3.0", ["lab-stops"], 120)


def start(node: Node) -> None:
    """Starts everything by hand."""
    for path, text in UNITS.items():
        node.write(path, text)
    node.write("/srv/shop/compose.yml", PROJECT)
    node.write("/root/.config/containers/systemd/wiki.container", QUADLET)
    made = "mkdir -p /run/systemd/system; cp /etc/systemd/system/report.service /run/systemd/system/made-in-run.service"
    lines = [f"docker import {workloads.IMAGE} web >&2; {made}; systemctl daemon-reload"]
    lines += [f"{RUN} --name {name} {options} {IDLE} >&2" for name, options in CONTAINERS.items()]
    lines.append("docker stop maintained >&2")
    # Its network is that of a container which is then recreated.
    lines.append(f"{RUN.replace('none', 'container:vpn')} --name torrent {IDLE} >&2; docker rm --force vpn >&2; {RUN} --name vpn {IDLE} >&2")
    lines.append(f"systemctl start {STARTED}; systemctl enable --now apache >&2; systemctl stop apache")
    lines.append(f"{RUN.replace('none', 'host')} --name instead {IDLE} >&2")
    lines.append("mkdir -p /srv/by-hand; mount -t tmpfs nas /srv/by-hand; systemd-run --quiet --on-active=1d --unit=planned true")
    for user in USERS:
        lines.append(f"useradd --create-home {user}")
    # One has a typing error where Podman reads it; the bus of the other one does not come.
    lines.append("mkdir -p /home/alice/.config/containers /home/bob/.config/systemd/user")
    lines.append("echo '[storage' > /home/alice/.config/containers/storage.conf; ln -s /dev/null /home/bob/.config/systemd/user/dbus.socket")
    lines.append("chown -R alice: /home/alice; chown -R bob: /home/bob; loginctl enable-linger alice; loginctl enable-linger bob")
    lines.append(f"podman import --quiet {workloads.IMAGE} localhost/web >&2; loginctl enable-linger root")
    node.script("\n".join(lines), timeout=180)
    until("root's own service manager runs", lambda: node.run("/bin/sh", "-c", f"{OF_ROOT} start wiki", check=False).returncode == 0, 30)


def workloads_of(node: Node) -> dict:
    """What `rebootctl workloads` says."""
    return json.loads(node.rebootctl("workloads", "--json").stdout)


def named_beforehand(node: Node) -> None:
    """Whose each workload is, and what any reboot would lose, is said before."""
    doc = workloads_of(node)
    rows = {row["name"]: row for row in doc["workloads"]}
    for name, owner, comes, at_risk in (
        ("tunnel@wg0.service", "person", "started", False),
        ("firewall.service", "person", "started", False),
        ("import.service", "job", "left-down", True),
        ("shop.service", "person", "started", False),
        ("docker.service", "boot", "by-itself", False),
        ("made-in-run.service", "person", "lost", True),
        ("planned.timer", "job", "lost", True),
        ("mount /srv/by-hand", "person", "lost", True),
        ("container old (docker)", "person", "started", False),
        ("container old-unless (docker)", "boot", "by-itself", False),
        ("container task (docker)", "orchestrator", "left-down", False),
        ("container job (docker)", "job", "left-down", False),
        ("container torrent (docker)", "person", "lost", True),
        ("container systemd-wiki (podman)", "boot", "by-itself", False),
    ):
        row = rows.get(name)
        assert row and (row["owner"], row["comes"], row["at_risk"]) == (owner, comes, at_risk), f"{name}: {row}"
    assert not doc["blocking"], doc["blocking"]
    unknown = [name for name, row in rows.items() if row["at_risk"] and row["comes"] == "left-down" and name != "import.service"]
    assert not unknown, f"on every machine, and no risk: {[rows[name] for name in unknown]}"
    findings = json.loads(node.rebootctl("doctor", "--json", check=False).stdout)["findings"]
    said = "\n".join(finding["text"] for finding in findings if finding["code"] == "workload-at-risk")
    for text in ("apache.service is stopped but enabled", "alice: podman does not work", "cannot inspect the rootless workloads of bob", "planned.timer"):
        assert text in said, f"not named: {text}\n{said}"


def judge(node: Node) -> None:
    """Is everything after the boot as it was directly before?"""
    names = "tunnel@wg0 firewall import shop report of-a-package"
    states = dict(zip(names.split(), node.enter("systemctl", "is-active", *names.split(), check=False).stdout.split(), strict=True))
    expected = dict.fromkeys(states, "active") | {"import": "inactive", "report": "inactive"}
    assert states == expected, states
    assert node.read("/var/lib/import") == "done\n", "a job was done twice"
    running = set(node.script("docker ps --format '{{.Names}}'").split())
    assert running == {"maintained", "vpn", "instead", "shop-web-1"}, running
    assert "cannot inspect the rootless workloads of bob" in node.journal("-u", "lockkeeper-executor.service")
