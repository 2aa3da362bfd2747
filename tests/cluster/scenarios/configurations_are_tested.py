"""With the real Apache, OpenVPN, mail servers, name servers and other daemons of Debian 12 and 13,
each shipped configuration test passes and changes no file. After each mistake, it fails exactly if a restart of the service fails.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from dataclasses import dataclass

from lab.cases import run_cases
from lab.failures import unit_state
from lab.fleet import Lab
from lab.node import Node
from lab.wait import until

TESTS = "/usr/lib/lockkeeper/config-tests.d"
SAVE = "mkdir -p /var/lib/unbound; tar -C / -cf /var/tmp/saved.tar etc var/lib/unbound"
SSSD = "[sssd]\ndomains = own\n[domain/own]\nid_provider = proxy\nproxy_lib_name = files\nauth_provider = none\n"
VPN = """dev null
tls-server
dh none
ca /etc/ssl/certs/ssl-cert-snakeoil.pem
cert /etc/ssl/certs/ssl-cert-snakeoil.pem
key /etc/ssl/private/ssl-cert-snakeoil.key
log /var/log/vpn.log
"""
RESTORE = "tar -C / -xf /var/tmp/saved.tar"


@dataclass(frozen=True)
class Daemon:
    """`fatal`: shell commands after which it cannot start, each with a part of the test's message. `harmless`: it still starts."""

    unit: str
    fatal: dict[str, str]
    harmless: tuple[str, ...] = ()
    # What is restarted, if not the unit of the test.
    instance: str = ""


def scenario(lab: Lab) -> None:
    nodes = [lab.node(f"debian-{release}", f"daemons-{release}") for release in (12, 13)]
    # Exim conflicts with Postfix, and dnsmasq with BIND.
    mailer = lab.node("mailer", "exim")
    for node in [*nodes, mailer]:
        # BIND has port 53.
        node.write("/etc/unbound/unbound.conf.d/port.conf", "server:\n  port: 5353\n")
        node.write("/etc/lockkeeper/conf.d/50-lab.toml", 'check = { first = "1h", interval = "1h" }\n')
        node.write("/etc/fail2ban/jail.d/local.conf", "[sshd]\nbackend = systemd\n")
        node.write("/etc/mysql/conf.d/local.cnf", "[mysqld]\n")
        node.write("/etc/sssd/sssd.conf", SSSD, 0o600)
        node.wants("sysinit.target", "nftables.service")
        node.start()
        node.wait_up(120)
        node.script(SAVE)

    def run(case: Callable[[Node], Daemon]) -> None:
        for node in [mailer] if case in (exim, opendkim, dnsmasq) else nodes:
            try:
                check(lab, node, case(node))
            finally:
                node.script(RESTORE)

    cases = [apache, openvpn, postfix, exim, opendkim, dovecot, php_fpm, unbound, bind, dnsmasq, samba, mariadb, fail2ban, nftables, sssd]
    run_cases(lab, cases, run)


def apache(node: Node) -> Daemon:
    node.script(f"a2enmod -q ssl; a2ensite -q default-ssl; {SAVE}")
    renew = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=shop -out /etc/ssl/certs/ssl-cert-snakeoil.pem -keyout"
    return Daemon(
        "apache2.service",
        {f"{renew} /root/new.key": "does not match its key", "echo NoSuchDirective >> /etc/apache2/ports.conf": "NoSuchDirective"},
        (f"{renew} /etc/ssl/private/ssl-cert-snakeoil.key",),
    )


def openvpn(node: Node) -> Daemon:
    node.write("/etc/openvpn/server/vpn.conf", VPN)
    node.script(SAVE)
    add = "echo '{}' >> /etc/openvpn/server/vpn.conf".format
    fatal = {add("crl-verify crl.pem"): "crl.pem", add("no-such-option"): "no-such-option"}
    return Daemon("openvpn.service", fatal, (add("verb 4"),), "openvpn-server@vpn.service")


