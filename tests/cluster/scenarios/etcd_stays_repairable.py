"""On an etcd with TLS and users, `doctor`'s commands replace a member and end the alarm NOSPACE as they are printed. No
other member goes down meanwhile. Each certificate warns before it expires, and is blamed afterwards. Without a quorum,
the agent starts at once, and it still stops before etcd.
"""

import contextlib
import json
import shlex
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from lab import host, hubs
from lab.cases import run_cases
from lab.certificates import Certificates
from lab.etcd import SHOWN
from lab.fleet import Lab, cycle_paused, each, wait_until_paused
from lab.node import Node
from lab.repo import Kind
from lab.wait import always, until

PACKAGES = {"lab-app": Kind.SERVICE}
PASSWORD = "only-for-root"
TLS = f"--cacert={SHOWN}/ca.pem --cert={SHOWN}/cert.pem --key={SHOWN}/key.pem"
CA_SETTINGS = """
[ca]
default_ca = lab
[lab]
database = {0}/index
new_certs_dir = {0}
rand_serial = yes
unique_subject = no
default_md = sha256
policy = names
[names]
commonName = supplied
"""
WEEK = timedelta(7)
HUB_SETTINGS = "/etc/lockkeeper-hub/hub.toml"


class Site:
    """Three machines with a member each. Their certificates name their users."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.ca = lab, Certificates(lab.dir / "certificates")
        self.nodes = lab.boot(["web-1", "web-2", "web-3"], with_workloads=False, certificates=self.ca)
        self.first = self.nodes[0]
        self.endpoints = ",".join(lab.etcd.endpoints)
        self.as_root = f"etcdctl --endpoints={self.endpoints} {TLS} --user=root:{PASSWORD}"
        lab.offer("1.0", PACKAGES)
        lab.install(self.nodes, ["lockkeeper", *PACKAGES])
        for node in self.nodes:
            node.script("echo ETCD_QUOTA_BACKEND_BYTES=8000000 >> /etc/default/etcd; systemctl restart etcd")
        self.first.script(f"""
            export ETCDCTL_ENDPOINTS={self.endpoints} ETCDCTL_CACERT={SHOWN}/ca.pem
            export ETCDCTL_CERT={SHOWN}/cert.pem ETCDCTL_KEY={SHOWN}/key.pem
            for name in web-1 web-2 web-3 hub-1 hub-2; do /usr/share/lockkeeper/etcd-role agent $name --no-password; done
            etcdctl user add root:{PASSWORD}; etcdctl user grant-role root root; etcdctl auth enable""")
        each(self.nodes, lambda node: lab.configure(node, interval="1h"))

    def commands(self, code: str) -> list[str]:
        """Returns what `doctor` prints for this finding."""

        def findings() -> list[dict]:
            return json.loads(self.first.rebootctl("doctor", "--json", check=False).stdout)["findings"]

        return until(f"doctor finds {code}", lambda: [one for one in findings() if one["code"] == code], 60, 1, findings)[0]["commands"]

    def type(self, command: str) -> str:
        """Runs it in a terminal, and answers each question with root's password."""
        self.lab.say(f"  $ {command}")
        return self.first.script(f"yes {PASSWORD} | head -n 9 | script -qec {shlex.quote(command)} /dev/null")

    def dated(self, name: str, left: timedelta) -> str:
        """Returns a certificate for the same key as that of `name`, of whose two years so much is `left`."""
        directory, end = self.ca.dir, datetime.now(UTC) + left
        (directory / "index").touch()
        (directory / "ca.cnf").write_text(CA_SETTINGS.format(directory), encoding="ascii")
        dates = ["-startdate", f"{end - timedelta(730):%y%m%d%H%M%S}Z", "-enddate", f"{end:%y%m%d%H%M%S}Z"]
        request, extensions, out = (directory / f"{name}.{kind}" for kind in ("csr", "ext", "dated"))
        if name == "ca":
            host.command("openssl", "req", "-new", "-key", directory / "ca.key", "-subj", "/CN=lab", "-out", request)
            extensions.write_text("basicConstraints=critical,CA:TRUE\n", encoding="ascii")
        signer: list[str | Path] = ["-selfsign"] if name == "ca" else ["-cert", self.ca.ca]
        files = ["-config", directory / "ca.cnf", "-keyfile", directory / "ca.key", "-in", request, "-extfile", extensions]
        host.command("openssl", "ca", "-batch", "-notext", *dates, *signer, *files, "-out", out)
        return out.read_text(encoding="ascii")


def said(node: Node, code: str) -> str:
    return " ".join(verdict["text"] for verdict in node.verdicts() if verdict.get("code") == code)


def await_verdict(node: Node, code: str, part: str, timeout: float = 90) -> None:
    until(f"{node.name} says {part}", lambda: part in said(node, code), timeout, 0.5, node.explain)


def await_steady(node: Node) -> None:
    until(f"{node.name} is idle", lambda: node.boot_id and node.phase() == "steady", 120, 0.5, node.phase)


