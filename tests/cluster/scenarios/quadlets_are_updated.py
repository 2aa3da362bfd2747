"""Podman on one Debian 13 machine: the pod of a `.kube` Quadlet and a user's rootless Quadlet are updated and rolled back, and
`init` takes over from Podman's own timer.
"""

from __future__ import annotations

import json

from lab import archives
from lab.container_host import EXPANDING_YAML, OWN_CONFIG, ROLLED_BACK, Host
from lab.fleet import Lab
from lab.stand_ins import PASSWORD, USER
from lab.wait import until

POD = """apiVersion: v1
kind: Pod
metadata: {name: pod}
spec:
  containers:
  - {name: web, image: "REGISTRY/front:1"}
  - {name: cache, image: "REGISTRY/cache", env: [{name: PORT, value: "81"}]}
"""
QUERY_HELPER = "lockkeeper-user-1000-image-query.service"
LIST = "podman ps --filter label=version --format '{{.Names}} {{.Labels.version}}'"


def scenario(lab: Lab) -> None:
    host = Host(lab)
    host.node.write("/etc/containers/registries.conf.d/own.conf", f'[[registry]]\nlocation = "{host.registry.address}"\ninsecure = true\n')
    host.node.write("/root/pause.deb", archives.download("trixie", "catatonit", lab.dir).read_bytes())
    host.node.script("dpkg --install /root/pause.deb")
    host.run(pod_is_updated_and_comes_back, rootless_quadlet_is_updated, init_replaces_podmans_timer)


def log_in(host: Host) -> str:
    return f"podman login --authfile ~/.config/containers/auth.json -u {USER} -p {PASSWORD} {host.registry.address}"


def pod_is_updated_and_comes_back(host: Host) -> None:
    node, text = host.node, POD.replace("REGISTRY", host.registry.address)
    for image in ("front:1", "cache:latest"):
        host.publish(image, 1)
    node.write("/etc/containers/systemd/pod.yml", text)
    node.write("/etc/containers/systemd/pod.kube", "[Kube]\nYaml=pod.yml\nNetwork=none\n")
    node.script(f"export HOME=/root; {log_in(host)}; systemctl unmask podman.socket; systemctl daemon-reload; systemctl start pod")
    try:
        host.publish("front:1", 2)
        assert "set `imagePullPolicy: IfNotPresent`" in host.apply(1)
        node.write("/etc/containers/systemd/pod.yml", f"{EXPANDING_YAML}{text}")
        node.script("chown daemon /etc/containers/systemd/pod.yml")
        assert "more than 256 MB" in host.apply(1)
        node.write("/etc/containers/systemd/pod.yml", text.replace("name: cache,", "name: cache, imagePullPolicy: IfNotPresent,"))
        host.apply()
        host.publish("front:1", 3, EXIT=1)
        host.publish("cache:latest", 3)
        host.apply(ROLLED_BACK)
        node.rebootctl("resume")
        boot = node.boot_id
        node.rebootctl("reboot", "--now")
        until("it has rebooted", lambda: node.boot_id not in (None, boot), 60)
        node.wait_up()
        node.rebootctl("wait")
        assert sorted(node.script(LIST).splitlines()) == ["pod-cache 3", "pod-web 2"], node.script(LIST)
    finally:
        node.script("systemctl stop pod; systemctl mask --now podman.socket")


def rootless_quadlet_is_updated(host: Host) -> None:
    node, home = host.node, "/home/alice"

    def as_alice(script: str) -> str:
        return node.script(f"cd; runuser -u alice -- env -C {home} XDG_RUNTIME_DIR=/run/user/1000 sh -ec {json.dumps(script)}").strip()

    host.publish("notes:1", 1, FRAGILE=1)
    node.script("useradd --create-home --uid 1000 alice")
    node.write(f"{home}/.config/containers/storage.conf", '[storage]\ndriver = "vfs"\n')
    unit = f"[Container]\nImage={host.registry.address}/notes:1\nContainerName=notes\nNetwork=none\n"
    node.write(f"{home}/.config/containers/systemd/notes.container", unit)
    node.script(f"chown -R alice: {home}; loginctl enable-linger alice; systemctl start user@1000")
    as_alice(f"{log_in(host)} >&2; systemctl --user start notes")
    host.set('[workloads]\nusers = ["alice"]')
    node.script("systemctl restart lockkeeper-executor")
    try:
        host.publish("notes:1", 2, FRAGILE=1)
        assert "alice: notes.service" in host.says("check") and as_alice(LIST) == "notes 1"
        assert "is tried in the next cycle" in host.says("workloads")
        host.apply()
        assert as_alice(LIST) == "notes 2"
        bad = host.publish("notes:1", 3, EXIT=1)
        assert "alice: " in host.apply(ROLLED_BACK)
        assert "next cycle" not in host.says("workloads")
        assert as_alice(LIST) == "notes 2" and bad[:12] in host.says("quarantine")
        node.rebootctl("resume")
        assert "is quarantined" in host.apply(1) and "is quarantined" in host.says("workloads")
        host.publish("notes:1", 4, FRAGILE=1)
        host.apply()
        as_alice("podman exec notes sh -c ': > /data/poison'")
        until("the crash is reported", lambda: "alice: notes.service has failed" in str(node.verdicts()), 120, 1, node.explain)
        node.script(f"systemctl mask {QUERY_HELPER}; rebootctl check")
        assert "alice: notes.service has failed" in str(node.verdicts())
        node.script(f"systemctl unmask {QUERY_HELPER}")
        host.roll_back("notes")
        assert as_alice(LIST) == "notes 2"
        host.publish("notes:1", 5)
        node.rebootctl("resume", check=False)
        host.apply()
        node.script("kill -KILL " + as_alice("podman inspect --format {{.State.Pid}} notes"))
        until("the kill is measured", lambda: "alice: notes.service was killed" in str(node.verdicts()), 120, 1, node.explain)
        host.roll_back("notes")
        node.script(f"systemctl mask {QUERY_HELPER}")
        host.publish("notes:1", 6)
        assert "cannot check the containers of alice" in node.run("rebootctl", "apply", "--wait", check=False, timeout=300).stdout
        assert '"faulted"' in json.dumps(node.state()), f"a check that could not run is evidence: {node.state()}"
    finally:
        node.script(f"systemctl unmask {QUERY_HELPER}")
        node.script("loginctl disable-linger alice; systemctl stop user@1000")


def init_replaces_podmans_timer(host: Host) -> None:
    node = host.node
    host.publish("auto:1", 1)
    node.path(OWN_CONFIG).unlink()
    node.script("systemctl unmask podman-auto-update.timer; systemctl enable podman-auto-update.timer")
    with host.quadlet("auto", "AutoUpdate=registry\nPull=newer\n") as state:
        assert "--replace-podman-auto-update" in node.rebootctl("init", "--yes", "--window", "any").stdout
        said = node.rebootctl("init", "--replace-podman-auto-update").stdout
        assert "Disabled podman-auto-update.timer" in said and "Not updated: container auto (podman): auto.service pulls" in said, said
        node.script("sed -i /^Pull=/d /etc/containers/systemd/auto.container; systemctl daemon-reload")
        assert node.run("systemctl", "is-enabled", "podman-auto-update.timer", check=False).stdout == "disabled\n"
        host.publish("auto:1", 2)
        node.rebootctl("check", check=False)
        until("it is updated", lambda: "auto:1" in host.says("log") and node.phase() == "steady", 120, 1, node.explain)
        assert state() == "running 2"