def postfix(node: Node) -> Daemon:
    return Daemon(
        "postfix@-.service" if node.name == "debian-12" else "postfix.service",
        {
            "echo 'relayhost mail.example.com' >> /etc/postfix/main.cf": "missing '='",
            "postconf mail_owner=nobody-here": "mail_owner",
            "postconf inet_interfaces=192.0.2.1": "192.0.2.1",
            "echo 'submission inet n' >> /etc/postfix/master.cf": "master.cf",
        },
        ("postconf smtpd_tls_cert_file=/etc/gone.pem", "echo 'no_such_parameter = 1' >> /etc/postfix/main.cf"),
    )


def exim(_: Node) -> Daemon:
    add = "echo '{}' >> /etc/exim4/exim4.conf.template".format
    return Daemon(
        "exim4.service", {"sed -i '1i message_size_limt = 50M' /etc/exim4/exim4.conf.template": "message_size_limt"}, (add("# note"),)
    )


def opendkim(node: Node) -> Daemon:
    node.script(f"""
        openssl genrsa -out /etc/dkimkeys/mail.private 2048; chown opendkim /etc/dkimkeys/mail.private
        printf 'Domain shop.test\\nSelector mail\\nKeyFile /etc/dkimkeys/mail.private\\n' >> /etc/opendkim.conf; {SAVE}
    """)
    return Daemon("opendkim.service", {"chmod 666 /etc/dkimkeys/mail.private": "mail.private"})


def dovecot(_: Node) -> Daemon:
    other = "mkdir -p /etc/systemd/system/dovecot.service.d; cd /etc/systemd/system/dovecot.service.d; "
    other += r"printf '[Service]\nExecStart=\nExecStart=/usr/sbin/dovecot -F -c /etc/other.conf\n' > lab-case.conf"
    return Daemon(
        "dovecot.service",
        {
            "rm /etc/dovecot/private/dovecot.pem": "dovecot.pem",
            "echo 'no_such_setting = 1' >> /etc/dovecot/dovecot.conf": "no_such_setting",
            other: "/etc/other.conf",
        },
    )


def php_fpm(node: Node) -> Daemon:
    [version] = os.listdir(node.path("/etc/php"))
    pool = f"/etc/php/{version}/fpm/pool.d/www.conf"
    return Daemon(
        f"php{version}-fpm.service",
        {f"echo 'pm.no_such = 1' >> {pool}": "pm.no_such", f"sed -i 's/^user = .*/user = gone/' {pool}": "gone"},
        (f"echo 'extension=gone' >> /etc/php/{version}/fpm/php.ini",),
    )


def unbound(_: Node) -> Daemon:
    return Daemon(
        "unbound.service",
        {"echo '  no-such: 1' >> /etc/unbound/unbound.conf.d/port.conf": "port.conf:3"},
        ("rm /var/lib/unbound/root.key",),
    )


def bind(node: Node) -> Daemon:
    node.write("/etc/bind/db.shop", "$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 192.0.2.1\n")
    node.script("""echo 'zone "shop.test" { type master; file "/etc/bind/db.shop"; };' >> /etc/bind/named.conf.local""")
    assert restarts(node, "named.service") and not failure(node, "named.service")
    node.script("echo 'www A 192.0.2.300' >> /etc/bind/db.shop; rndc reload shop.test || true")
    assert "would lose the zone shop.test" in (report := failure(node, "named.service")), report
    node.script(RESTORE)
    return Daemon(
        "named.service",
        {
            "echo 'include \"/etc/bind/gone.key\";' >> /etc/bind/named.conf.local": "named.conf.local",
            "echo 'OPTIONS=\"-u bind -c /etc/bind/other.conf\"' >> /etc/default/named": "other.conf",
            "chmod 600 /etc/bind/named.conf.local": "permission denied",
        },
        ('echo \'zone "example.com" { type master; file "/etc/bind/gone"; };\' >> /etc/bind/named.conf.local',),
    )


