"""An update that loses the default route and a static address, breaks name resolution, or whose firewall cuts the machine
off from its lock store is rolled back, and a login from outside works again. With the default times, an sshd that does
not start is rolled back in minutes. A good update of sshd is kept, and so is a template's new instance, without the old.
"""

from lab import names, net
from lab.cases import quick
from lab.fleet import Lab, on
from lab.repo import WANT_REBOOT, Kind
from lab.ssh_server import SshServer
from lab.wait import until

NETWORK, RESOLVER, FIREWALL, SHOP, KERNEL = "lab-network", "lab-resolver", "lab-firewall", "lab-shop", "lab-kernel"
SECOND_ADDRESS = f"{net.PREFIX}.200"
ROUTED = f"Address={SECOND_ADDRESS}/24\nGateway={net.HOST}\n"
SOURCES = "/etc/apt/sources.list.d/lab.sources"
RESOLV_CONF = "/etc/resolv.conf"
RULES = "/etc/nftables.d/lab.nft"
SHOP_PORT = 8092
SHOP_UNIT = f"[Service]\nExecStart=/usr/bin/busybox httpd -f -p {SHOP_PORT}\n"
LAUNCHER = (
    "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/usr/bin/systemctl start shop@{instance}\n"
    "[Install]\nWantedBy=multi-user.target\n"
)
DOES_NOT_START = 'echo "OpenSSL version mismatch" >&2; exit 255'


def scenario(lab: Lab) -> None:
    # The lock store is on another machine, so that a firewall can cut the server off from it.
    lab.boot(["etcd-1"], members=1, with_workloads=False, fresh=True)
    server = SshServer(lab)
    server.lock = f'strategy = "etcd-lock"\netcd = {{ endpoints = ["{lab.etcd.endpoints[0]}"], timeout = "2s" }}'
    node = server.node
    node.mask("supervisor.service")
    node.write("/etc/nftables.conf", 'flush ruleset\ninclude "/etc/nftables.d/*.nft"\n')
    make_network(server, "1.0", ROUTED)
    make_resolver(lab, "1.0", net.HOST)
    make_firewall(lab, "1.0", "accept")
    make_shop(lab, "1.0", "v1")
    lab.repo.package(KERNEL, "1.0", Kind.REBOOT)
    with names.serving(lab.net):
        server.boot([NETWORK, RESOLVER, FIREWALL, SHOP, KERNEL])
        node.write(SOURCES, node.read(SOURCES).replace(net.HOST, names.ARCHIVE))
        node.script("systemctl restart systemd-networkd")
        until("the second address is configured", lambda: lab.net.answers(SECOND_ADDRESS, 80), 20)
        server.run(
            old_instance_is_not_started,
            lost_route_and_address_are_rolled_back,
            broken_resolver_is_rolled_back,
            closed_firewall_is_rolled_back,
            failed_sshd_fails_fast_by_default,
            good_sshd_is_kept,
        )


def old_instance_is_not_started(server: SshServer) -> None:
    assert server.unit_state("shop@v1") == "active"
    make_shop(server.lab, "2.0", "v2")
    server.update("done", quick(15))
    states = [server.unit_state(unit) for unit in ("shop@v1", "shop@v2")]
    assert states == ["inactive", "active"], states
    log = server.node.journal("-b", "0", "-u", "shop@v1.service")
    assert "Started" not in log, log


def lost_route_and_address_are_rolled_back(server: SshServer) -> None:
    node = server.node
    make_network(server, "2.0", "")
    reason = server.update("rolled-back", quick(10), 120)
    assert on(node, "1.0", [NETWORK]) and net.HOST in node.script("ip route show default"), node.script("ip route")
    assert server.lab.net.answers(SECOND_ADDRESS, 80), node.script("ip address")
    server.assert_login_works()
    assert "the IPv4 default route is gone" in reason and f"the static address {SECOND_ADDRESS} is gone" in reason, reason


def broken_resolver_is_rolled_back(server: SshServer) -> None:
    """The update points to the stub of systemd-resolved, which is not installed."""
    node = server.node
    working = node.read(RESOLV_CONF)
    make_resolver(server.lab, "2.0", "127.0.0.53")
    try:
        reason = server.update("rolled-back")
        node.run("getent", "hosts", names.ARCHIVE)
    finally:
        # The other cases need the archive.
        node.write(RESOLV_CONF, working)
    assert f"{names.ARCHIVE} no longer resolves" in reason, reason


def closed_firewall_is_rolled_back(server: SshServer) -> None:
    """Ports, routes and addresses are as before, and sshd still answers on loopback."""
    node = server.node
    working = node.read(RULES)
    make_firewall(server.lab, "2.0", "drop")
    try:
        reason = server.update("rolled-back", timeout=90)
        server.assert_login_works()
    finally:
        # The other cases need the network.
        node.write(RULES, working)
        node.script("systemctl reload nftables")
    assert "this machine is cut off" in reason, reason
    assert server.lab.etcd.slots().get("halt"), "the group was not halted after the rollback"


def failed_sshd_fails_fast_by_default(server: SshServer) -> None:
    """With no key in `[verify]`, the cycle must end long before the timeout of ten minutes."""
    server.offer_openssh(1, DOES_NOT_START)
    server.lab.repo.package(KERNEL, "2.0", Kind.REBOOT)
    reason = server.update("rolled-back", "", 150)
    server.assert_login_works()
    assert "ssh" in reason, reason


def good_sshd_is_kept(server: SshServer) -> None:
    """Debian's postinst restarts ssh.socket, which systemd refuses to start while ssh.service runs."""
    server.assert_login_works()
    server.offer_openssh(2)
    server.update("done", quick(15))
    server.assert_login_works()


def make_network(server: SshServer, version: str, more: str) -> None:
    """The file takes the place of the lab's own at the next boot."""
    text = f"[Match]\nName=host0\n[Network]\nLinkLocalAddressing=no\nLLDP=no\nAddress={server.node.address}/24\n{more}"
    server.lab.repo.configuration(NETWORK, version, {"/etc/systemd/network/05-lab.network": text}, WANT_REBOOT.format(name=NETWORK))


def make_resolver(lab: Lab, version: str, address: str) -> None:
    lab.repo.configuration(RESOLVER, version, {RESOLV_CONF: f"nameserver {address}\n"})


def make_firewall(lab: Lab, version: str, policy: str) -> None:
    rules = f"table inet lab {{\n chain input {{\n  type filter hook input priority filter; policy {policy};\n  iif lo accept\n }}\n}}\n"
    lab.repo.configuration(FIREWALL, version, {RULES: rules}, "systemctl enable -q nftables\nsystemctl reload-or-restart nftables")


def make_shop(lab: Lab, version: str, instance: str) -> None:
    """The launcher starts this instance at the next boot."""
    files = {
        "/lib/systemd/system/shop@.service": SHOP_UNIT,
        "/lib/systemd/system/shop-launcher.service": LAUNCHER.format(instance=instance),
    }
    lab.repo.configuration(SHOP, version, files, f"systemctl enable -q --now shop-launcher\n{WANT_REBOOT.format(name=SHOP)}")
