"""A user without Docker owns a project that root has started. Root approves only what it has seen or started, reads the files as
that user and under limits, and a check starts no provider. Needs micromamba, for a Compose that has providers.
"""

from __future__ import annotations

import json
import re
import subprocess

from lab.container_host import EXPANDING_YAML, Host
from lab.fleet import Lab
from lab.newest_compose import PLUGIN, newest_compose

HOME = "/home/guest"
JOB = "command: migrate, privileged: true, volumes: ['/srv/marks:/data']"
MARK = "/srv/marks/schema"
SECRET = "a'b\\\"c $d"


def scenario(lab: Lab) -> None:
    host = Host(lab)
    host.node.script("useradd --create-home guest")
    host.run(
        added_job_is_shown_and_not_run,
        swapped_secret_is_shown,
        revived_service_is_shown,
        added_override_is_named,
        matching_project_needs_no_question,
        approval_without_a_model_runs_no_job,
        expanding_file_is_refused,
        files_are_read_as_their_owner,
        check_starts_no_provider,
        so_it_is_with_the_newest_compose,
    )


def start(host: Host, name: str, more: str = "", top: str = "") -> str:
    """Has root start a project with the service `web`, and gives it to the user. Returns its directory."""
    folder = f"{HOME}/{name}"
    host.publish(f"{name}:1", 1)
    host.node.write(f"{folder}/compose.yml", f"{top}services:\n  web: {{image: {host.registry.address}/{name}:1{more}}}\n")
    host.node.script(f"rm -f {MARK}; cd {folder}; docker compose up --detach --wait >&2; chown guest: . compose.yml")
    host.publish(f"{name}:1", 2)
    return folder


def as_guest(host: Host, folder: str, command: str) -> None:
    host.node.run("runuser", "-u", "guest", "--", "sh", "-ec", f"cd {folder}; {command}")


def add_job(host: Host, folder: str, image: str) -> None:
    as_guest(host, folder, f'echo "  job: {{image: {host.registry.address}/{image}:1, {JOB}}}" >> compose.yml')


def allow(host: Host, folder: str, *options: str) -> subprocess.CompletedProcess[str]:
    return host.node.rebootctl("allow", folder, *options, check=False)


def added_job_is_shown_and_not_run(host: Host) -> None:
    node, folder = host.node, start(host, "shop")
    add_job(host, folder, "shop")
    shown = allow(host, folder)
    node.run("rebootctl", "apply", "--wait", check=False, timeout=180)
    assert node.read(MARK) is None, "the user's job has run"
    assert shown.returncode == 1 and "services.job.privileged: true" in shown.stderr, shown
    [digest] = re.findall(r"--model (\w+)", shown.stderr)

    as_guest(host, folder, "cp compose.yml seen; sed -i s,/srv/marks,/srv/other, compose.yml")
    assert "not the model that was confirmed" in allow(host, folder, "--model", digest).stderr
    as_guest(host, folder, "cp seen compose.yml")
    for answer, exit_code in (("n", 1), ("y", 0)):
        asked = node.run("sh", "-c", f"echo {answer} | script --quiet --return --command 'rebootctl allow {folder}' /dev/null", check=False)
        assert asked.returncode == exit_code and "[y/N]" in asked.stdout, asked
    assert allow(host, folder, "--model", digest).returncode == 0
    assert "as it was last approved" in allow(host, folder).stderr
    host.apply()
    host.expect({"shop-web-1": 2})
    assert node.read(MARK) == "2\n"

    node.script("docker rm shop-job-1")
    as_guest(host, folder, "sed -i s/privileged:.true/pid:\\ host/ compose.yml")
    changed = allow(host, folder)
    assert changed.returncode == 1 and "services.web" not in changed.stderr, changed
    assert '+ services.job.pid: "host"\n- services.job.privileged: true' in changed.stderr, changed


def swapped_secret_is_shown(host: Host) -> None:
    """Compose finds no difference, but the next container would mount the other file."""
    host.node.write(f"{HOME}/bank/key", "own")
    host.node.write("/root/key", "root's", 0o600)
    folder = start(host, "bank", ", secrets: [key]", "secrets: {key: {file: ./key}}\n")
    as_guest(host, folder, "sed -i s,./key,/root/key, compose.yml")
    shown = allow(host, folder)
    host.node.run("rebootctl", "apply", "--wait", check=False, timeout=180)
    assert host.node.script("docker exec bank-web-1 cat /run/secrets/key") == "own"
    assert shown.returncode == 1 and 'secrets.key.file: "/root/key"' in shown.stderr, shown


def revived_service_is_shown(host: Host) -> None:
    folder = start(host, "site", f"}}\n  debug: {{image: {host.registry.address}/site:1, privileged: true")
    host.node.script("docker stop site-debug-1")
    as_guest(host, folder, "sed -i 's/web: {/&depends_on: {debug: {condition: service_completed_successfully}}, /' compose.yml")
    shown = allow(host, folder)
    assert shown.returncode == 1 and "these: services.debug" in shown.stderr, shown


