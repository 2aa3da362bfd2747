"""On a server with Debian's Postfix, Dovecot, postgrey, Samba, sshd, nftables and Unbound as its own resolver, an update that ends
mail, shares, logins or name resolution is rolled back, although every unit stays active.

A fix reaches chrooted daemons and Perl's modules, an
update of nftables leaves the rules of others, and a version that something else puts back is reported. Backups and deployments are
not disturbed, and no reboot ends in emergency mode, or with the wrong web server.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from lab import host, names, repo
from lab.failures import status_text
from lab.fleet import Lab
from lab.net import HOST
from lab.node import way_in
from lab.real_packages import Deb, RealPackages, rebuilt, with_fault, with_other_library
from lab.single import SingleServer
from lab.wait import until

NO_LIBC = (b"libc.so.6", b"libx.so.6")
UNBOUND = f"""server:
  chroot: "/etc/unbound"
  module-config: "iterator"
  local-zone: "test." nodefault
forward-zone:
  name: "."
  forward-addr: {HOST}
"""
NAT = "POSTROUTING -s 10.8.0.0/24 -j MASQUERADE"
NFT_FORWARD = "add rule ip own pre tcp dport 8080 dnat to 10.9.0.2:80"
NFT_NAT = "add rule ip vpn out ip saddr 10.9.0.0/24 masquerade"
WEB = """[Unit]
After={after}
[Service]
ExecStart=/bin/busybox httpd -f -p 80
ExecStartPost=/bin/sleep 1
[Install]
WantedBy=multi-user.target
"""
INIT_SCRIPT = """#!/bin/sh
### BEGIN INIT INFO
# Provides: legacy
# Default-Start: 2 3 4 5
### END INIT INFO
[ "$1" != start ] || sleep infinity &
"""
# It runs until it is told to end.
TASK = "touch /run/lab-begun; until [ -e /run/lab-end ]; do sleep 0.5; done; rm /run/lab-begun /run/lab-end"


class Server(SingleServer):
    def __init__(self, lab: Lab) -> None:
        self.packages = RealPackages("small-server", lab.say)
        lab.repo.pose_as_debian("bookworm")
        super().__init__(lab, node := lab.node("server", "small-server"))
        node.write("/etc/unbound/unbound.conf", UNBOUND)
        node.write("/etc/nsd/nsd.conf.d/local.conf", "server:\n  ip-address: 127.0.0.2\n")
        node.write("/etc/nsd/nsd.conf.d/shop.conf", "zone:\n  name: shop.test\n  zonefile: /etc/nsd/shop.zone\n")
        node.write("/etc/nsd/shop.zone", "$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 192.0.2.1\n")
        node.write("/etc/resolv.conf", "nameserver 127.0.0.1\n")
        node.wants("sysinit.target", "nftables.service")
        node.start()
        node.wait_up(120)
        node.script(f"sed -i 's,{repo.URL},http://{names.ARCHIVE}:{repo.PORT},' /etc/apt/sources.list.d/lab.sources")
        self.init()

    def add_raised(self, name: str, change: Callable[[Deb], Path] = lambda deb: deb.file) -> str:
        """Adds a new version of the package and its siblings to the archive, after `change` to the package. Returns the version."""
        installed = [self.packages.installed[one] for one in self.packages.with_siblings([name])]
        debs = self.packages.raised(installed, int(float(self.next_version())))
        for deb in debs.values():
            self.lab.repo.add(change(deb) if deb.name == name else deb.file)
        return debs[name].version

    def add_broken(self, name: str, file: str) -> None:
        """The program or module `file` needs a library that does not exist."""
        self.add_raised(name, lambda deb: with_other_library(deb, file, NO_LIBC, self.lab.dir))

    def assert_is_restarted_for(self, unit: str, package: str) -> None:
        before = self.node.main_process(unit)
        self.await_age_of(unit)
        self.add_raised(package)
        self.update()
        assert self.node.main_process(unit) not in (before, None), f"{unit} still runs with the old {package}"

    def await_age_of(self, unit: str) -> None:
        """A file that changes in a process's first seconds counts as older."""
        age = f"ps -o etimes= -p $(systemctl show --value -p MainPID {unit})"
        until(f"{unit} has run for a while", lambda: int(self.node.script(age)) > 4, 10)