def scenario(lab: Lab) -> None:
    site = Site(lab)
    cases = [fleet_is_seen_from_elsewhere, certificates_warn, hubs_certificates_warn, expired_certificate_is_blamed]
    # In this order, because a new member replays the log, and would run out of space again.
    cases += [member_is_replaced, full_database_is_repaired, agent_starts_without_a_quorum]
    run_cases(lab, cases, lambda case: case(site), lambda: site.first.rebootctl("cancel", check=False))


def fleet_is_seen_from_elsewhere(site: Site) -> None:
    def run(verb: str) -> str:
        return site.first.script(f"rebootctl {verb} --endpoint {site.endpoints} {TLS}")

    until("all have joined", lambda: all(node.name in run("nodes") for node in site.nodes), 30, 1)
    assert [lock["group"] for lock in json.loads(run("status --json"))] == ["default"], run("status")


def certificates_warn(site: Site) -> None:
    """A machine's client and its member share one file here."""
    first, second, _ = site.nodes
    for node, name, file, blamed in [
        (first, "web-1", "cert", f"the client certificate {SHOWN}/cert.pem expires"),
        (first, "ca", "ca", f"the CA certificate {SHOWN}/ca.pem expires"),
        (second, "web-2", "cert", f"the certificate of etcd at https://{second.address}:2379 expires"),
    ]:
        path = f"{SHOWN}/{file}.pem"
        old = node.read(path)
        try:
            node.write(path, site.dated(name, 5 * WEEK))
            first.rebootctl("check")
            await_verdict(first, "certificate-expires", blamed, 15)
            assert blamed in first.rebootctl("status").stdout
            assert blamed in first.script(f"rebootctl doctor --endpoint {site.endpoints} {TLS}")
        finally:
            node.write(path, site.dated(name, 7 * WEEK) if name == "ca" else old)
        first.rebootctl("check")
        until("the warning has ended", lambda: not said(first, "certificate-expires"), 15, 0.5, first.explain)


@contextlib.contextmanager
def hub_on_etcd(site: Site, name: str) -> Iterator[Node]:
    """Yields a machine with a hub, through which its own agent uses etcd. The hub's certificates expire soon."""
    [hub] = site.lab.boot([name], members=0, with_workloads=False)
    site.lab.install([hub])
    hubs.install(hub, site.lab.deb)
    _, key = site.ca.issue(hub.name, hub.address)
    hub.write(f"{SHOWN}/ca.pem", site.ca.ca.read_bytes())
    hub.write(f"{SHOWN}/cert.pem", site.dated(hub.name, 3 * WEEK))
    hub.write(f"{SHOWN}/key.pem", key.read_bytes())
    hubs.run(hub, "init", "--address", hub.address)
    hub.write("/etc/lockkeeper-hub/tls.crt", site.dated(hub.name, 4 * WEEK))
    hub.write("/etc/lockkeeper-hub/tls.key", key.read_bytes())
    hub.script("chgrp lockkeeper-hub /etc/lockkeeper-hub/tls.key; chmod 640 /etc/lockkeeper-hub/tls.key")
    config = hub.read(HUB_SETTINGS).replace('"embedded"', '"etcd"')
    config += f"\n[etcd]\nendpoints = {json.dumps(site.lab.etcd.endpoints)}\n{site.lab.etcd.access}"
    hub.write(HUB_SETTINGS, config)
    hub.run("systemctl", "restart", "lockkeeper-hub")
    try:
        hubs.join(hub, hubs.run(hub, "init"), "--cacert", f"{SHOWN}/ca.pem", "--group", "hubs")
        yield hub
    finally:
        hub.rebootctl("leave", check=False)
        hub.stop()


def hubs_certificates_warn(site: Site) -> None:
    """The machine sees the one that the hub shows, and learns of the hub's certificate for etcd."""
    with hub_on_etcd(site, "hub-1") as hub:
        await_verdict(hub, "certificate-expires", f"on the hub, the client certificate {SHOWN}/cert.pem expires", 15)
        assert f"the certificate of https://{hub.address}:3333 expires" in said(hub, "certificate-expires"), hub.explain()

        hub.write("/etc/lockkeeper-hub/renewed.crt", site.dated(hub.name, 50 * WEEK))
        hub.write(HUB_SETTINGS, hub.read(HUB_SETTINGS).replace("tls.crt", "renewed.crt"))
        hub.run("systemctl", "reload", "lockkeeper-hub")

        def names_only_the_client() -> bool:
            hub.rebootctl("check")
            return said(hub, "certificate-expires").count(" expires") == 1

        until("the replaced file is no longer watched", names_only_the_client, 20, 2, hub.explain)


