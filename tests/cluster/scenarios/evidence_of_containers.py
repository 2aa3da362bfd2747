"""Only what a container has really done counts for or against an update, on Debian 13 with Docker, Compose and Podman.

An image that has never run is tried again. A stop by Podman is no person's stop. An engine that does not answer ends no failure.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable, Iterator

from lab.cases import quick
from lab.container_host import ROLLED_BACK, Host
from lab.fleet import Lab
from lab.stand_ins import PASSWORD, USER
from lab.wait import PATIENCE, always, until
from scenarios.images_have_the_safety_net import WATCH, crash_after_update

# As `rebootctl init` sets them, but without a window.
INIT_SETTINGS = '[packages]\nafter_rollback = "continue"\n[fleet]\nkeep_majority = true'
SECRET = "secrets: {token: {environment: LAB_TOKEN}}\n"
HEALTH_CHECK = "--health-cmd 'test ! -e /data/poison' --health-interval 1s --health-retries 2"
# This check fails while HOLD exists, which keeps the verification open.
GATE_CHECK, HOLD = "/etc/lockkeeper/health.d/gate", "/run/lab-hold"
GATE = f"#!/bin/sh\n[ ! -e {HOLD} ]\n"
# The agent inspects containers within 20 seconds of a reload. Two requests to the engine may time out, after 30 seconds each.
SILENCE = 120


class EvidenceHost(Host):
    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.lock = 'strategy = "reboot"'
        # Podman needs some seconds to act on a failing health check.
        self.configure(f'{quick(20)}fail_fast = "2s"')

    def set(self, more: str = "") -> None:
        # Without start_cycle, another attempt would wait for an update of packages.
        super().set(f"start_cycle = true\n{more}\n{INIT_SETTINGS}")

    def quarantine(self) -> dict:
        return json.loads(self.says("quarantine", "--json"))

    def is_quarantined(self, name: str) -> bool:
        """Whether the other machines of a fleet would skip this package or image."""
        return any(name in (version["name"], version["version"]) for entry in self.quarantine()["entries"] for version in entry["versions"])

    def check_until(self, what: str, condition: Callable[[], object]) -> None:
        """Each check ends the pause before another attempt, and lifts what the last attempt has acquitted."""

        def check() -> object:
            if self.node.phase() != "steady":
                return False
            if condition():
                return True
            self.node.look()
            return False

        until(what, check, 30, 2, self.node.verdicts)

    def podman_state(self, name: str) -> str:
        return self.node.enter("podman", "inspect", "--format", "{{.State.Status}}", name).stdout.strip()


def scenario(lab: Lab) -> None:
    EvidenceHost(lab).run(
        image_is_installed_once_its_secret_is_back,
        lasting_obstacle_does_not_hold_the_fleet,
        kill_by_health_check_fails_the_update,
        stop_by_health_check_fails_the_update,
        crash_after_a_signal_fails_the_update,
        stop_by_a_person_is_respected,
        silent_engine_ends_no_late_failure,
        stopped_engine_ends_no_late_failure,
    )


def fail_for_lack_of_the_secret(host: EvidenceHost, name: str) -> str:
    """Starts a project whose secret only that shell knows, and tries a good new image. Returns the image's digest."""
    host.publish(f"{name}:1", 1)
    host.node.write(f"/srv/{name}/compose.override.yml", SECRET)
    host.project(name, {"web": f"{name}:1, secrets: [token]"}, run_as="LAB_TOKEN=secret")
    digest = host.publish(f"{name}:1", 2)
    assert "LAB_TOKEN" in host.apply(ROLLED_BACK)
    host.expect({f"{name}-web-1": 1})
    assert host.is_quarantined(digest), host.quarantine()
    return digest


def provide_the_secret(host: EvidenceHost, name: str, digest: str) -> None:
    host.node.write(f"/srv/{name}/.env", "LAB_TOKEN=secret\n")
    host.check_until("the image is installed without a lift", lambda: host.versions() == {f"{name}-web-1": 2})

    def is_lifted() -> bool:
        quarantine = host.quarantine()
        return digest not in json.dumps(quarantine["entries"] + quarantine["local"])

    host.check_until("the image leaves the quarantine", is_lifted)


def image_is_installed_once_its_secret_is_back(host: EvidenceHost) -> None:
    provide_the_secret(host, "shop", fail_for_lack_of_the_secret(host, "shop"))


def lasting_obstacle_does_not_hold_the_fleet(host: EvidenceHost) -> None:
    digest = fail_for_lack_of_the_secret(host, "blog")
    first = host.node.state()["last"]
    host.check_until("the image leaves the fleet's quarantine", lambda: not host.is_quarantined(digest))
    second = host.node.state()["last"]
    assert second != first, "the image was lifted without a second attempt"
    host.check_until("the machine makes a third attempt", lambda: host.node.state()["last"] != second)
    host.check_until("the fleet is still free to install it", lambda: not host.is_quarantined(digest))
    host.expect({"blog-web-1": 1})
    provide_the_secret(host, "blog", digest)


