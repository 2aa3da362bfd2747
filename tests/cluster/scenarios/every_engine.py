"""Every engine on one node of Debian 13: what was started by hand, what asks for no restart, what had been stopped,
and thirty containers that need each other, each with Docker, Podman, Quadlets, Compose and units around `docker run`,
come back or stay down as docs/workloads.md says. So they do after a power cut, whatever it has left under their
names. One of each that is unhealthy after the boot keeps the node from giving its slot back, and is named.
"""

import json
from datetime import datetime, timedelta

from lab import workloads
from lab.fleet import Lab
from lab.node import Node
from lab.repo import SLOW_MARK, Kind
from lab.wait import until

KERNEL = {"lab-kernel": Kind.REBOOT}
SLOW = {"lab-slow": Kind.SLOW}
SIZE = 30  # containers that need each other, of each engine
GOOD = "/run/lab-good"
QUICK = "--stop-signal=SIGKILL --network=none"
CHECK = "--health-interval=1s --health-retries=3 --health-cmd"
SICK = f"--volume={GOOD}:/good {CHECK} 'test -e /good/yes'"
# Healthy only some seconds after each start.
LATE = "rm -f /tmp/ok; /bin/busybox sleep 3; echo > /tmp/ok; exec /bin/idle"
IMAGES = {"docker": "web", "podman": "localhost/web"}

# By hand: options, stopped before, runs afterwards.
BY_HAND = {
    "by-hand": ("", False, True),
    "no": ("--restart=no", False, True),
    "until-stopped": ("--restart=unless-stopped", False, True),
    "until-stopped-and-stopped": ("--restart=unless-stopped", True, False),
    "sick": (SICK, False, True),
}
# Units: enabled, stopped before, runs afterwards. One that is enabled the boot itself starts, stopped or not.
UNITS = {
    "by-hand": (False, False, True),
    "enabled": (True, False, True),
    "stopped": (False, True, False),
    "enabled-and-stopped": (True, True, True),
    "sick": (False, False, True),
}
WRAPPED = "[Unit]\nRequires=docker.service\nAfter=docker.service\n[Service]\nExecStart=/usr/bin/docker run --rm --name {name} {options} web /bin/idle\n{install}"
QUADLET = "{needs}[Container]\nImage=localhost/web\nContainerName={name}\nExec=/bin/idle\nNetwork=none\nPodmanArgs=--stop-signal=SIGKILL\n{more}[Service]\nRestart=no\n{install}"
QUADLET_SICK = f"Volume={GOOD}:/good\nHealthCmd=test -e /good/yes\nHealthInterval=1s\nHealthRetries=3\n"
INSTALL = "[Install]\nWantedBy=multi-user.target\n"
EACH = "image: web, network_mode: none, stop_signal: SIGKILL"
PROJECT = f"""services:
  by-hand: {{{EACH}, command: /bin/idle}}
  "no": {{{EACH}, command: /bin/idle, restart: "no"}}
  until-stopped: {{{EACH}, command: /bin/idle, restart: unless-stopped}}
  until-stopped-and-stopped: {{{EACH}, command: /bin/idle, restart: unless-stopped}}
  sick: {{{EACH}, command: /bin/idle, volumes: ["{GOOD}:/good"], healthcheck: {{test: test -e /good/yes, interval: 1s, retries: 3}}}}
  db: {{{EACH}, command: ["/bin/sh", "-c", "{LATE}"], healthcheck: {{test: test -e /tmp/ok, interval: 1s, retries: 9}}}}
  cache: {{{EACH}, command: /bin/idle, depends_on: {{db: {{condition: service_healthy}}}}}}
"""
APP = "  app-{number}: {{" + EACH + ", command: /bin/idle, depends_on: [cache]}}\n"
HELD = f"services:\n  web: {{{EACH}, command: /bin/idle}}\n"
HOLDER = "[Unit]\nRequires=docker.service\nAfter=docker.service\n[Service]\nWorkingDirectory=/srv/held\nExecStart=/usr/bin/docker compose up\n" + INSTALL
SICK_ONES = ["docker-sick (docker)", "podman-sick (podman)", "quadlet-sick (podman)", "shop-sick-1 (docker)", "wrapped-sick (docker)"]


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["web-1"], members=1, with_workloads=False, engines=True, suite="trixie")
    workloads.configure_podman(node)
    lab.offer("1.0", KERNEL | SLOW)
    lab.install([node], ["lockkeeper", *KERNEL, *SLOW])
    node.write("/etc/tmpfiles.d/lab.conf", f"d {GOOD}\nf {GOOD}/yes\n")
    start(node)
    lab.configure(node, verify_timeout="60s", on_failure="stay")

    before = running(node)
    lab.offer("2.0", SLOW)
    until("dpkg is configuring the package", lambda: node.path(SLOW_MARK).exists(), 120, 0.05)
    node.power_cut()
    names = left(node)
    assert expected() <= names, f"nothing of these is in the way: {expected() - names}"
    node.start()
    node.wait_up(120)
    lab.wait_updated([node], "2.0", SLOW, 240)
    judge(node)
    anew(node, before)

    lab.say("all are back after the power cut; now one of each is unhealthy after a reboot")
    node.write("/etc/tmpfiles.d/lab.conf", f"d {GOOD}\n")
    lab.configure(node, verify_timeout="10s", on_failure="stay")
    boot = node.boot_id
    lab.offer("3.0", KERNEL)
    until("the update has failed", lambda: node.phase() == "failed", 240, 0.3)
    assert node.boot_id != boot, "it did not reboot"
    halt = until("the group is halted", lambda: lab.etcd.slots().get("halt"), 60, 0.3)
    unnamed = [name for name in SICK_ONES if f"container {name} is unhealthy" not in halt["reason"]]
    assert not unnamed, f"unhealthy and not named: {unnamed}; {halt['reason']}"
    assert [holder["node"] for holder in lab.etcd.slots()["holders"]] == [node.id], "it has given its slot back"
    judge(node)


