"""With Debian's nftables, netfilter-persistent and firewalld, a port that was blocked before an update is blocked after it,
although the update has flushed all rules.
"""

from __future__ import annotations

from lab.failures import power_cut_before_dpkg
from lab.fleet import Lab
from lab.single import SingleServer
from lab.wait import until

FIREWALLS = "nftables netfilter-persistent firewalld"
OPEN_PORT, PRIVATE_PORT = 80, 8099
FLUSHER = "lab-flusher"
WEB = "[Service]\nExecStart=busybox httpd -f -p 0.0.0.0:%i\n[Install]\nWantedBy=multi-user.target\n"
NFTABLES = f"""flush ruleset
table inet filter {{
    chain input {{
        type filter hook input priority filter; policy drop;
        ct state established,related accept
        iif lo accept
        tcp dport {OPEN_PORT} accept
    }}
}}
"""
# The policy accepts, and the last rule rejects.
IPTABLES = f"""*filter
-A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp --dport {OPEN_PORT} -j ACCEPT
-A INPUT -j REJECT
COMMIT
"""


def scenario(lab: Lab) -> None:
    lab.repo.pose_as_debian("bookworm")
    node = lab.node("server", "firewalls")
    node.write("/etc/nftables.conf", NFTABLES)
    node.write("/etc/iptables/rules.v4", IPTABLES)
    node.start()
    node.wait_up(120)
    node.script(f"systemctl disable --now {FIREWALLS}; nft flush ruleset; firewall-offline-cmd --add-port={OPEN_PORT}/tcp")
    node.write("/etc/systemd/system/web@.service", WEB)
    node.script(f"systemctl enable --now web@{OPEN_PORT} web@{PRIVATE_PORT}")
    server = SingleServer(lab, node)
    lab.repo.custom(FLUSHER, "1.0")
    server.init([FLUSHER])
    server.run(nftables, nftables_after_a_power_cut, netfilter_persistent, firewalld, legacy_iptables)


def nftables(server: SingleServer) -> None:
    flush(server, "nftables", "nft flush ruleset", "firewall inet filter")


def nftables_after_a_power_cut(server: SingleServer) -> None:
    """The boot loads the rules, and the package flushes them afterwards."""
    node = server.node
    node.script("systemctl enable --now nftables")
    try:
        server.lab.repo.custom(FLUSHER, server.next_version(), postinst="nft flush ruleset")
        with power_cut_before_dpkg(node):
            last = server.offer()
        server.await_end(last, timeout=180)
        assert server.is_blocked(PRIVATE_PORT), "the firewall is gone"
    finally:
        node.script("systemctl disable --now nftables; nft flush ruleset")


def netfilter_persistent(server: SingleServer) -> None:
    flush(server, "netfilter-persistent", "iptables --flush", "firewall ip filter")


def firewalld(server: SingleServer) -> None:
    flush(server, "firewalld", "nft flush ruleset", "firewall inet firewalld")


def legacy_iptables(server: SingleServer) -> None:
    server.node.script("update-alternatives --set iptables /usr/sbin/iptables-legacy")
    flush(server, "netfilter-persistent", "iptables --flush", "firewall ")


def flush(server: SingleServer, unit: str, command: str, fact: str) -> None:
    node = server.node
    assert not server.is_blocked(PRIVATE_PORT) and not server.facts("firewall ")
    node.script(f"systemctl enable --now {unit}")
    try:
        until("the firewall blocks", lambda: server.is_blocked(PRIVATE_PORT), 15)
        facts = server.facts("firewall ")
        server.lab.repo.custom(FLUSHER, server.next_version(), postinst=command)
        server.update()
        assert server.is_blocked(PRIVATE_PORT), "the firewall is gone"
        assert not server.is_blocked(OPEN_PORT)
        assert len(facts) == 1 and facts.pop().startswith(fact), facts
        others = node.enter("systemctl", "is-active", *FIREWALLS.split(), check=False).stdout.split()
        assert others.count("active") == 1, f"another firewall was started: {others}"
        server.assert_no_alarm()
    finally:
        node.script(f"systemctl disable --now {unit}; {command}; nft flush ruleset")
