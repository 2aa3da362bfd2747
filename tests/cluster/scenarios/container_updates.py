"""Container updates on one Debian 13 machine: slow starts, data, hooks, other projects and packages, plain containers,
Quadlets, the projects of ordinary users, registries, old images, and a replaced socket.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable

from lab.container_host import HOOK, OUT_OF_SERVICE, OWN_CONFIG, PLAIN, ROLLED_BACK, Host
from lab.failures import login_text
from lab.fleet import Lab, on
from lab.stand_ins import HEALTH_CHECK, PASSWORD, USER, inspect
from lab.wait import until

# Answers one request as Docker Hub does when its limit is reached, and hangs up on TLS.
REFUSE = r"""#!/bin/sh
request=$(timeout 1 head --lines=1 | grep --text HTTP/1.1) || exit 0
echo "$request" >> /var/log/refused
case $request in *"/v2/ "*) status="200 OK" ;; *) status="429 Too Many Requests" ;; esac
printf 'HTTP/1.0 %s\r\nContent-Type: application/json\r\n\r\n{"errors": [{"code": "TOOMANYREQUESTS"}]}' "$status"
"""


def scenario(lab: Lab) -> None:
    Host(lab).run(
        init_mentions_containers,
        new_image_starts_a_cycle_on_request,
        slow_start_gets_its_time,
        closed_port_is_not_healthy,
        only_the_failed_project_is_rolled_back,
        converted_data_is_never_rolled_back,
        new_image_returns_if_the_old_one_fails,
        failed_hook_keeps_its_project_waiting,
        hanging_share_keeps_its_project_waiting,
        changed_projects_are_left_alone,
        project_in_the_foreground_keeps_its_tag,
        stopped_services_stay_stopped,
        failed_start_after_a_stop_is_an_outage,
        only_users_of_docker_may_own_projects,
        plain_container_keeps_its_settings,
        quadlet_is_updated_and_rolled_back,
        helper_gives_the_login_and_newer_tags_are_named,
        replaced_images_are_removed,
        replaced_socket_restarts_its_container,
        docker_hub_has_several_spellings,
        watchtowers_labels_keep_their_meaning,
        project_without_files_needs_a_label,
        doctor_names_other_updaters,
        typo_in_dockers_configuration_is_found,
        rate_limit_pauses_the_pulls,
    )


def init_mentions_containers(host: Host) -> None:
    host.publish("first:1", 1)
    host.project("first", {"web": "first:1"})
    host.node.path(OWN_CONFIG).unlink()
    host.node.run("systemctl", "reload", "lockkeeperd.service")
    assert host.upkeep("first-web-1") == (False, "containers.update does not match its image, as it is spelled here")
    host.node.script("cp -a /etc/lockkeeper /root/settings")
    said = host.node.rebootctl("init", "--yes").stdout
    host.node.script("rm -r /etc/lockkeeper; mv /root/settings /etc/lockkeeper")
    assert "Found 1 running container." in said, said


def new_image_starts_a_cycle_on_request(host: Host) -> None:
    old, boot = host.publish("site:1", 1), host.node.boot_id
    host.project("site", {"web": "site:1"})
    new = host.publish("site:1", 2)
    host.set('min_age = "1h"\nstart_cycle = true')
    assert "is younger than containers.min_age" in host.says("check")
    host.set()
    assert f"{old[:12]}  {new[:12]}  Compose project site" in host.says("check")
    assert new[:12] in host.says("plan") and host.node.explain()["verdict"]["code"] == "images-newer"
    assert host.node.phase() == "steady"
    host.expect({"site-web-1": 1})
    host.set('min_age = "1s"\nstart_cycle = true')
    until("it is updated", lambda: f"site:1 {old[:12]} → {new[:12]}" in host.says("log") and host.node.phase() == "steady", 30, 0.5)
    host.expect({"site-web-1": 2})
    assert host.node.boot_id == boot and "1 of images" in host.says("report"), host.says("report")


def slow_start_gets_its_time(host: Host) -> None:
    host.publish("slow:1", 1)
    host.project("slow", {"web": "slow:1"})
    host.publish("slow:1", 2, HEALTH_CHECK | {"StartPeriod": 300 * 10**9}, START_DELAY=12)
    began = time.monotonic()
    host.apply()
    assert time.monotonic() - began > 12
    host.expect({"slow-web-1": 2})


def closed_port_is_not_healthy(host: Host) -> None:
    host.publish("hung:1", 1)
    host.project("hung", {"web": "hung:1, ports: ['8201:80']"})
    host.publish("hung:1", 2, START_DELAY=1000)
    assert "has not opened its port 80" in host.apply(ROLLED_BACK)
    host.expect({"hung-web-1": 1})


def only_the_failed_project_is_rolled_back(host: Host) -> None:
    for image in ("good:1", "bad:1", "cache:1"):
        host.publish(image, 1)
    host.project("a", {"web": "good:1, command: convert, volumes: ['./data:/data']", "cache": "cache:1"})
    host.project("b", {"web": "bad:1, restart: always", "cache": "cache:1"})
    host.publish("good:1", 2)
    cache, bad = host.publish("cache:1", 2), host.publish("bad:1", 2, EXIT=0)
    host.lab.offer("2.0", PLAIN)
    host.apply(ROLLED_BACK)
    expected = {"a-web-1": 2, "a-cache-1": 2, "b-web-1": 1, "b-cache-1": 2}
    host.expect(expected)
    assert on(host.node, "2.0", PLAIN)
    entries = json.loads(host.says("log", "--json"))["entries"][-3:]
    assert [entry["outcome"] for entry in entries] == ["done", "done", "rolled-back"], entries
    quarantine = host.says("quarantine")
    assert bad[:12] in quarantine and cache[:12] not in quarantine, quarantine
    host.node.script("cd /srv/a; docker compose up --detach >&2")
    host.expect(expected)
    host.node.rebootctl("resume")
    assert "is quarantined" in host.apply(1)
    host.publish("bad:1", 3)
    host.apply()
    host.expect(expected | {"b-web-1": 3})


def converted_data_is_never_rolled_back(host: Host) -> None:
    host.publish("db:1", 1)
    host.project("db", {"db": "db:1, command: convert, volumes: ['./data:/data'], labels: [lockkeeper.converts-data=true]"})
    host.publish("db:1", 2, HEALTH_CHECK, NO_PAGE=1)
    host.apply(OUT_OF_SERVICE)
    host.expect({"db-db-1": 2})
    assert "db-db-1 converts its data, so it is not rolled back" in host.says("explain")
    host.node.rebootctl("accept")


def new_image_returns_if_the_old_one_fails(host: Host) -> None:
    host.publish("wiki:1", 1)
    host.project("wiki", {"web": "wiki:1, command: convert, volumes: ['./data:/data'], ports: ['8200:80']"})
    host.publish("wiki:1", 2, NO_PAGE=1)
    host.set('[[probe]]\nname = "wiki"\nhttp = "http://127.0.0.1:8200/"')
    said = host.apply(OUT_OF_SERVICE)
    assert all(part in said for part in ("404", "the data is too new", "returned to the new container images")), said
    host.expect({"wiki-web-1": 2})
    host.node.rebootctl("accept")


def failed_hook_keeps_its_project_waiting(host: Host) -> None:
    host.publish("hooked:1", 1)
    for name in ("full", "saved"):
        host.project(name, {"web": "hooked:1"})
    host.publish("hooked:1", 2)
    backup = 'cd "$LOCKKEEPER_PROJECT_DIR"; cat > input; docker compose stop; [ $LOCKKEEPER_PROJECT != full ] || { echo no room; exit 1; }'
    host.node.write(HOOK, f"#!/bin/sh\n{backup}\n", 0o755)
    assert "no room" in host.apply(1)
    host.expect({"full-web-1": 1, "saved-web-1": 2})
    assert json.loads(host.node.read("/srv/saved/input"))["containers"]["names"] == ["saved-web-1"]
    assert "Compose project full: hook pre-containers/backup" in json.dumps(host.node.verdicts())
    host.node.path(HOOK).unlink()
    host.apply()
    host.expect({"full-web-1": 2, "saved-web-1": 2})


def hanging_share_keeps_its_project_waiting(host: Host) -> None:
    host.node.script("""