def scenario(lab: Lab) -> None:
    with names.serving(lab.net):
        Server(lab).run(
            application_that_never_starts_is_an_outage,
            quarantined_version_from_the_provisioning_is_reported,
            purged_setup_is_reported,
            quarantine_adds_a_missing_epoch,
            restart_loop_stays_an_outage,
            perl_module_reaches_its_service,
            perl_module_reaches_an_own_application,
            python_module_reaches_an_application_server,
            client_stops_before_its_server,
            library_reaches_a_chrooted_daemon,
            nftables_leaves_other_rules,
            unsaved_nat_is_missed_after_a_reboot,
            unsaved_forwarding_is_missed_after_a_reboot,
            silent_mail_server_is_rolled_back,
            silent_imaps_is_rolled_back,
            broken_helper_or_plugin_is_rolled_back,
            broken_login_module_is_rolled_back,
            lost_directory_accounts_are_rolled_back,
            broken_resolver_is_rolled_back,
            lost_zone_is_rolled_back,
            update_that_ends_the_checks_is_named,
            reverted_update_is_reported,
            bypassed_quarantine_is_reported,
            drained_service_is_checked,
            rollback_starts_an_accepted_service,
            slow_worker_is_named,
            killed_worker_is_named,
            backup_keeps_its_service_stopped,
            command_through_sudo_is_awaited,
            run_of_puppet_is_awaited,
            missing_disk_prevents_the_reboot,
            stopped_rival_gives_the_port_back,
            dead_daemon_of_an_init_script_is_an_outage,
            crash_of_an_updated_init_script_is_rolled_back,
            wait_follows_a_cycle_that_nobody_has_requested,
            wait_reports_the_loss_of_an_automatic_cycle,
            scheduled_power_off_is_kept,
            installation_keeps_the_machine_awake,
            hidden_processes_are_no_all_clear,
            program_that_outlives_its_init_script_is_named,
        )


def application_that_never_starts_is_an_outage(server: Server) -> None:
    """This must be the first case: only a machine that has had no update is new."""
    node = server.node
    node.write(
        "/etc/systemd/system/app.service",
        "[Service]\nExecStartPre=/bin/false\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n",
    )
    node.script("systemctl enable -q --now app || true")
    try:
        until("the status names it", lambda: "app.service" in status_text(node), 30, 1, lambda: status_text(node))
    finally:
        node.script("systemctl disable -q app; systemctl reset-failed app")


def quarantined_version_from_the_provisioning_is_reported(server: Server) -> None:
    """The machine must still be new."""
    node = server.node
    node.rebootctl("quarantine", "add", "lab-kernel=1.0", "--reason", "breaks the shop")
    node.look()
    assert "apt-cache policy lab-kernel" in status_text(node), status_text(node)


def quarantine_adds_a_missing_epoch(server: Server) -> None:
    """The first is a source, and the second a package."""
    server.node.rebootctl("quarantine", "add", "dovecot=9-1", "samba-common=9-1", "postfix=9-1", "openssh=1:9-1", "--reason", "a rumour")
    barred = {(one["name"], one["version"]) for entry in server.quarantine() for one in entry["versions"]}
    assert barred == {("dovecot", "1:9-1"), ("samba-common", "2:9-1"), ("postfix", "9-1"), ("openssh", "1:9-1")}, barred


def perl_module_reaches_its_service(server: Server) -> None:
    server.assert_is_restarted_for("postgrey.service", "libnet-server-perl")


def perl_module_reaches_an_own_application(server: Server) -> None:
    server.node.write("/etc/systemd/system/shop.service", "[Service]\nExecStart=/usr/bin/perl -MNet::Server -e sleep\n")
    server.node.script("systemctl start shop")
    try:
        server.assert_is_restarted_for("shop.service", "libnet-server-perl")
    finally:
        server.node.script("systemctl stop shop")


