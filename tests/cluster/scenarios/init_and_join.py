"""`rebootctl init` and `join` set up a machine, and change nothing on a second run or with bad input.

One node answers init's questions on a terminal, joins a hub on itself, renews its credentials in the middle of an update,
and moves to an etcd with client certificates. No secret reaches its journal.
"""

import hmac
import json
import shutil
import subprocess
from datetime import UTC, datetime, timedelta

from lab import etcd
from lab.certificates import Certificates
from lab.cli import hub_of
from lab.fleet import CONFIG, Lab, cycle_paused, on, wait_until_paused
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-tool": Kind.PLAIN}
QUICK = 'drain.wait = "1s"\nverify = { grace = "3s", settle = "2s" }\nfleet_lock.interval = "1s"\n'
# At shutdown, because the lab masks apt's timers.
UNATTENDED = """
Unattended-Upgrade::InstallOnShutdown "true";
Unattended-Upgrade::Origins-Pattern { "o=Debian"; };
Unattended-Upgrade::Package-Blacklist { "postgresql-"; };
"""
INIT_FILE = "/etc/lockkeeper/conf.d/10-init.toml"
STRING_FILE = "/root/join-string"
WEBHOOK = "http://127.0.0.1:8080/webhook-secret"


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["web-1"], members=1, with_workloads=False, certificates=Certificates(lab.dir / "certificates"))
    lab.offer("1.0", PACKAGES)
    lab.install([node], PACKAGES)
    node.write(CONFIG, QUICK)
    lab.offer("1.1", PACKAGES)

    init_on_a_terminal(lab, node)
    init_again(lab, node)
    old = join_the_hub(lab, node)
    new = rotate_in_a_cycle(lab, node, old)
    join_etcd(lab, node)

    tokens = [string.rsplit("/", 1)[1] for string in (old, new)]
    journal, files = node.journal(), repr(snapshot(node))
    assert not [secret for secret in (*tokens, node.read("/etc/lockkeeper/hub-token").strip(), "webhook-secret") if secret in journal]
    assert not [token for token in tokens if token in files], "a machine stores only its own token"


def snapshot(node: Node) -> dict[str, tuple[int, int, bytes]]:
    files = [path for path in node.path("/etc/lockkeeper").rglob("*") if path.is_file()]
    return {str(path): (path.stat().st_ino, path.stat().st_mode, path.read_bytes()) for path in files}


def run_without_change(node: Node, *args: str) -> subprocess.CompletedProcess:
    before = snapshot(node)
    done = node.rebootctl(*args, check=False)
    assert snapshot(node) == before, done
    return done


def assert_refused(node: Node, code: int, reason: str, *args: str) -> None:
    done = run_without_change(node, *args)
    assert done.returncode == code and reason in done.stderr and "nothing was changed" in done.stderr, done


def assert_unchanged(node: Node, *args: str) -> str:
    """Returns the command's message."""
    done = run_without_change(node, *args, "--json")
    assert done.returncode == 0 and json.loads(done.stdout)["changed"] is False, done
    return json.loads(done.stdout)["message"]


def assert_secret(node: Node, name: str) -> None:
    assert node.enter("stat", "-c", "%a %U %G", f"/etc/lockkeeper/{name}").stdout.strip() == "640 root lockkeeper", name


def init_on_a_terminal(lab: Lab, node: Node) -> None:
    node.write("/usr/bin/unattended-upgrade", "#!/bin/sh\n", 0o755)
    node.write("/etc/apt/apt.conf.d/50unattended-upgrades", UNATTENDED)
    closed = (datetime.now(UTC) + timedelta(days=3)).strftime("%a").lower()
    node.write("/root/answers", f"\nsomeday 03:00-05:00\n{closed} 03:00-05:00\nwindow\nall\n{WEBHOOK}\nntfy\n")
    said = node.script("script -qec 'rebootctl init' /dev/null < /root/answers")
    lab.say(said)
    for text in ("is not a day of the week", f"window:   {closed} 03:00-05:00", "Disabled unattended-upgrades", "Staged 1 package"):
        assert text in said, text
    status = node.status()
    assert (status["strategy"], status["verdict"]["code"]) == ("reboot", "window-closed"), status
    assert 'packages.deny = ["postgresql-*"]' in node.read(INIT_FILE)
    assert '"false"' in node.script("apt-config dump Unattended-Upgrade::InstallOnShutdown")
    assert_secret(node, "webhook")