mkdir -p /srv/nas /mnt/nas
systemd-run --quiet --unit=nas bindfs -f /srv/nas /mnt/nas
until mountpoint -q /mnt/nas; do sleep 0.1; done""")
    host.publish("media:1", 1)
    host.project("media", {"web": "media:1, volumes: ['/mnt/nas:/media']"})
    host.publish("media:1", 2)
    host.node.script("systemctl kill --signal=STOP nas")
    try:
        said = host.apply(1)
    finally:
        host.node.script("systemctl kill --signal=CONT nas")
    assert "the file system of /mnt/nas does not answer" in said, said
    host.expect({"media-web-1": 1})
    host.apply()
    host.expect({"media-web-1": 2})
    host.node.script("docker rm --force media-web-1; umount /mnt/nas")


def changed_projects_are_left_alone(host: Host) -> None:
    host.publish("edited:1", 1)
    host.node.write("/srv/file/app.env", "A=1\n")
    host.project("file", {"web": "edited:1, env_file: app.env"})
    host.project("shell", {"web": "edited:1, environment: ['A=${A:-}']"}, run_as="A=1")
    host.node.look()
    assert host.upkeep("file-web-1")[0]
    host.node.write("/srv/file/app.env", "A=2\n")
    host.publish("edited:1", 2)
    before = inspect(host.node)
    assert "differ from those that it was started with" in host.apply(1)
    for name, now in inspect(host.node).items():
        updated, text = host.upkeep(name)
        assert now["Id"] == before[name]["Id"] and not updated and "run `docker compose up -d`" in text, text
    assert host.node.explain()["verdict"]["code"] == "update-waits"
    host.node.write("/srv/file/app.env", "A=1\n")
    host.apply()
    host.expect({"file-web-1": 2, "shell-web-1": 1})


def project_in_the_foreground_keeps_its_tag(host: Host) -> None:
    host.publish("held:1", 1)
    for name in ("held", "free"):
        host.project(name, {"web": "held:1"})
    host.node.script("systemd-run --unit held --working-directory /srv/held docker compose up >&2")
    host.publish("held:1", 2)
    host.apply(1)
    assert "held.service runs its Compose project in the foreground" in host.upkeep("held-web-1")[1]
    assert "Compose project held uses the same image" in host.upkeep("free-web-1")[1]
    host.node.script("systemctl stop held.service; docker rm --force held-web-1 >&2")
    # Another engine than the one that was inspected must not be asked.
    settings = host.node.read("/root/.docker/config.json")
    host.node.write("/root/.docker/config.json", json.dumps(json.loads(settings) | {"currentContext": "elsewhere"}))
    try:
        host.apply()
    finally:
        host.node.write("/root/.docker/config.json", settings)
    host.expect({"free-web-1": 2})


def stopped_services_stay_stopped(host: Host) -> None:
    host.publish("parts:1", 1)
    tool = "parts:1, command: migrate, profiles: [tools], volumes: ['./data:/data']"
    host.project("parts", {"web": "parts:1", "worker": "parts:1, restart: unless-stopped", "wipe": tool})
    host.node.script("cd /srv/parts; exec >&2; docker compose up wipe; docker compose stop worker; docker compose scale web=2")
    new = host.publish("parts:1", 2)
    host.apply()
    host.expect({"parts-web-1": 2, "parts-web-2": 2})
    assert [own["Image"] for own in inspect(host.node).values()] == [host.registry.ids[new]] * 4
    assert host.node.read("/srv/parts/data/schema") == "1\n", "a service of another profile has run"


def failed_start_after_a_stop_is_an_outage(host: Host) -> None:
    def after(script: str, has_noticed: Callable[[], bool]) -> None:
        """The restart spares the wait for the agent's next look."""
        host.node.script(f"exec >&2; {script}; systemctl reset-failed; systemctl restart lockkeeperd")
        until(f"it has noticed `{script}`", has_noticed, 30, 0.5, health)

    def health() -> str:
        done = host.node.rebootctl("healthy", check=False)
        return done.stdout + done.stderr

    def is_remembered_as(state: str, name: str = "shop-web-1 (docker)") -> bool:
        memory = json.loads(host.node.read("/var/lib/lockkeeper-executor/in-service.json") or "{}")
        return f"container {name}" in memory.get(state, [])

    host.publish("shop:1", 1)
    host.set("[fleet]\nkeep_majority = true")
    host.project("shop", {"web": "shop:1, restart: unless-stopped, ports: ['8202:80']"})
    after("true", lambda: is_remembered_as("expected"))
    after("docker stop shop-web-1", lambda: is_remembered_as("stopped") and health() == "healthy\n")
    host.project("rival", {"web": "shop:1, ports: ['8202:80']"})
    after("! docker start shop-web-1", lambda: "shop-web-1 (docker) is not running" in health())
    after("docker rm --force rival-web-1; docker start shop-web-1; docker stop shop-web-1", lambda: health() == "healthy\n")
    with host.quadlet("shop"):
        options, name = "--detach --name till --restart always --network none --volume /srv/till:/data", "till (podman)"
        run = f"podman run {options} {host.registry.address}/shop:1"
        after(f"systemctl stop shop; mkdir /srv/till; {run}", lambda: is_remembered_as("expected", name))
        after("podman stop --time 0 till", lambda: is_remembered_as("stopped", name) and health() == "healthy\n")
        after("rmdir /srv/till; ! podman start till", lambda: f"{name} is not running" in health())
        after("mkdir /srv/till; podman start till; podman stop --time 0 till", lambda: health() == "healthy\n")
        after("podman rm till", lambda: not is_remembered_as("stopped", name))