def python_module_reaches_an_application_server(server: Server) -> None:
    start = "/usr/bin/uwsgi-core --plugin python3 --socket 127.0.0.1:3031 --die-on-term --import six"
    server.node.write("/usr/lib/systemd/system/wsgi.service", f"[Service]\nExecStart={start}\n")
    server.node.script("systemctl start wsgi")
    try:
        server.assert_is_restarted_for("wsgi.service", "python3-six")
    finally:
        server.node.script("systemctl stop wsgi")


def client_stops_before_its_server(server: Server) -> None:
    node, service = server.node, "[Service]\nExecStart=/usr/bin/perl -MNet::Server -e sleep\n"
    stop = "ExecStop=/bin/sh -c 'sleep 2; systemctl is-active broker > /run/lab-broker'\n"
    node.write("/etc/systemd/system/broker.service", service)
    node.write("/etc/systemd/system/consumer.service", f"[Unit]\nAfter=broker.service\n{service}{stop}")
    node.script("systemctl start broker consumer")
    try:
        server.assert_is_restarted_for("consumer.service", "libnet-server-perl")
        assert node.script("cat /run/lab-broker") == "active\n"
    finally:
        node.script("systemctl stop broker consumer; systemctl reset-failed")


def library_reaches_a_chrooted_daemon(server: Server) -> None:
    assert server.node.script("readlink /proc/$(pidof unbound)/root").strip() == "/etc/unbound"
    server.assert_is_restarted_for("unbound.service", "libevent-2.1-7")


def nftables_leaves_other_rules(server: Server) -> None:
    """A VPN's rule, in a table that drops nothing."""
    node = server.node
    node.script(f"iptables -t nat -A {NAT}")
    server.add_raised("nftables")
    server.update()
    assert NAT in node.script("iptables -t nat -S"), "the update has flushed the VPN's rule"
    node.script("systemctl restart nftables")


def unsaved_nat_is_missed_after_a_reboot(server: Server) -> None:
    for command, name in (
        (f"iptables -t nat -A {NAT}", "firewall nat 10.8.0.0/24"),
        (
            f"nft 'add table ip vpn; add chain ip vpn out {{ type nat hook postrouting priority 100; }}; {NFT_NAT}'",
            "firewall nat 10.9.0.0/24",
        ),
        (
            f"nft 'add table ip own; add chain ip own pre {{ type nat hook prerouting priority -100; }}; {NFT_FORWARD}'",
            "firewall nat port 8080",
        ),
    ):
        server.node.script(command)
        assert name in server.facts()
        server.add_kernel()
        server.update()
        server.await_incident(name)
        server.node.script(command)
        server.await_end_of_incident(name)
        server.node.script("systemctl restart nftables")


def unsaved_forwarding_is_missed_after_a_reboot(server: Server) -> None:
    node, forward = server.node, "echo 1 > /proc/sys/net/ipv4/ip_forward"
    node.write("/etc/systemd/system/vpn.service", f"[Unit]\nAfter=nftables.service\n[Service]\nExecStart=/sbin/iptables -t nat -A {NAT}\n")
    node.wants("multi-user.target", "vpn.service")
    node.write("/etc/sysctl.d/no-forwarding.conf", "net.ipv4.ip_forward = 0\n")
    node.script(f"iptables -t nat -A {NAT}; {forward}")
    server.add_kernel()
    server.update()
    server.await_incident("firewall nat ip_forward")
    node.script(forward)
    server.await_end_of_incident("ip_forward")
    node.script("rm /etc/systemd/system/vpn.service /etc/systemd/system/*.wants/vpn.service; systemctl restart nftables")


def silent_mail_server_is_rolled_back(server: Server) -> None:
    for package, program, port in (("postfix", "/usr/lib/postfix/sbin/smtpd", 25), ("dovecot-imapd", "/usr/lib/dovecot/imap-login", 143)):
        assert f"mail {port}" in server.facts()
        server.add_broken(package, program)
        assert f"no longer greets on port {port}" in (reason := server.update("rolled-back", 150)), reason


