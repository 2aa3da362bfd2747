"""Compose's own model decides what an update does, on one Debian 13 machine: one-shot services after a prune, stopped services,
pull policies, and the projects of users with and without Docker.
"""

from __future__ import annotations

from lab.container_host import ROLLED_BACK, Host
from lab.fleet import Lab
from lab.stand_ins import CONTAINERD_STORE, inspect

AWAITS_MIGRATION = "depends_on: {migrate: {condition: service_completed_successfully}}"
MIGRATES = "command: migrate, volumes: ['./data:/data']"


def scenario(lab: Lab) -> None:
    Host(lab).run(
        pruned_migration_runs,
        pruned_migration_that_fails_is_rolled_back,
        new_job_waits_for_a_person,
        stopped_dependency_stays_stopped,
        pull_policy_is_respected,
        compose_runs_as_the_owner,
        root_approves_the_files_of_others,
        included_files_are_checked,
        so_it_is_with_containerds_store,
    )


def prune(host: Host) -> None:
    host.node.script("until ! docker ps | grep -q migrate; do sleep 0.2; done; docker system prune -af >&2")


def publish(host: Host, version: int, *names: str) -> None:
    for name in names:
        host.publish(f"{name}:1", version)


def pruned_migration_runs(host: Host, name: str = "shop") -> None:
    schema, app = f"{name}-schema", f"{host.registry.address}/{name}:1"
    publish(host, 1, name, schema)
    host.project(name, {"web": f"{name}:1, {AWAITS_MIGRATION}", "migrate": f"{schema}:1, {MIGRATES}"})
    for version, images in ((2, [name, schema]), (3, [schema])):
        prune(host)
        publish(host, version, *images)
        host.apply()
        assert host.node.read(f"/srv/{name}/data/schema") == f"{version}\n", version
        host.expect({f"{name}-web-1": 2})
    # A prune leaves an image that is in use only one of its tags.
    host.node.script(f"docker tag {app} spare; docker rmi {app}")
    publish(host, 4, name)
    host.apply()
    host.expect({f"{name}-web-1": 4})


def pruned_migration_that_fails_is_rolled_back(host: Host) -> None:
    """lockkeeper has never seen the migration's old image, so the rollback must do without it."""
    publish(host, 1, "blog", "tables")
    host.project("blog", {"web": f"blog:1, {AWAITS_MIGRATION}", "migrate": f"tables:1, {MIGRATES}"})
    prune(host)
    host.publish("blog:1", 2)
    host.publish("tables:1", 2, EXIT=1)
    host.apply(ROLLED_BACK)
    host.expect({"blog-web-1": 1})
    host.node.rebootctl("resume")
    publish(host, 3, "blog", "tables")
    host.apply()
    host.expect({"blog-web-1": 3})
    assert host.node.read("/srv/blog/data/schema") == "3\n"


def new_job_waits_for_a_person(host: Host) -> None:
    publish(host, 1, "wiki")
    host.project("wiki", {"web": "wiki:1"})
    host.node.look()
    job = f"  wipe: {{image: {host.registry.address}/wiki:1, {MIGRATES}}}\n"
    host.node.write("/srv/wiki/compose.yml", f"{host.node.read('/srv/wiki/compose.yml')}{job}")
    publish(host, 2, "wiki")
    assert "the service wipe has not run with them" in host.apply(1)
    assert host.node.read("/srv/wiki/data/schema") is None
    host.node.script("cd /srv/wiki; docker compose up --detach >&2; docker wait wiki-wipe-1")
    host.apply()
    assert host.node.read("/srv/wiki/data/schema") == "2\n"


def stopped_dependency_stays_stopped(host: Host) -> None:
    """The services have no restart policy and exit with 0, like a job."""
    publish(host, 1, "mail")
    host.project("mail", {"web": "mail:1, depends_on: [spam]", "spam": "mail:1", "virus": "mail:1"})
    host.node.script("docker stop mail-spam-1 mail-virus-1")
    for version in (2, 3, 4):
        publish(host, version, "mail")
        host.apply()
        host.expect({"mail-web-1": version})
        host.node.script("echo '# a note' >> /srv/mail/compose.yml")
        if version == 3:
            prune(host)
    assert list(inspect(host.node)) == ["mail-web-1"]