def only_users_of_docker_may_own_projects(host: Host) -> None:
    host.publish("home:1", 1)
    host.node.script("useradd --create-home --groups docker operator1; useradd --create-home guest")
    for user in ("operator1", "guest"):
        host.project(user, {"web": "home:1, volumes: ['~/files:/files']"}, f"/home/{user}", f"HOME=/home/{user}")
        host.node.script(f"chown -R {user}: /home/{user}; chmod -R g+w /home/{user}")
    host.publish("home:1", 2)
    assert "is kept back: Compose project guest" in host.apply()
    host.expect({"operator1-web-1": 2, "guest-web-1": 1})
    assert inspect(host.node)["operator1-web-1"]["Mounts"][0]["Source"] == "/home/operator1/files"
    assert "/home/guest belongs to user" in host.upkeep("guest-web-1")[1]
    host.node.script("usermod --append --groups operator1 guest")
    host.node.look()
    assert "/home/operator1 can be written by others" in host.upkeep("operator1-web-1")[1]
    host.node.script("groupadd remote")
    for group, is_trusted in (("remote", False), ("docker", True)):
        host.node.script(f"chgrp -R {group} /home/operator1")
        host.node.look()
        assert host.upkeep("operator1-web-1")[0] == is_trusted, group


def plain_container_keeps_its_settings(host: Host) -> None:
    host.publish("plain:1", 1, ONLY_OLD=1)
    image, label = f"{host.registry.address}/plain:1", "--label lockkeeper.update=true"
    options = (
        f"{label} --restart always --env OWN=1 --publish 8300:80 --volume /data --volume /etc/hostname:/name:ro --tmpfs /run "
        "--network front --ip 192.0.2.9 --network-alias www --cap-drop NET_RAW --log-opt max-size=1m --stop-timeout 7 --init"
    )
    host.node.script(
        f"exec >&2; docker network create --subnet 192.0.2.0/24 front; docker network create back; docker pull {image}\n"
        f"docker run --detach --name plain {options} {image}; docker network connect --alias inner back plain\n"
        f"docker exec plain sh -c 'echo kept > /data/file'\n"
        f"docker run --detach --name unasked {image}; docker run --detach --name temporary --rm {label} {image}"
    )
    before = inspect(host.node)["plain"]
    host.publish("plain:1", 2, EXIT=1)
    host.apply(ROLLED_BACK)
    host.node.rebootctl("resume")
    back = inspect(host.node)["plain"]
    assert (back["Id"], back["HostConfig"]) == (before["Id"], before["HostConfig"])
    host.publish("plain:1", 3)
    host.apply()
    host.expect({"plain": 3, "unasked": 1, "temporary": 1})
    after = inspect(host.node)["plain"]
    assert len(inspect(host.node)) == 3, "a spare container is left"
    assert sorted(after["Config"]["Env"]) == ["IMAGE=plain:1", "OWN=1", "PATH=/bin", "VERSION=3"], after["Config"]
    assert after["HostConfig"] | {"Binds": None} == before["HostConfig"] | {"Binds": None} and after["Config"]["StopTimeout"] == 7
    assert host.node.script("docker exec plain cat /data/file /name").split() == ["kept", "server"]
    front, inner = (after["NetworkSettings"]["Networks"][name] for name in ("front", "back"))
    assert front["IPAddress"] == "192.0.2.9" and "www" in front["Aliases"] and "inner" in inner["Aliases"]
    assert "lockkeeper.update=true" in host.upkeep("unasked")[1] and "without --rm" in host.upkeep("temporary")[1]
    host.node.look()
    assert "container unasked: it belongs to no unit" in login_text(host.node), host.node.verdicts()