def dnsmasq(node: Node) -> Daemon:
    node.script(f"touch /etc/dnsmasq.d/vpn.conf; {SAVE}")
    add = "echo '{}' >> /etc/dnsmasq.d/vpn.conf".format
    return Daemon("dnsmasq.service", {add("adress=/nas.test/10.8.0.9"): "bad option"}, (add("address=/nas.test/10.8.0.9"),))


def samba(_: Node) -> Daemon:
    add = "sed -i '/^.global.$/a {}' /etc/samba/smb.conf".format
    return Daemon(
        "smbd.service",
        {add("security = nonsense"): "nonsense", "rm /etc/samba/smb.conf": "smb.conf"},
        (add("no such parameter = 1"), add("idmap config * : backend = gone")),
    )


def mariadb(_: Node) -> Daemon:
    add = "echo '{}' >> /etc/mysql/conf.d/local.cnf".format
    return Daemon("mariadb.service", {add("no_such_setting = 1"): "no_such_setting"}, (add("loose_no_such_setting = 1"),))


def fail2ban(_: Node) -> Daemon:
    jail = r"printf '[nginx-http-auth]\nenabled = true\nlogpath = /srv/gone.log\n' >> /etc/fail2ban/jail.d/local.conf"
    return Daemon("fail2ban.service", {jail: "nginx-http-auth"})


def nftables(_: Node) -> Daemon:
    return Daemon("nftables.service", {"echo 'no such statement' >> /etc/nftables.conf": "no such statement"})


def sssd(_: Node) -> Daemon:
    return Daemon("sssd.service", {"chmod 644 /etc/sssd/sssd.conf": "chmod 600"})


def check(lab: Lab, node: Node, daemon: Daemon) -> None:
    unit, service = daemon.unit, daemon.instance or daemon.unit
    assert restarts(node, service), node.journal("-u", service)
    facts = {fact["name"] for fact in json.loads(node.rebootctl("workloads", "--json").stdout)["baseline"]}
    assert f"config {unit}" in facts, f"{node.name}: no test of {unit} has passed: {sorted(facts)}"
    until(f"the test of {unit} runs without a change of files", lambda: not changes(node, unit), 3, seen=lambda: changes(node, unit))
    for mistake, message in [*daemon.fatal.items(), *((mistake, None) for mistake in daemon.harmless)]:
        node.script(f"{mistake}; systemctl daemon-reload")
        try:
            report = failure(node, unit)
            lab.say(f"  {node.name}: {report or f'{unit} passes after {mistake}'}")
            assert message in report if message else not report, f"{node.name}, after {mistake}: {report or 'the test passes'}"
            assert restarts(node, service) == (not message), f"{node.name}, after {mistake}: the test and the restart disagree"
        finally:
            node.script(f"rm -f /etc/systemd/system/{unit}.d/lab-case.conf; {RESTORE}; systemctl daemon-reload")
        assert restarts(node, service), node.journal("-u", service)


def changes(node: Node, unit: str) -> set[str]:
    """Runs the test, and returns the files that were written or removed meanwhile, perhaps by a service."""

    def stamps() -> set[str]:
        found = node.script(r"find /etc /var -path /var/log/journal -prune -o -path /var/tmp -prune -o -printf '%p %C@\n'")
        return set(found.splitlines())

    before = stamps()
    node.run(f"{TESTS}/{unit}")
    return before ^ stamps()


def failure(node: Node, unit: str) -> str:
    """What `explain` says about the unit's test; empty if that passes."""
    node.look()
    return "".join(verdict["text"] for verdict in node.verdicts() if verdict["code"] == "config-test-failed" and unit in verdict["text"])


def restarts(node: Node, unit: str) -> bool:
    """Whether the service runs after a restart. systemd skips one whose `ExecCondition=` fails."""
    node.run("systemctl", "reset-failed", unit, check=False)
    if node.run("systemctl", "restart", unit, check=False).returncode != 0:
        return False
    if unit == "fail2ban.service":
        # It counts as started before it has read its configuration.
        node.script("until fail2ban-client ping || ! systemctl is-active fail2ban; do sleep 0.2; done")
    return unit_state(node, unit) == "active"