def silent_imaps_is_rolled_back(server: Server) -> None:
    node = server.node
    node.write("/etc/dovecot/local.conf", "service imap-login {\n  inet_listener imap {\n    port = 0\n  }\n}\n")
    node.script("systemctl restart dovecot")
    try:
        server.add_raised("dovecot-imapd", lambda deb: with_fault(deb, "/usr/lib/dovecot/imap-login", "exit 1", server.lab.dir))
        assert "no longer greets on port 993" in (reason := server.update("rolled-back", 150)), reason
    finally:
        node.script("rm /etc/dovecot/local.conf; systemctl restart dovecot")


def broken_helper_or_plugin_is_rolled_back(server: Server) -> None:
    """Both servers still greet their clients."""
    for package, file in (("dovecot-core", "/usr/lib/dovecot/auth"), ("samba-vfs-modules", "/vfs/fruit.so")):
        [path] = server.node.script(f"dpkg -L {package} | grep '{file}$'").split()
        server.add_broken(package, path)
        assert "cannot be loaded" in (reason := server.update("rolled-back", 150)) and path in reason, reason


def broken_login_module_is_rolled_back(server: Server) -> None:
    [module] = server.node.script("dpkg -L libpam-modules | grep /pam_unix.so").split()
    server.add_broken("libpam-modules", module)
    assert "logins need pam_unix.so" in (reason := server.update("rolled-back")), reason
    server.node.script("su -c true nobody -s /bin/sh")


def lost_directory_accounts_are_rolled_back(server: Server) -> None:
    """systemd's user records stand in for LDAP."""
    node = server.node
    node.write("/etc/userdb/alice.user", '{"userName": "alice", "uid": 2001, "gid": 100}')
    node.script("ln -s alice.user /etc/userdb/2001.user; sed -i '/^passwd:/s/:.*/: files systemd/' /etc/nsswitch.conf")
    node.script("install -d -o alice /home/alice")
    server.add_kernel("sed -i '/^passwd:/s/ systemd//' /etc/nsswitch.conf", needs_reboot=False)
    assert "the account of /home/alice" in (reason := server.update("rolled-back")), reason
    node.script("getent passwd alice")


def broken_resolver_is_rolled_back(server: Server) -> None:
    def refusing(deb: Deb) -> Path:
        with rebuilt(deb, server.lab.dir) as tree:
            (tree / "usr/share/unbound-strict.conf").write_text("server:\n  access-control: 127.0.0.0/8 refuse\n")
        return server.lab.dir / deb.file.name

    server.node.script("echo 'include: /usr/share/unbound-*.conf' >> /etc/unbound/unbound.conf")
    server.add_raised("unbound", refusing)
    assert f"{names.ARCHIVE} no longer resolves" in (reason := server.update("rolled-back")), reason
    server.node.script(f"getent hosts {names.ARCHIVE}")


def lost_zone_is_rolled_back(server: Server) -> None:
    """NSD keeps its port open."""
    server.add_kernel("rm /etc/nsd/nsd.conf.d/shop.conf; systemctl restart nsd", needs_reboot=False)
    assert "nsd.service no longer answers for the zone shop.test" in (reason := server.update("rolled-back")), reason
    assert "zone shop.test" in server.facts()


def update_that_ends_the_checks_is_named(server: Server) -> None:
    node, setting = server.node, "/etc/apt/apt.conf.d/99-proxy"
    server.add_kernel(f"""echo 'Acquire::http::Proxy "http://127.0.0.1:9";' > {setting}""", needs_reboot=False)
    server.update()
    try:
        said = node.rebootctl("check", check=False)
        assert "none has worked since the last update" in said.stdout + said.stderr, said
    finally:
        node.run("rm", setting)