def pull_policy_is_respected(host: Host) -> None:
    policies = {"fixed:1": "never", "cached:1": "missing", "rolling:latest": "missing", "fresh:1": "always"}
    for image in policies:
        host.publish(image, 1)
    host.node.script(f"docker pull {host.registry.address}/fixed:1")
    host.project("pulls", {image.split(":")[0]: f"{image}, pull_policy: {policy}" for image, policy in policies.items()})
    for image in policies:
        host.publish(image, 2)
    host.apply()
    host.expect({"pulls-fixed-1": 1, "pulls-cached-1": 1, "pulls-rolling-1": 2, "pulls-fresh-1": 2})
    assert host.upkeep("pulls-fixed-1") == (False, "its pull_policy or build keeps pulls-fixed-1 on its image")
    host.node.look()
    assert "fixed" not in str(host.node.verdicts()), host.node.verdicts()


def compose_runs_as_the_owner(host: Host) -> None:
    """The second project was started with sudo, and only root can read its variables."""
    publish(host, 1, "own")
    host.node.script("useradd --create-home --groups docker ops")
    web = "own:1, environment: ['WHO=${USER}'], volumes: ['~/files:/files']"
    host.project("own", {"web": web}, "/home/ops", "runuser -u ops --")
    host.node.write("/home/ops/sudo/.env", "A=1\n", 0o600)
    host.project("sudo", {"web": web}, "/home/ops", "HOME=/root USER=root")
    host.node.script("chown -R ops: /home/ops; chown root /home/ops/sudo/.env")
    publish(host, 2, "own")
    host.apply()
    host.expect({"own-web-1": 2, "sudo-web-1": 2})
    found = {name: (own["Mounts"][0]["Source"], own["Config"]["Env"][0]) for name, own in inspect(host.node).items()}
    assert found == {"own-web-1": ("/home/ops/files", "WHO=ops"), "sudo-web-1": ("/root/files", "WHO=root")}, found


def root_approves_the_files_of_others(host: Host) -> None:
    node, folder = host.node, "/home/guest/site"
    publish(host, 1, "site", "pages")
    node.script("useradd --create-home --groups lockkeeper guest")
    node.write(f"{folder}/settings", "PRICE='1$'\n")
    host.project("site", {"web": "site:1, env_file: '${FILE:-settings}'", "other": "pages:1"}, "/home/guest")
    node.script(
        f"cd {folder}; echo KEY=hidden > .env; echo 'secrets: {{key: {{environment: KEY}}}}' >> compose.yml\n"
        "sed -i 's/env_file/secrets: [key], env_file/' compose.yml; docker compose up --detach >&2; chown -R guest: /home/guest"
    )
    publish(host, 2, "site")
    host.apply(1)
    assert host.says("status", "--brief").strip().endswith(f"rebootctl allow {folder}"), host.says("status", "--brief")
    refused = node.run("runuser", "-u", "guest", "--", "rebootctl", "allow", folder, check=False)
    assert refused.returncode and "only root" in refused.stderr, refused
    node.rebootctl("allow", folder)
    # lockkeeper does not resolve this file's path, but Compose gets the approved copy.
    node.write(f"{folder}/settings", "PRICE=0\n")
    for version in (2, 3):
        publish(host, version, "site")
        host.apply()
        host.expect({"site-web-1": version, "site-other-1": 1})
    assert "PRICE=1$" in inspect(node)["site-web-1"]["Config"]["Env"]
    assert node.script("docker exec site-web-1 cat /run/secrets/key") == "hidden"
    host.roll_back("site")
    host.expect({"site-web-1": 2, "site-other-1": 1})
    node.script(f"sed -i 's/env_file/privileged: true, env_file/' {folder}/compose.yml")
    publish(host, 4, "site")
    assert "its files have changed since they were approved" in host.apply(1)
    assert "`up -d`" in node.rebootctl("allow", folder, check=False).stderr
    assert not inspect(node)["site-web-1"]["HostConfig"]["Privileged"]


def included_files_are_checked(host: Host) -> None:
    publish(host, 1, "part")
    host.node.write("/srv/parts/web service", f"services:\n  part: {{image: {host.registry.address}/part:1}}\n", 0o646)
    host.node.write("/srv/whole/compose.yml", "include: [../parts/web service]\n")
    host.node.script("cd /srv/whole; docker compose up --detach >&2")
    publish(host, 2, "part")
    assert "web service can be written by others" in host.apply(1)
    host.node.script("chmod o-w /srv/parts/*")
    host.apply()
    host.expect({"whole-part-1": 2})


def so_it_is_with_containerds_store(host: Host) -> None:
    host.registry.log_in(host.node, **CONTAINERD_STORE)
    pruned_migration_runs(host, "store")
    host.roll_back("store")
    host.expect({"store-web-1": 2})
