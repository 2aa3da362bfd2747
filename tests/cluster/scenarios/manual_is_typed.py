"""The pages of the manual, typed as they stand on one machine, do what they say."""

import json

from lab import manual
from lab.fleet import Lab
from lab.manual import Page
from lab.node import Node
from lab.repo import Kind
from lab.ubuntu import FIXTURES
from lab.wait import until


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    node = lab.single({"lab-tool": Kind.PLAIN})
    manual.give(node, lab.deb)
    migrating(node)
    lab.configure(node, interval="1h")
    for pages in (settings, hooks_and_checks, load_balancers, fleet_lock, channels, etcd, lock):
        pages(node)
        lab.say(f"typed: {pages.__name__}")


def migrating(node: Node) -> None:
    for file in FIXTURES.iterdir():
        node.write(f"/etc/apt/apt.conf.d/{file.name}", file.read_bytes())
    node.write("/usr/bin/unattended-upgrade", "#!/bin/sh\n", 0o755)
    Page(node, "docs/migrating.md").follow("From unattended-upgrades")
    assert node.status()["strategy"] == "reboot"
    assert '"0"' in node.script("apt-config dump APT::Periodic::Unattended-Upgrade")
    node.script("mv /etc/lockkeeper/conf.d/30-schedule.toml /root/new.toml; rm /etc/lockkeeper/conf.d/*")


def settings(node: Node) -> None:
    assert "/etc/lockkeeper/lockkeeper.toml" in Page(node, "docs/configuration.md").follow("Looking at it")
    assert "open for 4h" in Page(node, "docs/schedules.md").follow("Trying a schedule")


def hooks_and_checks(node: Node) -> None:
    listed = Page(node, "docs/hooks.md").follow("Shipped hooks", "Example")
    assert listed.count("50-kubectl") >= 2 and "10-backup" in listed, listed
    Page(node, "docs/health.md").follow("Checks: programs in health.d", "systemd's boot-complete.target")
    assert "cannot-run" not in node.rebootctl("doctor", check=False).stdout
    node.script("systemctl start boot-complete.target; rm /etc/lockkeeper/hooks.d/*/*")


def load_balancers(node: Node) -> None:
    node.script("systemctl unmask nginx; systemctl start nginx")
    Page(node, "docs/load-balancers.md").follow("Feeding nginx or HAProxy")
    assert node.address in (node.read("/etc/nginx/conf.d/lockkeeper.conf") or "")
    node.script("systemctl is-active lockkeeper-balancer; systemctl stop lockkeeper-balancer nginx")


def holders(node: Node) -> list[str]:
    return [holder["node"] for holder in node.status()["locks"][0]["holders"]]


def fleet_lock(node: Node) -> None:
    page = Page(node, "docs/fleet-lock.md", {'"ID"': '"gone"', '"GROUP"': '"default"'})
    page.type("apt install")
    request = json.dumps({"client_params": {"id": "gone", "group": "default"}})
    node.run("curl", "-fH", "fleet-lock-protocol: true", "-d", request, "http://127.0.0.1:3333/v1/pre-reboot")
    assert holders(node) == ["gone"]
    node.write("/etc/lockkeeper-hub/token", "a-token-of-the-lab\n")
    node.write("/etc/lockkeeper-hub/hub.toml", '[auth]\ntoken_file = "/etc/lockkeeper-hub/token"\n')
    check = node.run("sh", "-c", "chmod 640 /etc/lockkeeper-hub/token; /usr/libexec/lockkeeper/lockkeeper-hub --check-config", check=False)
    assert check.returncode == 1 and "user lockkeeper-hub may not read" in check.stderr, check
    node.script("cd /etc/lockkeeper-hub; chmod 640 token; chgrp lockkeeper-hub token; systemctl restart lockkeeper-hub")
    page.type("curl")
    assert holders(node) == []
    node.run("systemctl", "stop", "lockkeeper-hub")


def channels(node: Node) -> None:
    # The node's own web server serves /srv.
    own = {f"https://{host}.example.com": "http://127.0.0.1:8080/www" for host in ("www", "mirror")}
    page = Page(node, "docs/channels.md", own | {"mkdir fleet": "cd /srv; mkdir fleet", "0123…cdef": "0123cdef" * 8})
    publishing = Page(node, "docs/publishing.md", own)
    page.follow("The first release, in ten minutes")
    publishing.follow("Several publishers", "Mirrors")
    assert node.read("/srv/mirror/metadata/timestamp.json")
    node.script("cp /srv/fleet/public/metadata/1.root.json /etc/lockkeeper/channel.root.json")
    page.follow("Nodes")
    node.rebootctl("check")
    assert "2026.9.0" in node.rebootctl("explain").stdout
    page.follow("Where packages come from", "Images of containers")
    publishing.follow("Keys and signatures")
    assert list(node.path("/srv/www/channel").rglob("*release-2026.9.3.json")), "the timer's service publishes"


def etcd(node: Node) -> None:
    def reached() -> bool:
        status = node.status()
        return not status["config_problem"] and not status["locks"][0]["error"]

    node.write("/etc/hosts", f"127.0.0.1 localhost {node.name}\n{node.address} etcd-1.example.com\n")
    others = ', "https://etcd-2.example.com:2379", "https://etcd-3.example.com:2379"'
    page = Page(node, "docs/etcd.md", {others: "", "unlock ID": f"unlock {node.id}"})
    for section in ("Certificates", "TLS, with the CA only", "Mutual TLS", "Users"):
        page.follow(section)
        until(f"the agent reaches etcd after {section!r}", reached, 20, seen=node.explain)
    node.rebootctl("lock", "--reason", "a new disk")
    assert "a new disk" in page.follow("From an administrator's machine")
    assert holders(node) == []


def lock(node: Node) -> None:
    Page(node, "docs/lock.md").follow("Machines that come and go")
    node.script("systemctl is-active lockkeeper-leave; test -x /etc/lockkeeper/gone.d/aws")