def reverted_update_is_reported(server: Server) -> None:
    """As Puppet does for a package with a fixed version."""
    node, old = server.node, server.packages.installed["netbase"]
    server.add_raised("netbase")
    server.update()
    node.write("/root/old.deb", old.file.read_bytes())
    node.script("dpkg --install /root/old.deb")
    node.look()

    def is_reported() -> bool:
        return any(f"something has put netbase {old.version} back" in verdict["text"] for verdict in node.verdicts())

    until("the revert is reported", is_reported, 10, 0.5, node.explain)
    node.script("apt-mark hold netbase")
    node.look()
    assert not is_reported(), node.explain()


def restart_loop_stays_an_outage(server: Server) -> None:
    node, hook = server.node, "/etc/lockkeeper/hooks.d/pre-apply/50-ask"
    service = "ExecStart=/bin/sh -c 'test -e /run/typo && exit 1; exec sleep inf'\nRestart=on-failure\nRestartSec=60"
    node.write("/etc/systemd/system/loop.service", f"[Service]\n{service}\n")
    node.script("systemctl start loop")
    try:
        node.look()
        server.add_kernel("touch /run/typo; systemctl restart loop", needs_reboot=False)
        server.update("rolled-back")
        assert not server.is_healthy(), status_text(node)
        version = server.next_version()
        server.lab.repo.custom("lab-kernel", version)
        server.lab.repo.security_fixes = {f"lab-kernel_{version}_all.deb"}
        node.script("apt-mark hold lab-kernel")
        server.offer()
        assert "Security updates kept back" in status_text(node) and "loop.service" in server.login_line(), server.login_line()
        node.write(hook, "#!/bin/sh\nrebootctl healthy; echo $? > /run/healthy\n", 0o755)
        last = node.state()["last"]
        node.rebootctl("rehearse", "--now", check=False)
        until("the drain has asked", lambda: node.script("cat /run/healthy || true"), 30, 0.5, node.explain)
        assert node.script("cat /run/healthy") == "1\n"
        until("the cycle ends", lambda: node.state()["last"] != last, 90, 0.5, node.explain)
    finally:
        server.lab.repo.security_fixes = set()
        node.script("apt-mark unhold lab-kernel")
        node.script(f"rm -f /run/typo {hook}; systemctl stop loop; rm /etc/systemd/system/loop.service; systemctl daemon-reload")


def purged_setup_is_reported(server: Server) -> None:
    """As Puppet does with `purge => true`. The machine has had no update yet."""
    node = server.node
    node.look()
    node.script("mv /etc/lockkeeper/conf.d/10-init.toml /root; systemctl restart lockkeeperd")
    try:
        node.look()
        assert "sets a strategy any more" in status_text(node), status_text(node)
    finally:
        node.script("mv /root/10-init.toml /etc/lockkeeper/conf.d; systemctl restart lockkeeperd")


def bypassed_quarantine_is_reported(server: Server) -> None:
    """As Puppet does for a package with `ensure => latest`."""
    node = server.node
    server.add_broken("postfix", "/usr/lib/postfix/sbin/smtpd")
    server.update("rolled-back", 150)
    node.look()
    assert "Nothing to do" in status_text(node), status_text(node)
    server.install("postfix")
    for _ in range(2):
        node.look()
        assert "apt-cache policy postfix" in status_text(node), status_text(node)
    server.add_raised("postfix")
    server.install("postfix")
    node.look()
    assert "apt-cache policy" not in status_text(node), status_text(node)


def drained_service_is_checked(server: Server) -> None:
    """No package's script starts this worker."""
    node, hooks = server.node, {"pre-apply": "stop", "in-service": "start"}
    node.write("/etc/systemd/system/worker.service", WEB.format(after="").replace("-p 80", "-p 8081"))
    node.script("systemctl enable -q --now worker")
    for point, verb in hooks.items():
        node.write(f"/etc/lockkeeper/hooks.d/{point}/10-worker", f"#!/bin/sh\nsystemctl {verb} worker || true\n", 0o755)
    try:
        server.add_raised("busybox-static", lambda deb: with_fault(deb, "/bin/busybox", "exit 1", server.lab.dir))
        assert "worker.service" in (reason := server.update("rolled-back")), reason
        assert node.processes("worker.service"), server.processes()
    finally:
        node.script("rm /etc/lockkeeper/hooks.d/*/10-worker; systemctl disable -q --now worker")


