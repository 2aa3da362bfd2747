"""docs/etcd-fleet.md takes three bare machines to a secured fleet, in at most four commands on each.

They update and reboot in turn, one is reinstalled and replaces its member, a fourth machine joins, and all certificates are
renewed. Another tenant writes throughout, and never waits longer than an election. etcd-setup refuses whatever could harm an etcd.
"""

import contextlib
import time
from collections.abc import Iterator

from lab import manual
from lab.etcd_setup import (
    AS_MACHINE,
    CA,
    CERTS,
    DATA,
    ENDPOINTS,
    MEMBERS,
    PAGE,
    SETUP,
    Site,
    Tenant,
    assert_changes_nothing,
    assert_refused,
    shell,
)
from lab.fleet import Lab, each, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import PATIENCE, until

PACKAGES = {"lab-kernel": Kind.REBOOT}
OUT_OF_SERVICE = {"draining", "recording", "applying", "deciding", "rebooting", "restoring", "verifying", "failed"}
QUICK = """
window = []
[check]
first = "1s"
interval = "1h"
spread = "0s"
[drain]
wait = "1s"
[verify]
grace = "3s"
settle = "2s"
[packages]
origins = "all"
"""
INIT = f"init {' '.join(MEMBERS)}"
# etcd begins an election after one to two seconds. The tenant then needs up to one more attempt, and its pause.
ELECTION_SECONDS = 3.0 * PATIENCE


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    lab.offer("1.0", PACKAGES)
    site = Site(lab, ["web-1", "web-2", "web-3", "web-4", "shop"])
    set_up(site)
    tenant = Tenant(site, site.nodes["shop"])
    until("the tenant writes", tenant.writes, 20)
    for step in (strangers_are_refused, second_runs, update, replace, add_machine, renew, update):
        with tenant_is_served(lab, tenant, step.__name__):
            step(site)
    assert max(site.commands.values()) <= 4, site.commands
    lab.say(f"commands: { {node.name: count for node, count in site.commands.items()} }; {len(tenant.writes())} writes of the tenant")
    renew_too_late(site)


@contextlib.contextmanager
def tenant_is_served(lab: Lab, tenant: Tenant, what: str) -> Iterator[None]:
    began = time.time()
    yield
    wait = tenant.longest_wait(began, time.time())
    lab.say(f"{what}: {time.time() - began:.0f} s; the tenant's longest wait: {wait:.2f} s")
    assert wait < ELECTION_SECONDS, f"{what}: the tenant waited {wait:.2f} s"


def members(site: Site) -> list[Node]:
    return [site.nodes[name] for name in ("web-1", "web-2", "web-3")]


def machines(site: Site) -> list[Node]:
    return [node for node in site.nodes.values() if node.read("/etc/lockkeeper/conf.d/30-fleet.toml")]


def prepare(node: Node, version: str) -> None:
    """What is not the guide's: the package that will be updated, and short times."""
    node.write("/etc/lockkeeper/conf.d/50-quick.toml", QUICK)
    node.script(f"apt-get -qy install lab-kernel={version}")


def wait_for_fleet(site: Site) -> None:
    def listed() -> str:
        return site.nodes["web-1"].rebootctl("nodes", check=False).stdout

    until("all machines are in service", lambda: listed().count("in-service") == len(machines(site)), 60, 1, listed)


def set_up(site: Site) -> None:
    install, init, start, join, administer = manual.section(PAGE, "Three machines with etcd")
    first, *others = members(site)
    each(members(site), lambda node: prepare(node, "1.0"))
    each(members(site), lambda node: site.type(node, install))
    bad_input(first)
    used_etcd_is_refused(first, INIT)
    began = time.monotonic()
    site.lab.say(site.type(first, init).strip())
    # At the same time, although etcd allows only one learner.
    printed = each(others, lambda node: site.type(node, start))
    assert " ".join(join.text.replace("\\\n", "").split()) in printed[0], printed[0]
    each(members(site), lambda node: site.type(node, join))
    site.lab.say(f"from init to the last join: {time.monotonic() - began:.0f} s")
    wait_for_fleet(site)
    assert sorted(site.voters()) == MEMBERS

    # etcdctl reads the password from a terminal.
    first.write("/root/administer", administer.text)
    typed = f"(sleep 2; cat {CA}/root.password) | script -qec 'sh /root/administer' /dev/null\n"
    [said] = manual.follow(first, [administer], {administer.text: typed})
    assert "Password" in said and said.count("started") == 3, said
    site.lab.say(first.rebootctl("doctor").stdout.strip())
    for node in members(site):
        assert "ETCD_AUTO_COMPACTION_RETENTION=1h" in node.script("cat /proc/$(systemctl show --value -p MainPID etcd)/environ")