def quadlet_is_updated_and_rolled_back(host: Host) -> None:
    host.publish("cell:1", 1)
    with host.quadlet("cell") as state:
        for version, environment, exit_code in ((2, {}, 0), (3, {"EXIT": 1}, ROLLED_BACK)):
            host.publish("cell:1", version, **environment)
            host.apply(exit_code)
            assert state() == "running 2"
        pulls = host.node.journal("--unit", "lab-registry.service").count("GET /v2/cell/manifests/1")
        host.node.look()
        requests = host.node.journal("--unit", "lab-registry.service")
        assert "HEAD /v2/cell/manifests/1" in requests and requests.count("GET /v2/cell/manifests/1") == pulls


def helper_gives_the_login_and_newer_tags_are_named(host: Host) -> None:
    node = host.node
    for tag in ("1.4.2", "1.4.3", "2.0.0", "2.1.0-rc1"):
        host.publish(f"pinned:{tag}", 1)
    host.project("pinned", {"web": "pinned:1.4.2"})
    answer = json.dumps({"Username": USER, "Secret": PASSWORD})
    node.write("/usr/local/bin/docker-credential-lab", f"#!/bin/sh\necho '{answer}'\n", 0o755)
    node.write("/root/.docker/config.json", json.dumps({"credHelpers": {host.registry.address: "lab"}}))
    host.publish("pinned:1.4.2", 2)
    host.apply()
    host.expect({"pinned-web-1": 2})
    assert "the registry has 1.4.3 and 2.0.0" in host.says("check") and "1.4.3" in host.upkeep("pinned-web-1")[1]
    requests = node.journal("--unit", "lab-registry.service").count("GET /v2/pinned/tags/list")
    assert requests == 2, f"one request without a login and one with it, but {requests}"
    stored = node.run("grep", "-rl", PASSWORD, "/var/lib/lockkeeper", "/var/lib/lockkeeper-executor", check=False).stdout
    assert not stored and PASSWORD not in node.journal("--unit", "lockkeeper*")