def start(node: Node) -> None:
    """Starts everything, and stops what is to be found stopped."""
    node.script(f"mkdir -p {GOOD}; touch {GOOD}/yes; docker import {workloads.IMAGE} web >&2; podman import --quiet {workloads.IMAGE} localhost/web >&2")
    node.write("/srv/shop/compose.yml", PROJECT + "".join(APP.format(number=number) for number in range(SIZE - 2)))
    node.write("/srv/held/compose.yml", HELD)
    by_hand(node)
    units(node)
    node.script("cd /srv/shop; docker compose --progress=quiet up --detach >&2; docker compose stop until-stopped-and-stopped >&2", timeout=300)
    node.script(labelled(), timeout=300)
    until("all of it runs", lambda: expected() <= set(running(node)), 60, 0.5, lambda: str(expected() - set(running(node))))
    # As on a machine where nobody has enabled anything.
    node.script("systemctl disable --now podman.socket podman-restart.service >&2")


def by_hand(node: Node) -> None:
    """Containers that no unit and no project knows."""
    lines = []
    for engine, image in IMAGES.items():
        for name, (options, stopped, _) in BY_HAND.items():
            lines.append(f"{engine} run --detach {QUICK} --name {engine}-{name} {options} {image} /bin/idle >&2")
            if stopped:
                lines.append(f"{engine} stop --time=0 {engine}-{name} >&2")
    node.script("\n".join(lines), timeout=120)


def units(node: Node) -> None:
    """Units around `docker run`, Quadlets, and Quadlets that need each other."""
    for name, (enabled, _, _) in UNITS.items():
        install = INSTALL if enabled else ""
        options = f"{QUICK} {SICK}" if name == "sick" else QUICK
        node.write(f"/etc/systemd/system/wrapped-{name}.service", WRAPPED.format(name=f"wrapped-{name}", options=options, install=install))
        quadlet(node, f"quadlet-{name}", more=QUADLET_SICK if name == "sick" else "", install=install)
    node.write("/etc/systemd/system/held.service", HOLDER)
    quadlet(node, "chain-db")
    quadlet(node, "chain-cache", needs="chain-db")
    chain = ["chain-db", "chain-cache"]
    for number in range(SIZE - 2):
        chain.append(f"chain-app-{number}")
        quadlet(node, chain[-1], needs="chain-cache")
    both = [f"{kind}-{name}" for kind in ("wrapped", "quadlet") for name in UNITS]
    stopped = [f"{kind}-{name}" for kind in ("wrapped", "quadlet") for name, (_, stopped, _) in UNITS.items() if stopped]
    enabled = [f"wrapped-{name}" for name, (enabled, _, _) in UNITS.items() if enabled]
    node.script(
        f"systemctl daemon-reload; systemctl enable {' '.join(enabled)} held >&2\n"
        f"systemctl start {' '.join(both + chain)} held",
        timeout=300,
    )
    until("the units' containers run", lambda: set(both) <= set(running(node)), 60, 0.5)
    node.script(f"systemctl stop {' '.join(stopped)}", timeout=60)


def quadlet(node: Node, name: str, needs: str = "", more: str = "", install: str = "") -> None:
    """A Quadlet on the node."""
    needs = f"[Unit]\nRequires={needs}.service\nAfter={needs}.service\n" if needs else ""
    node.write(f"/etc/containers/systemd/{name}.container", QUADLET.format(name=name, needs=needs, more=more, install=install))