def bad_input(node: Node) -> None:
    assert_refused(node, "start", "unknown command", 2)
    assert_refused(node, f"init {MEMBERS[0]} {MEMBERS[1]}", "odd number", 2)
    assert_refused(node, f"init {MEMBERS[0]} {MEMBERS[1]} {MEMBERS[1]}", "named twice", 2)
    assert_refused(node, "init https://web-1.example.com", "is not a name", 2)
    assert_refused(node, f"init {MEMBERS[0]} {MEMBERS[1]} web-9.example.com", "does not resolve")
    assert_refused(node, f"init {MEMBERS[1]}", "an address of this machine")
    assert_refused(node, "add root", "reserved", 2)
    assert_refused(node, "add web-4.example.com", "is not in /root/etcd-ca")
    assert_refused(node, "install /root/missing.tgz", "there is no file")
    assert_refused(node, "install /etc/hostname", "is damaged")


def used_etcd_is_refused(node: Node, arguments: str) -> None:
    """Leaves the node with an etcd that is as new as the package's."""
    for use, undo in (("user add bob --no-password", "user delete bob"), ("role add shop", "role delete shop")):
        node.script(f"etcdctl {use}")
        assert_refused(node, arguments, "has data")
        node.script(f"etcdctl {undo}")
    lease = node.script("etcdctl lease grant 600").split()[1]
    assert_refused(node, arguments, "has data")
    node.script(f"etcdctl lease revoke {lease}")
    for file, text in (
        ("/etc/default/etcd", "ETCD_DATA_DIR=/srv/etcd\n"),
        ("/etc/systemd/system/etcd.service.d/own.conf", "[Service]\nEnvironment=ETCD_DATA_DIR=/srv/etcd\n"),
    ):
        before = node.read(file) or ""
        node.write(file, text)
        node.script("systemctl daemon-reload")
        assert_refused(node, arguments, f"settings of its own in {file}")
        node.write(file, before)
    node.script("systemctl daemon-reload; etcdctl put /shop/order 1")
    assert_refused(node, arguments, "has data")
    node.script("systemctl stop etcd")
    assert_refused(node, arguments, "is stopped and has data")
    node.script("rm -r /var/lib/etcd/default; systemctl start etcd")


def strangers_are_refused(site: Site) -> None:
    """Each refusal has its counterpart that succeeds, so that a mistyped command cannot pass for one."""
    node = site.nodes["web-2"]
    etcdctl = f"etcdctl --endpoints={ENDPOINTS} {AS_MACHINE}"
    node.script(f"{etcdctl} put /lockkeeper/v1/test x; {etcdctl} del /lockkeeper/v1/test")
    for request in ("put /shop/counter 0", "get /shop/counter", f"member remove {site.voters()[MEMBERS[2]]}", "auth disable"):
        done = shell(node, f"{etcdctl} {request}")
        assert done.returncode and "permission denied" in done.stderr, f"{request}: {done.stdout}{done.stderr}"

    client, member = f"-cert {CERTS}/client.crt -key {CERTS}/client.key", f"-cert {CERTS}/member.pem"
    request = "printf 'GET /version HTTP/1.0\\r\\n\\r\\n'"
    for name in (MEMBERS[0], MEMBERS[2]):
        for port, accepted, refused in ((2379, client, [""]), (2380, member, ["", client])):
            for identity in (accepted, *refused):
                done = shell(node, f"{request} | timeout 5 openssl s_client -quiet -connect {name}:{port} {identity}")
                assert ("etcdserver" in done.stdout) == (identity == accepted), f"{name}:{port} {identity}: {done.stdout}{done.stderr}"
            plain = shell(node, f"exec 3<> /dev/tcp/{name}/{port} && echo connected && {request} >&3 && timeout 5 tr -cd [:print:] <&3")
            assert "connected" in plain.stdout and "etcdserver" not in plain.stdout, plain.stdout