@contextlib.contextmanager
def podman_container(host: EvidenceHost, name: str, options: str = "", **environment: object) -> Iterator[None]:
    """Runs a container with /srv/NAME as its /data, and installs version 1.0 of the package NAME, which removes any poison there."""
    node, address = host.node, host.registry.address
    host.lab.repo.custom(name, "1.0", postinst=f"mkdir -p /srv/{name}; rm -f /srv/{name}/poison {HOLD}")
    host.lab.publish()
    host.lab.install([node], [name])
    host.publish(f"{name}:1", 1, **environment)
    run = f"podman run --detach --name {name} --network none --volume /srv/{name}:/data {options}"
    node.write(GATE_CHECK, GATE, 0o755)
    node.write("/etc/containers/registries.conf.d/own.conf", f'[[registry]]\nlocation = "{address}"\ninsecure = true\n')
    try:
        node.script(f"exec >&2; podman login -u {USER} -p {PASSWORD} {address}")
        node.script(f"exec >&2; systemctl unmask podman.socket; systemctl start podman.socket; {run} {address}/{name}:1")
        yield
    finally:
        node.script(f"exec >&2; rm -f {GATE_CHECK} {HOLD}; podman rm --force --ignore {name}; systemctl mask --now podman.socket")


def update_while_container_exits(host: EvidenceHost, name: str, postinst: str = "", meanwhile: str = "true") -> str:
    """Updates the package NAME, and runs `meanwhile` during the verification, which lasts until the container has exited.

    Returns how the cycle has ended.
    """
    node = host.node
    host.lab.repo.custom(name, "2.0", postinst=f'[ "$1" = configure ] || exit 0\ntouch {HOLD}\n{postinst}')
    host.lab.publish()
    before = node.state().get("last")
    node.look()
    until("the verification has begun", lambda: node.phase() == "verifying", 30, seen=node.verdicts)
    node.script(meanwhile)
    # Without the new version in the archive, no second attempt follows the rollback.
    host.lab.repo.replace_all([])
    host.lab.publish()
    until("the container exits", lambda: node.phase() != "verifying" or host.podman_state(name) == "exited", 15, 0.3)
    node.script(f"rm -f {HOLD}")
    until("the cycle ends", lambda: node.phase() == "steady" and node.state().get("last") != before, 60, 0.3, node.verdicts)
    return node.state()["last"]["ended"]


def assert_rolled_back(host: EvidenceHost, name: str, ended: str) -> None:
    assert ended == "rolled-back", f"the cycle has ended as {ended}, with: {host.node.script('podman ps --all --format {{.Status}}')}"
    assert host.node.versions([name]) == {name: "1.0"}, host.node.versions([name])
    assert host.podman_state(name) == "running"
    assert host.is_quarantined(name), host.quarantine()


def health_action_fails_the_update(host: EvidenceHost, action: str) -> None:
    name = f"lab-{action}"
    with podman_container(host, name, f"{HEALTH_CHECK} --health-on-failure {action}"):
        assert_rolled_back(host, name, update_while_container_exits(host, name, postinst=f"touch /srv/{name}/poison"))


def kill_by_health_check_fails_the_update(host: EvidenceHost) -> None:
    health_action_fails_the_update(host, "kill")


def stop_by_health_check_fails_the_update(host: EvidenceHost) -> None:
    """The container exits with 0, like a job that has finished."""
    health_action_fails_the_update(host, "stop")


def crash_after_a_signal_fails_the_update(host: EvidenceHost) -> None:
    """Podman marks a container as stopped by its user at any signal. A start would remove the mark, so the crash comes late."""
    name = "lab-signal"
    with podman_container(host, name, FRAGILE=1):
        host.node.script(f"podman kill --signal HUP {name}")
        assert_rolled_back(host, name, update_while_container_exits(host, name, meanwhile=f"touch /srv/{name}/poison"))


def stop_by_a_person_is_respected(host: EvidenceHost) -> None:
    name = "lab-person"
    with podman_container(host, name, f"{HEALTH_CHECK} --health-on-failure kill"):
        assert update_while_container_exits(host, name, meanwhile=f"podman stop {name}") == "done", host.node.verdicts()
        assert host.node.versions([name]) == {name: "2.0"}, host.node.versions([name])
        assert host.podman_state(name) == "exited"
        assert not host.is_quarantined(name), host.quarantine()


def silent_engine_ends_no_late_failure(host: EvidenceHost) -> None:
    node = host.node

    def is_pending() -> bool:
        state = node.state()
        return bool(state.get("late_failure") and state.get("rollback"))

    bad = crash_after_update(host, "loop")
    node.script("systemd-run --unit lab-backup systemd-inhibit --what shutdown --mode block sleep infinity")
    try:
        host.set()
        until("the rollback waits for the backup", is_pending, WATCH, 1, node.verdicts)
        node.script("systemctl kill --kill-whom main --signal STOP docker.service")
        host.set()
        end = time.monotonic() + SILENCE * PATIENCE
        always("the late failure is open, and its rollback pending", is_pending, lambda: time.monotonic() > end, SILENCE)
        assert "loop-web-1" in host.says("status"), host.says("status")
    finally:
        node.script("systemctl kill --kill-whom main --signal CONT docker.service; systemctl stop lab-backup.service")
    until("it is rolled back", lambda: node.phase() == "steady" and host.versions() == {"loop-web-1": 1}, WATCH, 2, node.verdicts)
    assert host.is_quarantined(bad), host.quarantine()


def stopped_engine_ends_no_late_failure(host: EvidenceHost) -> None:
    node = host.node
    bad = crash_after_update(host, "paused")
    # A container that a person has touched is not rolled back automatically.
    node.script("docker restart paused-web-1")
    until("the failure is noticed", lambda: node.state().get("late_failure"), WATCH, 2, node.verdicts)
    node.script("systemctl stop docker.socket docker.service")
    try:
        host.set()
        until("the engine is missed", lambda: "docker is not running" in str(node.state().get("late_failure")), 60, 1, node.verdicts)
        assert node.rebootctl("healthy", check=False).returncode != 0 and host.is_quarantined(bad), node.verdicts()
    finally:
        node.script("systemctl start docker.socket docker.service")
