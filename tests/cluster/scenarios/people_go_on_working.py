"""An update comes while people and jobs are at work. It waits for the nightly backup, which has stopped the shop for
the moment; what somebody starts while packages are installed runs after the reboot, too; and a container without a
name, which the machine makes again at each boot, does not multiply. It waits for a Compose command only if that
user may deploy.
"""

from lab.fleet import Lab
from lab.node import Node
from lab.repo import SLOW_MARK, Kind
from lab.wait import until
from lab.workloads import IMAGE

PACKAGES = {"lab-kernel": Kind.REBOOT, "lab-slow": Kind.SLOW}
SERVICE = "[Service]\nExecStart=/usr/bin/sleep infinity\n"
BACKUP = """[Service]
Type=oneshot
ExecStart=/bin/sh -c 'systemctl stop shop; until [ -e /run/saved ]; do sleep 1; done; systemctl start shop'
"""
RUN = "docker run --detach --network=none --stop-signal=SIGKILL"


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    [node] = lab.boot(["web-1"], members=1, with_workloads=False, engines=True)
    lab.offer("1.0", PACKAGES)
    lab.install([node], ["lockkeeper", *PACKAGES])
    for name, text in (("shop", SERVICE), ("meanwhile", SERVICE), ("nightly", BACKUP)):
        node.write(f"/etc/systemd/system/{name}.service", text)
    node.script(f"docker import {IMAGE} web >&2; systemctl daemon-reload; systemctl start shop")
    node.write("/etc/rc.local", f"#!/bin/sh\n{RUN} web /bin/idle\n", 0o755)
    node.run("/etc/rc.local")
    node.run("systemctl", "start", "--no-block", "nightly.service")
    until("the shop is stopped for the moment", lambda: not runs(node, "shop"), 20)

    node.write("/etc/lockkeeper/conf.d/users.toml", '[workloads]\nusers = ["named"]\n')
    lab.configure(node)
    lab.offer("2.0", PACKAGES)
    said = until("the update waits", lambda: waits(node), 60, 0.3, node.explain)
    lab.say(said)
    only_deployers_delay(lab, node)
    node.script("touch /run/saved")
    until("packages are installed", lambda: node.path(SLOW_MARK).exists(), 120, 0.1, node.explain)
    node.script(f"systemctl start meanwhile; {RUN} --name meanwhile web /bin/idle >&2")
    lab.wait_updated([node], "2.0", PACKAGES, 180)
    assert node.boots == 2, f"{node.boots} boots"
    assert runs(node, "shop"), "what the backup had stopped"
    assert runs(node, "meanwhile"), "a service that was started meanwhile"
    names = node.script("docker ps --format '{{.Names}}'").split()
    assert "meanwhile" in names and len(names) == 2, f"the container started meanwhile, and one without a name: {names}"


def only_deployers_delay(lab: Lab, node: Node) -> None:
    """Every user starts something named `docker compose down`. Only those with access count. The others keep running."""
    node.script("useradd stranger; useradd -G docker deployer; useradd named; install -m 4755 /bin/cat /usr/local/bin/setuid-cat")
    node.write("/srv/compose/compose", "sleep infinity; true\n")
    node.script("mkdir /srv/setuid; mkfifo /srv/setuid/compose")

    def deploy(unit: str, user: str, directory: str = "compose", program: str = "/bin/sh") -> None:
        start = ["systemd-run", f"--unit={unit}", f"--uid={user}", f"--working-directory=/srv/{directory}"]
        node.run(*start, "bash", "-c", f"exec -a docker {program} compose down {unit}")
        until(f"{unit} runs", lambda: node.enter("pgrep", "-f", f"^docker compose down {unit}", check=False).returncode == 0, 10)

    def delays() -> str:
        return node.script("busctl call org.lockkeeper1.Executor /org/lockkeeper1/Executor org.lockkeeper1.Executor AtWork")

    deploy("stranger", "stranger")
    deploy("disguised", "stranger", "setuid", "/usr/local/bin/setuid-cat")
    assert "compose" not in delays(), delays()
    for user in ("root", "deployer", "named"):
        deploy(user, user)
        assert f"docker compose down {user} has been running since" in delays(), delays()
        node.run("systemctl", "stop", f"{user}.service")
    lab.say("only users who may deploy delay the update")


def runs(node: Node, name: str) -> bool:
    """Is a service of that name active?"""
    return node.enter("systemctl", "is-active", name, check=False).stdout.strip() == "active"


def waits(node: Node) -> str | None:
    """What `explain` says while a job at work keeps the update waiting."""
    verdict = node.explain()["verdict"]
    return verdict["text"] if verdict["code"] == "at-work" and "nightly.service" in verdict["text"] else None