def replaced_images_are_removed(host: Host) -> None:
    digests = [host.publish("often:1", 1)]
    host.project("often", {"web": "often:1"})
    for version in (2, 3, 4):
        digests.append(host.publish("often:1", version))
        if version == 3:
            host.node.look()
        else:
            host.apply()
    host.node.look()
    local = host.node.script("docker images --all --quiet --no-trunc")
    assert [host.registry.ids[digest] in local for digest in digests] == [False, True, False, True], local


def replaced_socket_restarts_its_container(host: Host) -> None:
    host.publish("proxy:1", 1)
    host.project("proxy", {"watcher": "proxy:1, volumes: ['/var/run/docker.sock:/var/run/docker.sock']", "other": "proxy:1"})
    before = inspect(host.node)
    host.node.write("/etc/apt/apt.conf.d/90engine", 'DPkg::Post-Invoke {"systemctl restart docker.socket docker.service";};\n')
    host.lab.offer("3.0", PLAIN)
    host.apply()
    restarted = [name for name, own in inspect(host.node).items() if own["State"]["StartedAt"] != before[name]["State"]["StartedAt"]]
    assert restarted == ["proxy-watcher-1"], restarted
    inodes = host.node.script("stat -c %i /run/docker.sock; docker exec proxy-watcher-1 busybox stat -c %i /var/run/docker.sock")
    assert len(set(inodes.split())) == 1, inodes


def docker_hub_has_several_spellings(host: Host) -> None:
    """A second registry, without a password, is Docker Hub's mirror."""
    node, spellings = host.node, ["hub:1", "docker.io/library/hub:1", "index.docker.io/library/other:1"]
    node.script(
        "sed '/^auth/d; s/:5000/:5001/' /etc/lab-registry.yml > /root/mirror.yml; systemd-run docker-registry serve /root/mirror.yml >&2\n"
        "echo '127.0.0.1 registry-1.docker.io' >> /etc/hosts"
    )
    host.registry.log_in(node, **{"registry-mirrors": ["http://127.0.0.1:5001"]})
    for image in ("library/hub:1", "library/other:1"):
        host.publish(image, 1)
    for number, image in enumerate(spellings):
        node.write(f"/srv/hub{number}/compose.yml", f"services: {{web: {{image: '{image}'}}}}\n")
        node.script(f"cd /srv/hub{number}; docker compose up --detach >&2")
    for image in ("library/hub:1", "library/other:1"):
        host.publish(image, 2)
    node.write(OWN_CONFIG, '[containers]\nupdate = ["*"]\n')
    node.run("systemctl", "reload", "lockkeeperd.service")
    host.apply()
    host.expect({f"hub{number}-web-1": 2 for number in range(len(spellings))})