def labelled() -> str:
    """A project in Podman that has Compose's labels: everything needs the cache, which needs a healthy database."""
    own = "--label=com.docker.compose.project=pod --label=com.docker.compose.service="
    needs = "--label=com.docker.compose.depends_on="
    create = f"podman create {QUICK}"
    lines = [f"{create} --name pod-db-1 {own}db {CHECK} 'test -e /tmp/ok' localhost/web /bin/sh -c '{LATE}'"]
    lines.append(f"{create} --name pod-cache-1 {own}cache {needs}db:service_healthy:false localhost/web /bin/idle")
    for number in range(SIZE - 2):
        lines.append(f"{create} --name pod-app-{number}-1 {own}app-{number} {needs}cache:service_started:false localhost/web /bin/idle")
    # They are started the other way round, so that the order of before alone would be the wrong one.
    names = [f"pod-app-{number}-1" for number in range(SIZE - 2)] + ["pod-cache-1", "pod-db-1"]
    return "{\n" + "\n".join(lines) + f"\n}} >&2\npodman start {' '.join(names)} >&2"


def expected() -> set[str]:
    """The containers that are to run before and after, all but those that only the boot starts."""
    names = {"held-web-1", *(f"{engine}-{name}" for engine in IMAGES for name, (_, _, runs) in BY_HAND.items() if runs)}
    names |= {f"shop-{name}-1" for name, (_, _, runs) in BY_HAND.items() if runs}
    names |= {f"{kind}-{name}" for kind in ("wrapped", "quadlet") for name, (_, stopped, _) in UNITS.items() if not stopped}
    services = ["db", "cache", *(f"app-{number}" for number in range(SIZE - 2))]
    return names | {form.format(service) for form in ("shop-{}-1", "pod-{}-1", "chain-{}") for service in services}


def judge(node: Node) -> None:
    """Is everything as docs/workloads.md says after the boot?"""
    after = running(node)
    wanted = expected() | {f"{kind}-{name}" for kind in ("wrapped", "quadlet") for name, (_, _, runs) in UNITS.items() if runs}
    assert not wanted - set(after), f"not back: {sorted(wanted - set(after))}"
    assert not set(after) - wanted, f"had been stopped, and run: {sorted(set(after) - wanted)}"
    for name in [*(f"{kind}-{name}" for kind in ("wrapped", "quadlet") for name in UNITS), "held"]:
        state = node.enter("systemctl", "is-active", name, check=False).stdout.strip()
        assert (state == "active") == (name in wanted or name == "held"), f"{name}.service is {state}"
    for form in ("shop-{}-1", "pod-{}-1", "chain-{}"):
        db, cache = after[form.format("db")][1], after[form.format("cache")][1]
        assert db < cache, f"{form.format('cache')} was started before what it needs"
        if form != "chain-{}":
            waited = datetime.fromisoformat(cache[:19]) - datetime.fromisoformat(db[:19])
            assert waited >= timedelta(seconds=2), f"{form.format('cache')} was started before what it needs was healthy: {db}, {cache}"
        for number in range(SIZE - 2):
            name = form.format(f"app-{number}")
            assert cache < after[name][1], f"{name} was started before what it needs"


def anew(node: Node, before: dict[str, tuple[str, str]]) -> None:
    """After a power cut Quadlets and `--rm` make their containers again, all others are the same ones."""
    after = running(node)
    for name in expected():
        made = name.startswith(("quadlet-", "chain-", "wrapped-"))
        assert (after[name][0] != before[name][0]) == made, f"{name} {'is the one of before' if made else 'was recreated'}"
    node.script("cd /srv/shop; docker compose --progress=quiet up --detach --no-recreate $(docker compose ps --services) >&2", timeout=120)
    assert running(node) == after, "Compose has found something to do"


def running(node: Node) -> dict[str, tuple[str, str]]:
    """Id, and moment of the start, of each running container by name."""
    ask = "{engine} ps --quiet | xargs --no-run-if-empty {engine} inspect --format '{{{{.Name}}}} {{{{.Id}}}} {{{{.State.StartedAt}}}}'"
    found = {}
    for engine in IMAGES:
        for line in node.script(ask.format(engine=engine)).splitlines():
            name, container, started = line.split(maxsplit=2)
            found[name.lstrip("/")] = (container, started.rstrip("Z"))
    return found


def left(node: Node) -> set[str]:
    """Names that are taken on the disk of a node that is off."""
    # Those with `--rm` are in a list of their own.
    podman = node.path("/var/lib/containers/storage/vfs-containers").glob("*containers.json")
    names = {name for file in podman for entry in json.loads(file.read_text(encoding="utf-8")) for name in entry["names"]}
    docker = node.path("/var/lib/docker/containers").glob("*/config.v2.json")
    return names | {json.loads(file.read_text(encoding="utf-8"))["Name"].lstrip("/") for file in docker}