def expired_certificate_is_blamed(site: Site) -> None:
    """It expires while the agent is connected. The members keep their own certificates."""
    first, path = site.first, "/etc/lockkeeper/client.pem"
    first.write(path, site.dated("web-1", timedelta(seconds=8)))
    site.lab.configure(first, interval="1h", access=site.lab.etcd.access.replace(f"{SHOWN}/cert.pem", path))
    try:
        blamed = f"the client certificate {path} has expired"
        until("it has expired", lambda: first.run("openssl", "x509", "-in", path, "-checkend", "0", check=False).returncode, 30, 1)
        first.rebootctl("reboot", "--now")
        until("it waits", lambda: blamed in first.explain()["verdict"]["text"], 60, 0.5, first.explain)
        assert "unhealthy" not in first.rebootctl("explain").stdout
        first.run("systemctl", "restart", "lockkeeperd")
        await_verdict(first, "lock-store-unreachable", blamed)
        assert blamed in first.rebootctl("doctor", check=False).stdout
    finally:
        first.rebootctl("cancel", check=False)
        site.lab.configure(first, interval="1h")


def full_database_is_repaired(site: Site) -> None:
    with hub_on_etcd(site, "hub-2") as hub:
        fill_and_repair(site, [*site.nodes, hub])


def fill_and_repair(site: Site, nodes: list[Node]) -> None:
    """Another tenant fills the database while web-1 holds the slot."""
    first = site.first
    site.lab.offer("2.0", PACKAGES)
    with cycle_paused(first):
        first.look()
        wait_until_paused(first)
        first.script(f"while head -c 900000 /dev/zero | tr '\\0' x | {site.as_root} put big; do :; done")
        first.run("sh", "-c", f"{site.as_root} del big")
    for node in nodes:
        until(f"the status of {node.name} has the alarm", lambda n=node: "NOSPACE" in n.rebootctl("status").stdout, 180, 1, node.explain)
    await_verdict(first, "releasing", "database space exceeded")
    end = datetime.now(UTC) + timedelta(seconds=20)
    always("each retry keeps the cause", lambda: "space exceeded" in said(first, "releasing"), lambda: datetime.now(UTC) > end)
    second = site.nodes[1]
    second.rebootctl("reboot", "--now")
    try:
        await_verdict(second, "lock-store-unreachable", "space exceeded")
        for _ in range(5):
            assert "space exceeded" in said(second, "lock-store-unreachable"), "a read has hidden why it cannot queue"
    finally:
        second.rebootctl("cancel")
    assert first.rebootctl("doctor", check=False).stdout.count("NOSPACE") == 1
    for command in site.commands("alarm-no-space"):
        site.type(command)
    first.script(f"{site.as_root} put small 1")
    await_steady(first)
    for node in nodes:
        until("the alarm has ended", lambda n=node: not said(n, "etcd-alarm"), 180, 1, node.explain)


def member_is_replaced(site: Site) -> None:
    first, _, lost = site.nodes
    boot = first.boot_id

    def waits_for(part: str) -> None:
        # A new request does not wait for the delay after the last attempt.
        first.rebootctl("reboot", "--now")
        until(f"web-1 says {part}", lambda: first.boot_id != boot or part in first.rebootctl("explain").stdout, 60, 0.5, first.explain)
        assert first.boot_id == boot, "web-1 has rebooted"

    lost.script("systemctl stop etcd; rm -r /var/lib/etcd/default")
    waits_for("web-3 is unhealthy")
    _, remove, add = site.commands("member-silent")
    site.type(remove)
    waits_for("has no member")
    assert "member add" in site.commands("endpoint-dead")[0]
    printed = site.type(add)
    waits_for("is a learner")
    settings = [line.strip() for line in printed.splitlines() if line.startswith("ETCD_")]
    lost.write("/etc/default/etcd", lost.read("/etc/default/etcd") + "\n".join(settings) + "\n")
    lost.run("systemctl", "start", "--no-block", "etcd")
    [promote] = site.commands("learner")
    assert promote.count("https://") == 1, f"a follower cannot pass this on: {promote}"
    waits_for("web-3 is a learner")
    site.type(promote)
    until("web-1 reboots", lambda: first.boot_id not in (boot, None), 120, 0.5)
    await_steady(first)


def agent_starts_without_a_quorum(site: Site) -> None:
    first, *others = site.nodes
    each(others, lambda node: node.run("systemctl", "stop", "etcd"))
    boot = first.boot_id
    # A slow agent shows whether etcd waits for it.
    first.write("/etc/systemd/system/lockkeeperd.service.d/slow.conf", "[Service]\nExecStop=/bin/sleep 3\n")
    first.script("systemctl daemon-reload; systemctl --no-block reboot")
    until("web-1 is back", lambda: first.boot_id not in (boot, None), 120, 0.2)
    until("the agent runs", lambda: not first.enter("systemctl", "is-active", "lockkeeperd", check=False).returncode, 120, 0.5)
    etcd = first.enter("systemctl", "show", "-p", "SubState,NRestarts", "etcd").stdout.split()
    assert sorted(etcd) == ["NRestarts=0", "SubState=start"], f"the agent has waited for etcd to give up: {etcd}"
    shutdown = first.journal("-b", "-1", "-o", "cat")
    assert shutdown.rindex("Stopped lockkeeperd.service") < shutdown.rindex("Stopping etcd.service"), shutdown
    each(others, lambda node: node.run("systemctl", "start", "--no-block", "etcd"))
    until("the lock is back", lambda: not said(first, "lock-store-unreachable"), 90, 1, first.explain)