def watchtowers_labels_keep_their_meaning(host: Host) -> None:
    label = "com.centurylinklabs.watchtower.enable"
    for image in ("watched:1", "store:1"):
        host.publish(image, 1)
    host.project("watched", {"web": "watched:1, depends_on: [db]", "db": f"store:1, labels: [{label}=false]"})
    for name, value in (("chosen", "true"), ("spared", "false")):
        host.node.script(f"docker run --detach --name {name} --label {label}={value} {host.registry.address}/watched:1 >&2")
    before = inspect(host.node)["watched-db-1"]["State"]["StartedAt"]
    for image in ("watched:1", "store:1"):
        host.publish(image, 2)
    host.apply()
    host.expect({"watched-web-1": 2, "watched-db-1": 1, "chosen": 2, "spared": 1})
    assert inspect(host.node)["watched-db-1"]["State"]["StartedAt"] == before
    assert host.upkeep("watched-db-1") == (False, "a label of Watchtower's keeps watched-db-1 on its image")
    host.node.look()
    assert "update-waits" not in str(host.node.verdicts()), host.node.verdicts()


def project_without_files_needs_a_label(host: Host) -> None:
    """Portainer keeps the files of its stacks in its own volume."""
    for image in ("stack:1", "queue:1"):
        host.publish(image, 1)
    host.project("stack", {"web": "stack:1, labels: [lockkeeper.update=true], volumes: [/data]", "queue": "queue:1"})
    host.node.script("rm -r /srv/stack; docker exec stack-web-1 sh -c 'echo kept > /data/file'")
    for image in ("stack:1", "queue:1"):
        host.publish(image, 2)
    host.apply()
    host.expect({"stack-web-1": 2, "stack-queue-1": 1})
    assert "lockkeeper.update=true" in host.upkeep("stack-queue-1")[1]
    assert host.node.script("docker exec stack-web-1 cat /data/file") == "kept\n"
    assert host.node.script("docker exec stack-queue-1 busybox wget -qO- web") == "2\n"
    host.publish("stack:1", 3, EXIT=1)
    host.apply(ROLLED_BACK)
    host.expect({"stack-web-1": 2, "stack-queue-1": 1})


def doctor_names_other_updaters(host: Host) -> None:
    def warnings() -> str:
        found = json.loads(host.says("doctor", "--json"))["findings"]
        return " ".join(f"{one['text']}\n{one['commands'][0]}" for one in found if one["code"] == "container-updater-runs")

    host.node.script("systemctl unmask --quiet podman-auto-update.timer; systemctl enable --quiet podman-auto-update.timer")
    host.node.script(warnings().splitlines()[1])
    assert not warnings()
    host.node.script("cp /usr/bin/sleep /root/watchtower; systemd-run --quiet --service-type=exec --unit=tower /root/watchtower 100")
    assert "Watchtower" in warnings()
    host.node.script("systemctl stop tower")


def typo_in_dockers_configuration_is_found(host: Host) -> None:
    path, failure = "/etc/docker/daemon.json", "the configuration test of docker.service fails"
    good = host.node.read(path)
    host.node.write(path, f"{good},")
    host.node.rebootctl("check", check=False)
    until("the test fails", lambda: failure in str(host.node.verdicts()), 30, 0.5, host.node.explain)
    host.node.write(path, good)
    host.node.rebootctl("check", check=False)
    until("the test passes", lambda: failure not in str(host.node.verdicts()), 30, 0.5, host.node.explain)


def rate_limit_pauses_the_pulls(host: Host) -> None:
    for image in ("busy:1", "busy:2"):
        host.publish(image, 1)
    host.project("busy", {"one": "busy:1", "two": "busy:2"})
    host.node.write("/usr/local/bin/refuse", REFUSE, 0o755)
    host.node.script("systemctl stop lab-registry.service; systemd-run systemd-socket-activate -l 5000 --inetd -a refuse >&2")
    assert "whether there are new container images or snaps is unknown" in host.apply(1)
    requests = host.node.read("/var/log/refused")
    assert ("/busy/manifests/1" in requests) != ("/busy/manifests/2" in requests), requests
    said = host.says("check")
    assert "has a rate limit" in said and "nothing to install" not in said and host.node.read("/var/log/refused") == requests
