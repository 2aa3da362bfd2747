"""A machine of Debian 12 and one of 13 are one fleet: the same package serves both, and they take an update one
after the other. On 12, a project that the real docker-compose has brought up is back after the reboot, in the order it
was brought up in, with none of its services asking its engine for that. On 13, whose Podman comes with its socket and
its boot unit disabled, Quadlets with and without [Install] are back, each run by its unit, as are containers that were
started by hand; a Quadlet that asks for it is left down.
"""

from lab import workloads
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.wait import until

# docker-compose 1.29, as Debian 12 has it. The services are named so that the alphabet has them the other way round.
PROJECT = """
version: "2.4"
x-each: &each {image: web, command: /bin/idle, network_mode: none, stop_signal: SIGKILL}
services:
  web: {<<: *each, depends_on: [xcache]}
  xcache: {<<: *each, depends_on: [ydata]}
  ydata: {<<: *each}
"""
ORDER = ["ydata", "xcache", "web"]
QUADLET = "[Container]\nImage=localhost/web\nExec=/bin/idle\nNetwork=none\nPodmanArgs=--stop-signal=SIGKILL\n"
QUADLETS = {
    "installed": "[Install]\nWantedBy=multi-user.target\n",
    "by-hand": "",
    "unwanted": "[X-Lockkeeper]\nRestore=no\n",
    "labelled": "[Container]\nLabel=lockkeeper.restore=no\n",
}
RUN = "podman run --quiet --detach --stop-signal=SIGKILL --network=none"
BACK = {"systemd-installed", "systemd-by-hand", "plain", "always"}


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    lab.boot(["lock"], members=1, with_workloads=False, fresh=True)
    [older] = lab.boot(["debian-12"], members=0, with_workloads=False, engines=True)
    [newer] = lab.boot(["debian-13"], members=0, with_workloads=False, engines=True, suite="trixie")
    nodes = [older, newer]
    workloads.configure_podman(newer)
    lab.offer("1.0", lab.SET)
    lab.install(nodes, ["lockkeeper", *lab.SET])
    start_project(older)
    start_quadlets(newer)
    each(nodes, lab.configure)
    with lab.observe(nodes) as observer:
        lab.offer("2.0", lab.SET)
        lab.wait_updated(nodes, "2.0", lab.SET, 300)
    observer.check()
    for node in nodes:
        assert on(node, "2.0", lab.SET), node.versions(lab.SET)
        assert observer.boots(node) == 1, f"{node.name} rebooted {observer.boots(node)} times"
    lab.say(f"both run 2.0\n{observer.chart()}")
    project_is_back(older)
    quadlets_are_back(newer)


def start_project(node: Node) -> None:
    node.write("/srv/shop/docker-compose.yml", PROJECT)
    node.script(f"docker import {workloads.IMAGE} web >&2; cd /srv/shop; docker-compose up --detach >&2", timeout=120)
    assert started(node) == ORDER, started(node)


def project_is_back(node: Node) -> None:
    assert started(node) == ORDER, started(node)
    # Compose itself finds nothing to do.
    said = node.script("cd /srv/shop; docker-compose up --detach 2>&1")
    assert said.count("is up-to-date") == len(ORDER), said


def started(node: Node) -> list[str]:
    """The project's running services, in the order they were started in."""
    ask = (
        "docker ps --quiet --filter label=com.docker.compose.project=shop | xargs --no-run-if-empty docker inspect --format "
        "'{{.State.StartedAt}} {{index .Config.Labels \"com.docker.compose.service\"}}' | sort"
    )
    return [line.split()[1] for line in node.script(ask).splitlines()]


def start_quadlets(node: Node) -> None:
    for name, more in QUADLETS.items():
        node.write(f"/etc/containers/systemd/{name}.container", QUADLET + more)
    node.script(
        f"podman import --quiet {workloads.IMAGE} localhost/web >&2\n"
        f"systemctl daemon-reload; systemctl start {' '.join(QUADLETS)}\n"
        f"{RUN} --name plain localhost/web /bin/idle >&2\n"
        f"{RUN} --name always --restart=always localhost/web /bin/idle >&2\n"
        # As on a machine where nobody has enabled anything.
        "systemctl disable --now podman.socket podman-restart.service >&2"
    )
    assert running(node) == BACK | {"systemd-unwanted", "systemd-labelled"}, running(node)


def quadlets_are_back(node: Node) -> None:
    until("all are back", lambda: running(node) == BACK, 10, 0.5, lambda: str(running(node)))
    states = {name: node.enter("systemctl", "is-active", name, check=False).stdout.strip() for name in QUADLETS}
    assert states == {"installed": "active", "by-hand": "active", "unwanted": "inactive", "labelled": "inactive"}, states


def running(node: Node) -> set[str]:
    """Names of the running containers."""
    return set(node.script("podman ps --format '{{.Names}}'").split())