def rollback_starts_an_accepted_service(server: Server) -> None:
    """The update breaks the service's next start, which comes with a later reboot."""
    node, start = server.node, "ExecStartPre=/bin/test ! -e /etc/lab-broken\nExecStart=/bin/sleep infinity"
    node.write("/etc/systemd/system/late.service", f"[Service]\n{start}\n[Install]\nWantedBy=multi-user.target\n")
    node.script("systemctl enable -q --now late")
    try:
        server.add_kernel("touch /etc/lab-broken", needs_reboot=False)
        server.update()
        node.rebootctl("reboot", "--now")
        until("the reboot has failed", lambda: node.boot_id and node.status() and node.phase() == "failed", 150, 0.5)
        node.rebootctl("accept", "--reason", "to roll back")
        until("the machine is back in service", lambda: node.phase() == "steady", 30, 0.5, node.explain)
        node.rebootctl("rollback", "--now", "--yes", "--wait")
        assert node.processes("late.service"), status_text(node)
    finally:
        node.script("rm -f /etc/lab-broken; systemctl disable -q --now late")


def slow_worker_is_named(server: Server) -> None:
    node, drop_in = server.node, "/etc/systemd/system/postgrey.service.d/slow.conf"
    node.write(drop_in, f"[Service]\nExecStop=+/bin/sh -c '{TASK}'\nTimeoutStopSec=2min\n")
    node.script("systemctl daemon-reload")
    server.await_age_of("postgrey.service")
    server.add_raised("libnet-server-perl")
    last = server.offer()
    try:
        until("the status names it", lambda: "postgrey.service is still stopping" in str(node.explain()["verdict"]), 45, 1, node.explain)
    finally:
        node.script(f"rm {drop_in}; touch /run/lab-end; systemctl daemon-reload")
    server.await_end(last)


def killed_worker_is_named(server: Server) -> None:
    node = server.node
    node.write("/etc/systemd/system/busy.service", "[Service]\nExecStart=/bin/sleep infinity\nKillSignal=SIGCONT\nTimeoutStopSec=1\n")
    node.script("systemctl start busy")
    try:
        server.add_kernel()
        server.update()
        node.look()
        assert any("systemd has killed busy.service" in verdict["text"] for verdict in node.verdicts()), node.explain()
    finally:
        node.script("systemctl stop busy; systemctl reset-failed")


def assert_is_awaited(server: Server, name: str, invariant: Callable[[], object]) -> None:
    """The update that has been added waits for `TASK`, and then succeeds."""
    last = server.offer()
    try:
        server.await_wait_for_job(name, invariant)
    finally:
        server.node.script("touch /run/lab-end")
    server.await_end(last)


def backup_keeps_its_service_stopped(server: Server) -> None:
    """A timer's job begins during the installation."""
    node = server.node
    node.write(
        "/etc/systemd/system/backup.service",
        f"[Service]\nExecStart=/bin/sh -c 'systemctl stop postgrey; {TASK}; systemctl start postgrey'\n",
    )
    node.write("/etc/systemd/system/backup.timer", "[Timer]\nOnActiveSec=0\nAccuracySec=1us\n")
    server.add_kernel(
        "systemctl daemon-reload; systemctl start backup.timer; until [ -e /run/lab-begun ]; do sleep 0.2; done", needs_reboot=False
    )

    def is_undisturbed() -> bool:
        return node.run("test", "-e", "/run/lab-begun", check=False).returncode != 0 or not node.processes("postgrey.service")

    try:
        assert_is_awaited(server, "backup.service", is_undisturbed)
    finally:
        node.script("systemctl stop backup.timer backup.service")


