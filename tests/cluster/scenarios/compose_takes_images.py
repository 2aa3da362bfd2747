"""The second Compose and a Quadlet, on Debian 13: a newer image is taken under the slot by `docker compose`, and by the
Quadlet's unit, and one that does not do is rolled back by both; so is one whose taking a power cut interrupts,
which is taken in the next cycle. Projects that are not what their containers were made of any more, those that are
made of more files than are looked at, and those that a service holds in the foreground, are left alone and named.
"""

import json

from lab import registry, workloads
from lab.fleet import Lab
from lab.node import Node
from lab.registry import BAD, REGISTRY, WEB, publish, verdict
from lab.repo import Kind
from lab.wait import until

PLAIN = {"lab-plain": Kind.PLAIN}
JOURNAL = "/var/lib/lockkeeper-executor/recreated.json"
SERVICE = f'{{image: "{WEB}", command: /bin/idle, network_mode: none, stop_signal: SIGKILL, pull_policy: always}}'
# What is recreated does not mind the signal to stop, and is killed after four seconds: long enough for the power to fail while it does.
PROJECTS = {
    "shop": f"services:\n  web: {SERVICE}\n".replace("SIGKILL", "SIGWINCH, stop_grace_period: 4s"),
    "held": f"services:\n  web: {SERVICE}\n",
    "changed": f"services:\n  web: {SERVICE}\n",
    "parts": "include: [parts/web.yml]\n",
}
PART = f"services:\n  web: {SERVICE}\n"
QUADLET = f"[Container]\nImage={WEB}\nContainerName=cell\nExec=/bin/idle\nNetwork=none\nPodmanArgs=--stop-signal=SIGWINCH --stop-timeout=4\n"
HOLDER = "[Service]\nWorkingDirectory=/srv/held\nExecStart=/usr/bin/docker compose up\n"


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["web-1"], members=1, with_workloads=False, engines=True, suite="trixie")
    workloads.configure_podman(node)
    lab.offer("1.0", PLAIN)
    lab.install([node], ["lockkeeper", *PLAIN])
    registry.start(lab.dir, node)
    publish(node, "old")
    for name, text in PROJECTS.items():
        node.write(f"/srv/{name}/compose.yml", text)
    node.write("/srv/parts/parts/web.yml", PART)
    node.write("/etc/systemd/system/held.service", HOLDER)
    node.write("/etc/containers/systemd/cell.container", QUADLET)
    node.script(
        f"podman pull --quiet {WEB} >&2\n"
        "for project in shop changed parts; do docker compose --project-directory /srv/$project up --detach >&2; done\n"
        "systemctl daemon-reload; systemctl start held.service cell.service",
        timeout=120,
    )
    until("all of them run", lambda: labels(node) == everything("old"), 30, 0.3, lambda: str(labels(node)))
    node.write("/srv/changed/compose.yml", PROJECTS["changed"].replace("/bin/idle", "[/bin/idle, more]"))

    publish(node, "new")
    # Another engine than the one that is looked at must not be asked.
    node.write("/root/.docker/config.json", '{"currentContext": "elsewhere"}\n')
    node.write("/etc/lockkeeper/conf.d/images.toml", f'[containers]\nupdate = ["{REGISTRY}/*"]\n')
    lab.configure(node, verify_timeout="20s")
    # Of the Quadlet alone: in Docker the name would move for the project that is held, too.
    said = until("only the Quadlet is to be recreated", lambda: recreated(node, 1), 90, 0.3)
    lab.say(said)
    assert "cell.service" in said, said
    assert "held.service runs its Compose project in the foreground" in said, said

    node.script("systemctl stop held.service; docker --context default compose --project-directory /srv/held down >&2", timeout=60)
    node.script("systemctl disable held.service >&2; rm /etc/systemd/system/held.service; systemctl daemon-reload")
    said = until("a project is to be recreated, too", lambda: recreated(node, 2), 90, 0.3)
    lab.say(said)
    assert "its Compose files or variables differ from those that it was created with" in said, said
    assert "/srv/parts/compose.yml cannot be read, or refers to other files" in said, said
    lab.offer("2.0", PLAIN)
    until("an image is being taken", lambda: taking(node), 120, 0.01)
    node.power_cut()
    assert taking(node), "the power was away too late"
    node.start()
    node.wait_up()
    lab.wait_updated([node], "2.0", PLAIN, 240)
    old = {"shop-web-1": "old", "changed-web-1": "old", "parts-web-1": "old", "cell": "old"}
    assert labels(node) == old, f"an interrupted change was not rolled back: {labels(node)}"
    lab.say("rolled back what the power cut has interrupted")
    until("both are to be recreated again", lambda: recreated(node, 2), 90, 0.3)
    lab.offer("2.1", PLAIN)
    lab.wait_updated([node], "2.1", PLAIN, 240)
    expected = {"shop-web-1": "new", "changed-web-1": "old", "parts-web-1": "old", "cell": "new"}
    assert labels(node) == expected, labels(node)

    registry.make_bad(node)
    publish(node, "bad", BAD)
    until("the bad one is pulled", lambda: recreated(node, 2), 90, 0.3)
    lab.offer("3.0", PLAIN)
    halt = until("the group is halted", lambda: lab.etcd.slots().get("halt"), 300, 0.3)
    lab.say(halt["reason"])
    assert WEB in halt["reason"] and "): the new image " in halt["reason"], halt
    until("the node gives its slot back", lambda: not lab.etcd.slots()["holders"], 240, 0.3)
    assert labels(node) == expected, labels(node)


def taking(node: Node) -> bool:
    """Is it on the disk that an image is being taken, and not yet that it was?"""
    path = node.path(JOURNAL)
    changes = json.loads(path.read_text(encoding="utf-8"))["changes"] if path.exists() else []
    return any(change["step"]["is"] == "taking" for change in changes)


def recreated(node: Node, count: int) -> str | None:
    """What is said of newer images, once so many containers are to be recreated."""
    said = verdict(node, "images-newer") or ""
    return said if said.count("recreated in the next cycle") == count else None


def everything(label: str) -> dict[str, str]:
    """What is to run at first."""
    return {"cell": label} | {f"{project}-web-1": label for project in PROJECTS}


def labels(node: Node) -> dict[str, str]:
    """The label of the image that each running container has."""
    ask = (
        "docker --context default ps --format '{{.Names}} {{.Label \"lab\"}}'\n"
        "podman ps --quiet | xargs --no-run-if-empty podman inspect --format '{{.Name}} {{.Config.Labels.lab}}'"
    )
    return dict(line.split() for line in node.script(ask).splitlines())
