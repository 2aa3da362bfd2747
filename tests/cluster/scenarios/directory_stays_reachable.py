"""An update of libldap that cuts Debian's sssd off from its LDAP server is rolled back. An outage of that server fails no update."""

from __future__ import annotations

from lab.fleet import Lab
from lab.real_packages import RealPackages, rebuilt
from lab.single import SingleServer
from lab.wait import until

SLAPD = """TLSCertificateFile /etc/ssl/certs/ssl-cert-snakeoil.pem
TLSCertificateKeyFile /etc/ssl/private/ssl-cert-snakeoil.key
include /etc/ldap/schema/core.schema
database ldif
suffix dc=corp
directory /srv
"""
SSSD = """[sssd]
domains = corp
[domain/corp]
id_provider = ldap
ldap_uri = ldaps://{}
ldap_search_base = dc=corp
ldap_tls_reqcert = never
use_fully_qualified_names = true
"""
BROKEN_SS = '#!/bin/sh\ncase "$*" in *established*) exit 1; esac\nexec /usr/bin/ss.real "$@"\n'


def scenario(lab: Lab) -> None:
    packages = RealPackages("ldap", lab.say)
    lab.repo.pose_as_debian("bookworm")
    directory, node = lab.node("directory", "ldap"), lab.node("server", "ldap")
    directory.write("/etc/ldap/lab.conf", SLAPD)
    node.write("/etc/sssd/sssd.conf", SSSD.format(directory.address), 0o600)
    for one in (directory, node):
        one.mask("slapd.service")
        one.start()
        one.wait_up(120)
    directory.script("systemd-run --quiet --unit=ldap slapd -d 0 -f /etc/ldap/lab.conf -h ldaps:///")
    until("the directory listens", lambda: lab.net.answers(directory.address, 636), 20)
    # slapd needs the library in exactly its own version.
    node.script("dpkg --remove slapd; systemctl restart sssd")
    server = SingleServer(lab, node)
    server.init()
    assert "ldap server" in server.facts(), server.facts()

    lab.say("connections that cannot be listed are not taken for working ones")
    node.script("mv /usr/bin/ss /usr/bin/ss.real")
    node.write("/usr/bin/ss", BROKEN_SS, 0o755)
    assert "so it is not checked after an update" in (said := node.rebootctl("workloads").stdout), said
    node.script("mv /usr/bin/ss.real /usr/bin/ss")

    [library] = packages.raised([packages.installed["libldap-2.5-0"]], 1).values()
    with rebuilt(library, lab.dir) as tree:
        file = next(tree.glob("usr/lib/*/libldap-2.5.so.0.*"))
        # GnuTLS refuses this priority string.
        file.write_bytes(file.read_bytes().replace(b"NORMAL", b"NORMAX"))
    lab.repo.add(lab.dir / library.file.name)
    assert "sssd.service no longer connects to" in (reason := server.update("rolled-back", 180)), reason
    assert "ldap server" in server.facts(), server.facts()

    server.add_kernel("touch /var/lib/lab-installing; sleep 2")
    last = server.offer()
    until("the installation begins", lambda: node.read("/var/lib/lab-installing") is not None, 60, 0.1, node.explain)
    directory.script("systemctl stop ldap")
    server.await_end(last)