def second_runs(site: Site) -> None:
    first, second, third = members(site)
    before = site.voters()
    assert_changes_nothing(first, INIT)
    assert_changes_nothing(second, f"install {site.fetch(second)}")
    assert_changes_nothing(second, f"replace {site.fetch(second)}")
    assert_refused(first, f"init {MEMBERS[0]}", "never replaced")
    assert_refused(second, INIT, "has a member already")
    assert_refused(second, f"replace {site.fetch(second, MEMBERS[2])}", "own file")

    third.script("systemctl stop etcd")
    assert_refused(third, f"replace {site.fetch(third)}", "is stopped and has data")
    third.script("systemctl start etcd")

    site.as_root("auth disable")
    assert_refused(second, f"install {site.fetch(second)}", "authentication is off")
    assert_changes_nothing(first, INIT)
    assert_changes_nothing(second, f"install {site.fetch(second)}")
    assert site.voters() == before


def update(site: Site) -> None:
    """Each machine installs an update and reboots, while the others are in service."""
    nodes = machines(site)
    version = f"{int(float(nodes[0].versions(PACKAGES)['lab-kernel'])) + 1}.0"
    before = {node.boot_id for node in nodes}
    site.lab.offer(version, PACKAGES)
    each(nodes, Node.look)

    def done() -> bool:
        out = [node.name for node in nodes if node.phase() in OUT_OF_SERVICE]
        assert len(out) < 2, f"out of service together: {out}"
        return all(node.phase() == "steady" and on(node, version, PACKAGES) for node in nodes)

    until(f"all are on {version}", done, 240, 0.3, lambda: {node.name: node.explain()["verdict"] for node in nodes})
    assert not {node.boot_id for node in nodes} & before, "not all have rebooted"


def replace(site: Site) -> None:
    install, _, _, join, _ = manual.section(PAGE, "Three machines with etcd")
    forget, replace_member = manual.section(PAGE, "Replacing a member")
    first, before = site.nodes["web-1"], site.voters()
    node = site.reinstall("web-2")
    prepare(node, "2.0")
    site.type(node, install)

    file = site.fetch(node)
    assert_refused(node, f"install {file}", "is a member already")
    assert_refused(node, f"replace {site.fetch(node, MEMBERS[2])}", "not an address of this machine")
    assert_refused(node, INIT, f"an etcd runs on {MEMBERS[0]}")
    node.script(f"scp -r {MEMBERS[0]}:etcd-ca /root")
    assert_refused(node, INIT, "has a cluster already")
    node.script(f"rm -r {CA}")
    used_etcd_is_refused(node, f"replace {file}")
    assert site.voters() == before

    manual.follow(first, [forget])
    site.lab.say(site.type(node, replace_member).strip())
    site.type(node, join)
    after = site.voters()
    assert [name for name in MEMBERS if after[name] != before[name]] == [MEMBERS[1]], after
    wait_for_fleet(site)

    # An administrator has begun by hand, as `rebootctl doctor` says.
    for add in ("", f"member add web-2 --learner --peer-urls=https://{MEMBERS[1]}:2380"):
        node.script(f"systemctl stop etcd; mv --backup=numbered -T {DATA} {DATA}.damaged")
        assert shell(node, "systemctl start etcd").returncode, "a member without its data must not start"
        site.as_root(f"member remove {site.voters()[MEMBERS[1]]}")
        if add:
            site.as_root(add)
            # With the quotes that etcdctl prints.
            node.script(f"echo 'ETCD_NAME=\"{MEMBERS[1]}\"' >> /etc/default/etcd")
        else:
            assert f"{SETUP} replace {MEMBERS[1]}.tgz  # " in first.rebootctl("doctor", check=False).stdout
        node.script(f"{SETUP} replace {file}")
        assert sorted(site.voters()) == MEMBERS


def add_machine(site: Site) -> None:
    join = manual.section(PAGE, "Three machines with etcd")[3]
    add, install = manual.section(PAGE, "Adding a machine")
    first, node = site.nodes["web-1"], site.nodes["web-4"]
    manual.follow(first, [add])
    node.script("apt-get -q update")
    prepare(node, "2.0")
    site.type(node, install)
    site.type(node, join)
    wait_for_fleet(site)
    assert sorted(node.script("tar -tf /root/web-4.example.com.tgz").split()) == [
        "client.crt",
        "client.key",
        "etcd-ca.pem",
        "members",
        "name",
    ]
    assert_refused(node, "replace /root/web-4.example.com.tgz", "no member to replace")

    first.script(f"{SETUP} add dashboard viewer; mkdir /root/dashboard; tar -C /root/dashboard -xf {CA}/dashboard.tgz")
    as_viewer = f"--endpoint {ENDPOINTS.partition(',')[0]} {AS_MACHINE.replace(CERTS, '/root/dashboard')}"
    assert "web-4" in first.script(f"rebootctl nodes {as_viewer}")
    assert "permission denied" in shell(first, f"rebootctl lock web-4 {as_viewer}").stderr
    assert_refused(first, "add dashboard admin", "of the kind viewer")