def added_override_is_named(host: Host) -> None:
    folder = start(host, "farm", f"}}\n  db: {{image: {host.registry.address}/farm:1")
    as_guest(host, folder, "echo 'services: {web: {environment: [A=1]}}' > compose.override.yml")
    host.node.script(f"cd {folder}; docker compose up --detach >&2")
    assert "--force-recreate" in allow(host, folder).stderr
    host.node.script(f"cd {folder}; docker compose up --detach --force-recreate >&2")
    assert "services.web.environment.A" in allow(host, folder).stderr


def matching_project_needs_no_question(host: Host, name: str = "blog") -> None:
    """Only root can read its variables, and one of its services was never started."""
    host.node.write(f"{HOME}/{name}/.env", 'KEY="a\'b\\\\\\"c $$d"\nPASSWORD=hunter2\nCOMPOSE_PROFILES=on\n', 0o600)
    more = ", profiles: ['on'], secrets: [key], volumes: ['data:/data'], environment: [PASSWORD, 'WHO=$USER']"
    folder = start(host, name, more, "secrets: {key: {environment: KEY}}\nvolumes: {data: {}}\n")
    assert host.node.script(f"docker exec {name}-web-1 cat /run/secrets/key") == SECRET
    as_guest(host, folder, "echo '  spare: {image: spare, restart: always}' >> compose.yml")
    approved = allow(host, folder, "--json")
    assert json.loads(approved.stdout)["changed"] and "hunter2" not in approved.stderr, approved
    host.apply()
    host.expect({f"{name}-web-1": 2})
    assert host.node.script(f"docker exec {name}-web-1 cat /run/secrets/key") == SECRET


def approval_without_a_model_runs_no_job(host: Host) -> None:
    """It is stored as 0.4 would have done."""
    folder, stored = start(host, "wiki"), "/var/lib/lockkeeper-executor/compose/wiki.json"
    add_job(host, folder, "wiki")
    for digest in re.findall(r"--model (\w+)", allow(host, folder).stderr):
        allow(host, folder, "--model", digest)
    approval = json.loads(host.node.read(stored) or "")
    approval.pop("was_shown", None)
    host.node.write(stored, json.dumps(approval))
    assert "has not shown services.job" in host.apply(1)
    assert host.node.read(MARK) is None and allow(host, folder).returncode == 1


def expanding_file_is_refused(host: Host) -> None:
    node, folder = host.node, start(host, "chat")
    assert allow(host, folder).returncode == 0
    host.publish("other:1", 1)
    host.project("other", {"web": "other:1"})
    node.write(f"{folder}/compose.yml", f"{EXPANDING_YAML}{node.read(f'{folder}/compose.yml')}")
    node.script(f"chown guest: {folder}/compose.yml")
    host.publish("other:1", 2)
    said = host.apply()
    status = node.script("cat /proc/$(systemctl show --property MainPID --value lockkeeper-executor)/status")
    [peak] = re.findall(r"VmHWM:\s+(\d+) kB", status)
    assert int(peak) < 200_000, f"the executor has used {peak} kB"
    host.expect({"chat-web-1": 1, "other-web-1": 2})
    assert "more than 256 MB" in said and "more than 256 MB" in allow(host, folder).stderr, said
    as_guest(host, folder, "truncate --size 2M compose.yml")
    assert "larger than 1 MB" in allow(host, folder).stderr


def files_are_read_as_their_owner(host: Host) -> None:
    """A pipe in place of a file keeps Compose waiting, so that it can be looked at."""
    node, folder = host.node, start(host, "mail")
    as_guest(host, folder, "mkfifo pipe; sed -i 's/web: {/web: {env_file: pipe, /' compose.yml")
    node.script(f"systemd-run --quiet --unit lab-allow rebootctl allow {folder}")
    try:
        find = "until pid=$(pgrep --newest --full 'docker-compose.*[m]ail.* config'); do sleep 0.2; done"
        user, devices = node.script(f"{find}; stat --format %U /proc/$pid; grep -c : /proc/$pid/net/dev", timeout=30).split()
        assert (user, devices) == ("guest", "1"), (user, devices)
    finally:
        node.script("systemctl stop lab-allow lockkeeper-approve-mail")


def install_newest_compose(host: Host) -> None:
    if not host.node.path(PLUGIN).exists():
        compose = newest_compose()
        assert compose, "install micromamba"
        host.node.write(PLUGIN, compose, 0o755)


def check_starts_no_provider(host: Host) -> None:
    node = host.node
    install_newest_compose(host)
    node.write("/usr/local/bin/lab-provider", '#!/bin/sh\necho "$*" >> /srv/provided\n', 0o755)
    for name, more in (("needs", ", depends_on: [db]"), ("beside", "")):
        host.publish(f"{name}:1", 1)
        services = f"  web: {{image: {host.registry.address}/{name}:1{more}}}\n  db: {{provider: {{type: lab-provider}}}}\n"
        node.write(f"/srv/{name}/compose.yml", f"services:\n{services}")
        node.script(f"cd /srv/{name}; docker compose up --detach >&2; rm /srv/provided")
        host.publish(f"{name}:1", 2)
    said = host.apply()
    assert node.read("/srv/provided") is None, node.read("/srv/provided")
    assert "needs the provider db" in said, said
    host.expect({"needs-web-1": 1, "beside-web-1": 2})


def so_it_is_with_the_newest_compose(host: Host) -> None:
    install_newest_compose(host)
    matching_project_needs_no_question(host, "news")