def init_again(lab: Lab, node: Node) -> None:
    mine = '# Mine.\nlock.expected = "2h"\n'
    node.write(INIT_FILE, node.read(INIT_FILE) + mine)
    assert_refused(node, 3, "is not a mail address", "init", "--mail", "root\nBcc: other")
    as_nobody = node.run("setpriv", "--reuid=nobody", "rebootctl", "init", check=False)
    assert as_nobody.returncode == 1 and "needs root" in as_nobody.stderr, as_nobody

    node.script("umask 027; touch /etc/lockkeeper/conf.d/strict.toml")
    assert "chmod" in (said := node.rebootctl("init", "--yes", check=False).stderr), said
    node.script("rm /etc/lockkeeper/conf.d/strict.toml")

    lab.repo.take_away()
    said = assert_unchanged(node, "init", "--updates", "all")
    assert "check for updates failed" in said and "nothing to install" not in said, said
    lab.repo.put_back()

    assert json.loads(node.rebootctl("init", "--webhook-format", "json", "--json").stdout)["changed"]
    assert node.read(INIT_FILE).endswith(mine) and "ntfy" not in node.read(INIT_FILE)
    node.rebootctl("init", "--mail", "none")
    assert "notify.mail_to = []" in node.read(INIT_FILE), node.read(INIT_FILE)
    lab.say("init changes only what it is asked to, and reports a failed check")


def init_hub(node: Node) -> str:
    """Returns the join string."""
    return json.loads(node.script("lockkeeper-hub init --json"))["join"]


def from_file(node: Node, string: str) -> list[str]:
    """Returns the arguments for joining. The lab's own command lines are in the journal."""
    node.write(STRING_FILE, f"{string}\n", 0o600)
    return ["join", "--file", STRING_FILE]


def join_the_hub(lab: Lab, node: Node) -> str:
    shutil.copy(hub_of(lab.deb), node.path("/root/hub.deb"))
    node.script("dpkg -i /root/hub.deb")
    string = init_hub(node)
    start, fingerprint, token = string.rsplit("/", 2)
    for code, reason, wrong in [
        (1, "does not match the join string", f"{start}/{'0' * 64}/{token}"),
        (1, "wrong or revoked", string[:-1]),
        (1, "is incomplete", f"{start}/{fingerprint}"),
        (5, "cannot reach the hub", f"lockkeeper://{node.address}:3399/{fingerprint}/{token}"),
    ]:
        assert_refused(node, code, reason, *from_file(node, wrong))

    lab.say(node.rebootctl(*from_file(node, string), "--group", "web").stdout)
    status = node.status()
    assert (status["strategy"], status["groups"], status["locks"][0]["error"]) == ("fleet-lock", ["web"], None), status
    assert_secret(node, "hub-token")
    assert_unchanged(node, *from_file(node, string))
    clone_is_told(node, string)
    return string


def clone_is_told(node: Node, string: str) -> None:
    """The machine gets the token of another, as a clone has."""
    template = "a" * 32
    signature = hmac.new(string.rsplit("/", 1)[1].encode(), template.encode(), "sha256").hexdigest()
    node.script(f"echo {template}.{signature} > /etc/lockkeeper/hub-token; systemctl restart lockkeeperd")

    def is_told() -> bool:
        return any("belongs to a machine with another id" in verdict["text"] for verdict in node.verdicts())

    until("the agent reports the refusal", is_told, 30, 0.5, node.explain)
    assert_refused(node, 1, "the token of another", "join", "--group", "web")
    node.rebootctl(*from_file(node, string))
    until("the refusal has ended", lambda: not is_told(), 30, 0.5, node.explain)


def etcd_options(lab: Lab) -> list[str]:
    files = {"cacert": "ca", "cert": "cert", "key": "key"}
    return ["--endpoint", *lab.etcd.endpoints, *(f"--{option}={etcd.SHOWN}/{name}.pem" for option, name in files.items())]


def rotate_in_a_cycle(lab: Lab, node: Node, old: str) -> str:
    with cycle_paused(node):
        node.rebootctl("apply")
        wait_until_paused(node)
        assert_refused(node, 1, "holds a slot", "join", *etcd_options(lab))
        for removed, reason in [("join-tokens", "wrong or revoked"), ("tls.*", "does not match the join string")]:
            node.script(f"rm /etc/lockkeeper-hub/{removed}")
            new = init_hub(node)
            assert_refused(node, 1, reason, *from_file(node, old))
        from_file(node, new)
        node.script(f"rebootctl join - < {STRING_FILE}")
    until("the update has ended", lambda: node.phase() == "steady" and on(node, "1.1", PACKAGES), 90, seen=node.explain)
    [lock] = node.status()["locks"]
    assert not lock["holders"] and not lock["error"], lock
    lab.say("the slot was released with the new certificate and token")
    return new


def join_etcd(lab: Lab, node: Node) -> None:
    options = etcd_options(lab)
    assert_refused(node, 5, node.address, "join", *options[:-2])
    node.rebootctl("join", *options)
    assert_secret(node, "etcd.key")
    assert node.read("/etc/lockkeeper/etcd.key") == node.read(f"{etcd.SHOWN}/key.pem")
    until("the node is in etcd", lambda: any(node.id in key for key in lab.etcd.keys()), 30, seen=node.explain)  # noqa: SIM118
    assert_unchanged(node, "join", *options)
    lab.say("joined etcd, but only with a client certificate")