def served(node: Node, name: str, port: int) -> str:
    return node.script(f"openssl s_client -connect {name}:{port} -cert {CERTS}/member.pem < /dev/null | openssl x509")


def renew(site: Site) -> None:
    issue, install = manual.section(PAGE, "Renewing the certificates")
    first, second, third = members(site)
    old_file = first.path(f"{CA}/{MEMBERS[1]}.tgz").read_bytes()
    old = {node: node.read(f"{CERTS}/client.crt") for node in machines(site)}
    old_served = {name: served(first, name, 2379) for name in MEMBERS}
    ca = first.read(f"{CA}/etcd-ca.pem")
    manual.follow(first, [issue])
    assert first.read(f"{CA}/etcd-ca.pem") == ca

    third.script("systemctl stop etcd")
    assert_refused(second, f"renew {site.fetch(second)}", f"{MEMBERS[2]} is not healthy")
    third.script("systemctl start etcd")

    # This agent can only come back if it really uses its new certificate.
    fourth = site.nodes["web-4"]
    expire(site, fourth, "/etc/lockkeeper/etcd.crt", "/etc/lockkeeper/etcd.key")
    fourth.script("systemctl restart lockkeeperd")
    until("an expired certificate locks web-4 out", lambda: fourth.status()["locks"][0]["error"], 30)

    for node in machines(site):
        manual.follow(node, [install], {"web-2.example.com.tgz": f"{site.name_of(node)}.tgz"})
        assert old[node] != node.read(f"{CERTS}/client.crt") == node.read("/etc/lockkeeper/etcd.crt")
        until(f"{node.name} reaches the lock", lambda node=node: not node.status()["locks"][0]["error"], 30)
    for name, node in zip(MEMBERS, members(site), strict=True):
        for port in (2379, 2380):
            now = served(first, name, port)
            assert now != old_served[name] and now in node.read(f"{CERTS}/member.pem"), f"{name}:{port}"
    second.write("/root/old.tgz", old_file)
    assert_refused(second, "renew /root/old.tgz", "older than the installed")
    wait_for_fleet(site)


def expire(site: Site, node: Node, file: str, key_file: str) -> None:
    """Replaces the certificate in this file with one that has expired. A key in the same file stays."""
    first = site.nodes["web-1"]
    request = node.script(f"openssl x509 -x509toreq -in {file} -key {key_file} -copy_extensions copy")
    first.write("/root/request", request)
    sign = f"openssl x509 -req -in /root/request -copy_extensions copy -CA {CA}/etcd-ca.pem -CAkey {CA}/etcd-ca.key -days 0"
    node.path(file).write_text(first.script(sign) + node.read(file).partition("-----END CERTIFICATE-----\n")[2])
    until("it has expired", lambda: "has expired" in shell(node, f"openssl verify -CAfile {CERTS}/etcd-ca.pem {file}").stderr, 5)


def renew_too_late(site: Site) -> None:
    """All members' certificates have expired, and the members have been restarted since."""
    for node in members(site):
        expire(site, node, f"{CERTS}/member.pem", f"{CERTS}/member.pem")
    first = site.nodes["web-1"]
    first.rebootctl("check")
    for url in (f"{MEMBERS[0]}:2380", f"{MEMBERS[2]}:2379"):
        until(f"web-1 blames {url}", lambda url=url: f"{url} has expired" in first.rebootctl("explain").stdout, 30, 1, first.explain)
    each(members(site), lambda node: node.script("systemctl stop etcd; systemctl start --no-block etcd"))
    assert shell(site.nodes["web-1"], f"etcdctl --endpoints={ENDPOINTS} {AS_MACHINE} get /lockkeeper/v1/test").returncode
    site.nodes["web-1"].script(f"{SETUP} renew")
    for node in members(site):
        assert "has expired" in node.script(f"{SETUP} renew {site.fetch(node)}", timeout=45 * PATIENCE)
    for node in members(site):
        until(f"{node.name} is healthy", lambda node=node: not shell(node, "systemctl is-active etcd").returncode, 30)
    assert sorted(site.voters()) == MEMBERS