def command_through_sudo_is_awaited(server: Server) -> None:
    node, boots = server.node, server.node.boots
    node.write("/etc/sudoers.d/deploy", "deploy ALL=NOPASSWD: ALL\n", 0o440)
    node.write("/usr/local/bin/task", f"#!/bin/sh\n{TASK}\n", 0o755)
    node.script("""
        useradd -m -p x deploy; ssh-keygen -q -t ed25519 -N '' -f /root/key
        install -D -o deploy /root/key.pub /home/deploy/.ssh/authorized_keys
        systemd-run -q ssh -i /root/key -o StrictHostKeyChecking=no deploy@localhost 'sudo task; true'
        timeout 20 sh -c 'until [ -e /run/lab-begun ]; do sleep 0.2; done'; sleep 3
    """)
    server.add_kernel()
    assert_is_awaited(server, "a command over SSH", lambda: node.boots == boots)


def run_of_puppet_is_awaited(server: Server) -> None:
    """A script stands in for the process that Puppet's daemon forks for a run."""
    node, boots, lock = server.node, server.node.boots, "/var/cache/puppet/state/agent_catalog_run.lock"
    node.write(lock, "")
    node.write("/usr/local/bin/puppet", f"#!/bin/sh\nprintf $$ > {lock}; {TASK}\n", 0o755)
    node.script("systemd-run -q puppet")
    server.add_kernel()
    assert_is_awaited(server, "a run of Puppet", lambda: node.boots == boots)


def missing_disk_prevents_the_reboot(server: Server) -> None:
    node, boots = server.node, server.node.boots
    node.write("/etc/fstab", "UUID=0e9c1d52-7a3b-4c41-9f60-5d2b8a7e6c13 /mnt/backup ext4 defaults 0 0\n")
    try:
        node.rebootctl("reboot", "--now")
        until("the reboot is refused", lambda: "requires UUID=0e9c" in node.verdicts()[0]["text"], 20, 0.5, node.explain)
        assert node.boots == boots
    finally:
        node.script("sed -i s/defaults/nofail/ /etc/fstab")
    node.look()
    until("the machine reboots with nofail", lambda: node.boots > boots and node.boot_id and node.phase() == "steady", 150, 0.5)
    node.write("/etc/fstab", "")


def stopped_rival_gives_the_port_back(server: Server) -> None:
    node = server.node
    node.write("/etc/systemd/system/old-web.service", WEB.format(after=""))
    node.write("/etc/systemd/system/web.service", WEB.format(after="old-web.service"))
    node.script("systemctl daemon-reload; systemctl enable -q old-web web; systemctl start web")
    server.add_kernel()
    server.update()
    assert node.processes("web.service") and not node.processes("old-web.service"), server.processes()


def dead_daemon_of_an_init_script_is_an_outage(server: Server) -> None:
    node = server.node
    node.write("/etc/init.d/legacy", INIT_SCRIPT, 0o755)
    node.script("update-rc.d legacy defaults; systemctl daemon-reload; systemctl start legacy")
    try:
        until("it has been seen running", lambda: node.script("grep -rl legacy.service /var/lib/lockkeeper-executor || true"), 40, 1)
        node.script("systemctl kill legacy")
        until("the status names it", lambda: "its daemon has ended" in status_text(node), 40, 1, lambda: status_text(node))
        assert not server.is_healthy()
    finally:
        node.script("systemctl stop legacy; update-rc.d legacy remove")


def crash_of_an_updated_init_script_is_rolled_back(server: Server) -> None:
    node = server.node
    postinst = "chmod +x /etc/init.d/legacy; update-rc.d legacy defaults; systemctl daemon-reload; systemctl restart legacy"
    node.script("rm -f /etc/init.d/legacy")
    server.lab.repo.configuration("lab-legacy", "1.0", {"/etc/init.d/legacy": INIT_SCRIPT}, postinst)
    server.install("lab-legacy")
    server.lab.repo.configuration("lab-legacy", "2.0", {"/etc/init.d/legacy": f"{INIT_SCRIPT}# new\n"}, postinst)
    server.lab.publish()
    node.rebootctl("apply", "--wait")
    last = node.state()["last"]
    node.script("systemctl kill legacy")
    assert "its daemon has ended" in (reason := server.await_end(last, "rolled-back")), reason
    assert node.rebootctl("wait", check=False).returncode == 7
    assert node.processes("legacy.service") and server.quarantine(), status_text(node)


