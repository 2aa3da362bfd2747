"""The pages of the manual, typed as they stand on one machine, do what they say."""

import hmac
import json
import re

from lab import manual
from lab.fleet import Lab
from lab.manual import Page
from lab.node import Node
from lab.repo import Kind
from lab.ubuntu import FIXTURES
from lab.wait import until

# The node's own web server serves /srv.
SERVED = {"https://www.example.com": "http://127.0.0.1:8080/www"}
FINGERPRINT = "sha256:daf409bb270fa1687bbe488112522acd885bd88f46ed4b9ff29c9ba03ec7dde3"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    node = lab.single({"lab-tool": Kind.PLAIN})
    manual.give(node, lab.deb)
    migrating(node)
    lab.configure(node, interval="1h")
    for pages in (settings, hooks_and_checks, load_balancers, fleet_lock, channel_by_timer, channel_by_hand, etcd, lock):
        pages(node)
        lab.say(f"typed: {pages.__name__}")


def migrating(node: Node) -> None:
    for file in FIXTURES.iterdir():
        node.write(f"/etc/apt/apt.conf.d/{file.name}", file.read_bytes())
    node.write("/usr/bin/unattended-upgrade", "#!/bin/sh\n", 0o755)
    Page(node, "docs/migrating.md").follow("From unattended-upgrades")
    assert node.status()["strategy"] == "reboot"
    assert '"0"' in node.script("apt-config dump APT::Periodic::Unattended-Upgrade")
    node.script("rm /etc/lockkeeper/conf.d/*")
    node.write("/root/new.toml", '[[window]]\nstart = "02:00"\nlength = "4h"\n')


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
    page = Page(node, "docs/hub.md")
    folder = "/etc/lockkeeper-hub"

    def init(*options: str) -> dict:
        return json.loads(node.run("lockkeeper-hub", "init", "--json", *options).stdout)

    def post(path: str, token: str) -> str:
        """The response's body, followed by its status."""
        request = json.dumps({"client_params": {"id": "gone", "group": "default"}})
        headers = ["-H", "fleet-lock-protocol: true", "-H", f"Authorization: Bearer {token}"]
        url = f"https://localhost:3333/v1/{path}"
        return node.run("curl", "-sw", "%{http_code}", "--cacert", f"{folder}/tls.crt", *headers, "-d", request, url).stdout

    def machine_token(join: str) -> str:
        return "gone." + hmac.new(join.split("/", 4)[4].encode(), b"gone", "sha256").hexdigest()

    said, first = page.type("apt install"), init()
    assert f"rebootctl join {first['join']}\n" in said and first["viewer_token"] in said and not first["changed"], (said, first)
    old = machine_token(first["join"])
    assert post("pre-reboot", old) == "200" and '"gone"' in post("group", old)
    Page(node, "docs/fleet-lock.md", {'"ID"': '"gone"', '"GROUP"': '"default"'}).type("curl")
    assert '"gone"' not in post("group", old)
    page.type("lockkeeper-hub grant")
    assert " alice\n" in node.read(f"{folder}/admin-tokens") and "bob" not in page.type("lockkeeper-hub status")

    page.type("head -c")
    new = machine_token(init()["join"])
    assert old != new and post("group", old).endswith("200") and post("group", new).endswith("200")
    page.type("sed -i")
    until("the old token is revoked", lambda: post("group", old).endswith("401"))
    page.type("lockkeeper-hub backup")
    assert "has lost data" in page.type("lockkeeper-hub restore") and post("pre-reboot", new).endswith("423")
    assert "grants slots again" in page.type("lockkeeper-hub status") and post("pre-reboot", new) == "200"
    page.type("lockkeeper-hub move")
    assert first["join"].split("/")[3] not in init()["join"] and post("group", new).endswith("200")

    node.run("systemd-run", "--quiet", "--wait", "--unit=hub-init", "/usr/sbin/lockkeeper-hub", "init", "--admin")
    until("its output is in the journal", lambda: "Secrets are not written" in node.run("journalctl", "-t", "lockkeeper-hub").stdout)
    journal = node.run("journalctl", "-t", "lockkeeper-hub").stdout
    assert "lockkeeper://" not in journal and first["viewer_token"] not in journal
    check = node.run("sh", "-c", f"chgrp root {folder}/join-tokens; lockkeeper-hub --check-config", check=False)
    assert check.returncode == 1 and "user lockkeeper-hub may not read" in check.stderr, check
    node.run("chgrp", "lockkeeper-hub", f"{folder}/join-tokens")
    node.run("systemctl", "stop", "lockkeeper-hub")


def channel_by_timer(node: Node) -> None:
    drop_ins = set(node.path("/etc/lockkeeper/conf.d").iterdir())
    own = dict(SERVED)
    page = Page(node, "docs/channels.md", own)
    [own[FINGERPRINT]] = re.findall(r"sha256:\w+", page.type("rebootctl channel -C /srv/fleet init"))
    Page(node, "docs/publishing.md").follow("What the timer releases")
    page.type("systemctl enable")
    page.type("rebootctl join")

    def is_released() -> bool:
        node.script("systemctl reset-failed; systemctl start lockkeeper-channel@srv-fleet.service")
        node.rebootctl("check")
        return "beta waits for" in page.follow("What happens next")

    until("the timer has made a release for the node", is_released, 60, 2)
    node.script("systemctl disable --now lockkeeper-channel@srv-fleet.timer")
    for file in set(node.path("/etc/lockkeeper/conf.d").iterdir()) - drop_ins:
        file.unlink()
    node.script("systemctl reload lockkeeperd")


def channel_by_hand(node: Node) -> None:
    page = Page(node, "docs/publishing.md", SERVED)
    page.follow("Publishing by hand", "Several publishers, and lost directories", "Removing old releases", "Mirrors and caches")
    assert node.read("/srv/mirror/metadata/timestamp.json")
    node.script("mkdir -p /media/usb; mv /srv/shop/keys/root-1.pem /media/usb")
    rollouts = Page(node, "docs/rollouts.md", {"rebootctl channel ": "rebootctl channel -C /srv/shop "})
    assert "continues from" in rollouts.follow("A gradual rollout")
    assert "go back to 2027.1.0" in rollouts.follow("Recalling a release")
    page.follow("Keys and signatures")
    published = node.script("rebootctl channel verify /srv/www/shop --root /srv/shop/keys/1.root.json")
    assert "recalled: breaks the shop" in published, "the timer's service publishes"

    node.script("systemctl disable --now lockkeeper-channel-refresh@srv-shop.timer")
    node.script("sed s,www/channel,www/shop, /srv/fleet/routine.toml > /srv/shop/routine.toml")
    page.follow("From by hand to the timer")
    node.script("systemctl disable --now lockkeeper-channel@srv-shop.timer; systemctl start lockkeeper-channel@srv-shop.service")
    assert node.read("/srv/www/shop/metadata/2.root.json")


def etcd(node: Node) -> None:
    def reached() -> bool:
        status = node.status()
        return not status["config_problem"] and not status["locks"][0]["error"]

    node.write("/etc/hosts", f"127.0.0.1 localhost {node.name}\n{node.address} web-1.example.com\n")
    others = {f",{scheme}://web-2.example.com:2379,{scheme}://web-3.example.com:2379": "" for scheme in ("http", "https")}
    member = node.script("etcdctl member list").partition(",")[0]
    page = Page(node, "docs/etcd.md", {**others, "unlock ID": f"unlock {node.id}", "update ID": f"update {member}"})
    for section in ("Joining", "Certificates", "TLS, with the CA only", "Mutual TLS", "TLS between the members", "Compaction", "Users"):
        page.follow(section)
        until(f"the agent reaches etcd after {section!r}", reached, 20, seen=node.explain)
    node.rebootctl("lock", "--reason", "a new disk")
    assert "a new disk" in page.follow("From an administrator's machine")
    assert holders(node) == []
    assert "the holidays" in Page(node, "docs/schedules.md").follow("For a group or the fleet")


def lock(node: Node) -> None:
    Page(node, "docs/lock.md").follow("Machines that come and go")
    node.script("systemctl is-active lockkeeper-leave; test -x /etc/lockkeeper/gone.d/aws")