def wait_follows_a_cycle_that_nobody_has_requested(server: Server) -> None:
    node = server.node
    server.add_kernel(needs_reboot=False)
    server.lab.publish()
    node.rebootctl("apply", "--wait")
    server.add_kernel("until [ -e /run/lab-fail ]; do sleep 0.5; done; exit 1", needs_reboot=False)
    server.offer()
    try:
        until("the installation has begun", lambda: node.phase() == "applying", 60, 0.2, node.explain)
        assert node.rebootctl("wait", "--timeout", "1s", check=False).returncode == 9
    finally:
        node.script("systemd-run --quiet --on-active=2 --timer-property=AccuracySec=1 touch /run/lab-fail")
    assert node.rebootctl("wait", "--timeout", "2m", check=False).returncode == 7


def wait_reports_the_loss_of_an_automatic_cycle(server: Server) -> None:
    node = server.node
    server.add_kernel(needs_reboot=False)
    server.lab.publish()
    node.rebootctl("apply", "--wait")
    node.script(f"iptables -t nat -A {NAT}")
    server.add_kernel(f"sleep 3; iptables -t nat -D {NAT}", needs_reboot=False)
    server.offer()
    until("the installation has begun", lambda: node.phase() == "applying", 60, 0.2, node.explain)
    done = node.rebootctl("wait", "--timeout", "2m", check=False)
    assert done.returncode == 8 and "nat 10.8.0.0/24" in done.stdout, done


def scheduled_power_off_is_kept(server: Server) -> None:
    node = server.node
    node.script("shutdown --no-wall --poweroff +600")
    try:
        server.add_kernel()
        last = server.offer()
        until("the update waits", lambda: "a power-off is scheduled" in status_text(node), 30, 0.5, node.explain)
    finally:
        node.script("shutdown --no-wall -c")
    node.rebootctl("apply")
    server.await_end(last)


def installation_keeps_the_machine_awake(server: Server) -> None:
    server.add_kernel("systemd-inhibit --list --what=sleep --no-legend > /run/lab-inhibitors", needs_reboot=False)
    server.update()
    assert "installing packages" in server.node.script("cat /run/lab-inhibitors")


def hidden_processes_are_no_all_clear(server: Server) -> None:
    said = server.node.script(
        "unshare --mount sh -c 'mount -t proc -o hidepid=2 proc /proc; runuser -u nobody -- rebootctl stale 2>&1; true'"
    )
    assert "cannot be inspected" in said, said


def program_that_outlives_its_init_script_is_named(server: Server) -> None:
    """Like a daemon that monit has started. The unit is what systemd makes of an init script."""
    start = "/bin/sh -c '/usr/local/bin/orphan infinity & true'"
    server.node.write(
        "/etc/systemd/system/watchdog.service",
        f"[Service]\nType=forking\nGuessMainPID=no\nKillMode=process\nRemainAfterExit=yes\nExecStart={start}\n",
    )
    said = server.node.script("""
        cp /bin/sleep /usr/local/bin/orphan; systemctl start watchdog; sleep 1
        rm /usr/local/bin/orphan; systemctl restart watchdog; rebootctl stale || true
    """)
    assert "a restart of watchdog.service would not renew it" in said, said
    # The clocks of a machine that had been suspended before all that. A node may not set clocks, so it inherits them.
    after_suspend = ("unshare", "--time", "--boottime=3600", "--fork", *way_in(server.node.leader))
    done = host.patiently(*after_suspend, "rebootctl", "stale", timeout=60)
    assert "a restart of watchdog.service would not renew it" in done.stdout, done
