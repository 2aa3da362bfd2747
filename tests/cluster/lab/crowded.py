"""A crowded Debian 12 server, as one person runs it: a shop on Apache, PHP-FPM and PostgreSQL, mail with Postfix and Dovecot,
ufw beside nftables.service, fail2ban, and programs under pm2, Supervisor and cron.

    server = CrowdedServer(lab)
    server.add_raised("apache2")
    server.update()
    server.assert_all_works()
"""

from __future__ import annotations

import contextlib
import imaplib
import os
import shutil
import smtplib
import socket
import subprocess
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

from . import host
from .base import CACHE
from .fleet import Lab
from .node import Node
from .real_packages import RealPackages
from .single import SingleServer
from .ssh_server import SSH_OPTIONS
from .wait import PATIENCE, until

PM2_VERSION = "7.1.4"
USER = "app"
# PostgreSQL listens on all addresses, and only ufw keeps it private.
PRIVATE_PORT = 5432
API_PORT = 3000
# The programs that come back at a boot: under Supervisor, saved in pm2, and from cron's @reboot.
QUEUE, BOT, API, WATCHER = "/srv/jobs.py", "/srv/bot.js", "/srv/api.js", "/srv/watcher.pl"
PROGRAMS = {QUEUE: USER, BOT: USER, API: USER, WATCHER: "root"}
# Only the queue loads it.
LIBRARY, LIBRARY_FILE = "lab-libqueue", "/usr/lib/lab-libqueue/libqueue.so"
IDLE_SCRIPT = "setInterval(() => {}, 1000);\n"
UNITS = "apache2 cron dovecot fail2ban nftables php8.2-fpm pm2-app postfix@- postgresql@15-main ssh supervisor ufw"
FILES = {
    "/var/www/html/order.php": """<?php
$db = pg_connect("dbname=shop");
echo pg_fetch_result(pg_query($db, "INSERT INTO orders (item) VALUES ('lock') RETURNING id"), 0, 0);
""",
    "/etc/postgresql/15/main/conf.d/listen.conf": "listen_addresses = '*'\n",
    "/etc/dovecot/conf.d/99-local.conf": "mail_location = maildir:~/Maildir\ndisable_plaintext_auth = no\n",
    "/etc/fail2ban/jail.d/local.conf": "[DEFAULT]\nbackend = systemd\n[postfix]\nenabled = true\nbanaction = nftables\n",
    # Otherwise nftables.service may flush ufw's rules at a boot.
    "/etc/systemd/system/ufw.service.d/order.conf": "[Unit]\nAfter=nftables.service\n",
    "/etc/supervisor/conf.d/queue.conf": f"[program:queue]\ncommand={QUEUE}\nuser={USER}\nstopasgroup=true\n",
    "/etc/cron.d/site": f"@reboot root {WATCHER}\n* * * * * www-data /srv/report.sh\n",
    BOT: IDLE_SCRIPT,
    API: f"require('http').createServer((_, response) => response.end('api')).listen({API_PORT});\n",
}
SCRIPTS = {
    # Its pool replaces each worker after a few tasks.
    QUEUE: f"""#!/usr/bin/python3
import ctypes, multiprocessing, time
ctypes.CDLL("{LIBRARY_FILE}")
with multiprocessing.Pool(2, maxtasksperchild=8) as pool:
    while True:
        pool.map(time.sleep, [5, 5])
""",
    WATCHER: "#!/usr/bin/perl\nsleep 1 while 1;\n",
    "/srv/report.sh": "#!/bin/sh\npsql -qd shop -c 'INSERT INTO reports SELECT count(*) FROM orders, pg_sleep(3)' > /dev/null 2>&1\n",
}
SET_UP = f"""
ln -s ../lib/node_modules/pm2/bin/pm2 /usr/local/bin/pm2
echo {USER}:{{password}} | chpasswd
chown -R {USER}: /home/{USER}
a2enmod -q proxy_fcgi setenvif
a2enconf -q php8.2-fpm
postconf myhostname=server.example.com mydestination=example.com,localhost home_mailbox=Maildir/ smtpd_peername_lookup=no
runuser -u postgres -- psql -q -c 'CREATE USER "www-data"' -c 'CREATE DATABASE shop OWNER "www-data"'
runuser -u www-data -- psql -qd shop -c 'CREATE TABLE reports (orders int); CREATE TABLE orders (id serial, item text)' \\
    -c "INSERT INTO orders (item) SELECT md5(n::text) FROM generate_series(1, 10000) n"
for port in 22 25 80 143 {API_PORT}; do ufw allow $port/tcp; done
ufw --force enable
systemctl enable -q nftables
runuser -l {USER} -c 'pm2 start {BOT} && pm2 start {API} -i 2 && pm2 save && pm2 kill'
pm2 startup systemd -u {USER} --hp /home/{USER}
"""


class Crowd:
    """The services, on a node whose base has `base.CROWDED`, and their users."""

    def __init__(self, lab: Lab, node: Node) -> None:
        """Writes their files, before the node's first boot."""
        self.lab, self.node = lab, node
        self._password = os.urandom(8).hex()
        self._key = lab.dir / f"ssh-key-{node.name}"
        host.command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._key)
        shutil.copytree(_pm2(), node.path("/usr/local/lib/node_modules"), symlinks=True)
        for path, text in (FILES | SCRIPTS).items():
            node.write(path, text, 0o755 if path in SCRIPTS else 0o644)
        host.command("chroot", node.root, "useradd", "--create-home", "--shell=/bin/bash", USER)
        node.write(f"/home/{USER}/.ssh/authorized_keys", Path(f"{self._key}.pub").read_bytes(), 0o600)

    def set_up_services(self) -> None:
        """Ends with a reboot, so that everything starts as it does at any later boot."""
        node = self.node
        until("PostgreSQL is ready", lambda: node.run("pg_isready", check=False).returncode == 0)
        node.script(SET_UP.format(password=self._password), timeout=120 * PATIENCE)
        node.stop()
        node.start()
        node.wait_up(120)

    def library(self) -> bytes:
        """Returns a working content for `LIBRARY_FILE`."""
        [zlib] = self.node.path("/usr/lib").glob("*-linux-gnu/libz.so.1")
        return zlib.read_bytes()

    def order(self) -> int:
        """Places an order through Apache, PHP-FPM and PostgreSQL, and returns its number."""
        status, body = self.lab.net.http(self.node.address, 80, "/order.php", timeout=10)
        if status != 200 or not body.isdigit():
            raise OSError(f"the shop answers {status}: {body[:200]!r}")
        return int(body)

    def send_mail(self) -> None:
        """Hands a message for the user to Postfix."""
        connect = self._connect

        class Client(smtplib.SMTP):
            def _get_socket(self, *_: object) -> socket.socket:
                return connect(25)

        with Client(self.node.address, local_hostname="client.example.org") as client:
            client.sendmail("customer@example.org", f"{USER}@example.com", "Subject: an order\n\nOne lock, please.\n")

    def count_mail(self) -> int:
        """The number of messages that Dovecot shows to the user."""
        connect = self._connect

        class Client(imaplib.IMAP4):
            def _create_socket(self, *_: object) -> socket.socket:
                return connect(143)

        try:
            with Client() as client:
                client.login(USER, self._password)
                return int(client.select()[1][0])
        except imaplib.IMAP4.error as error:
            raise OSError(f"IMAP: {error}") from error

    def ban(self, address: str, jail: str = "sshd", verb: str = "banip") -> None:
        """Has fail2ban ban an address, or lift that with `unbanip`. The jail `sshd` uses iptables, and `postfix` nftables."""
        self.node.run("fail2ban-client", "set", jail, verb, address)

    def as_user(self, commands: str) -> str:
        """Runs shell commands in a login over SSH, which then ends."""
        return host.command(*self._ssh("-n"), commands, timeout=60 * PATIENCE).stdout

    @contextlib.contextmanager
    def idle_login(self) -> Iterator[None]:
        """The user is logged in with a terminal, at a shell's prompt, and has another idle shell in tmux."""
        self.as_user("tmux has-session -t idle 2> /dev/null || tmux new-session -d -s idle")
        with subprocess.Popen(self._ssh("-tt"), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as ssh:
            try:
                until("the user is logged in", lambda: "pts/" in self.node.enter("loginctl", "list-sessions").stdout, 20)
                yield
            finally:
                ssh.kill()

    @contextlib.contextmanager
    def traffic(self) -> Iterator[Counter[str]]:
        """Customers order and write, the user reads mail, and bans come and go. Yields how often each has succeeded."""
        done: Counter[str] = Counter()
        end = threading.Event()

        def change_bans() -> None:
            step = done["change_bans"]
            self.ban(f"192.0.2.{step // 4 % 200 + 1}", ("sshd", "postfix")[step % 2], ("banip", "unbanip")[step // 2 % 2])

        def repeat(action: Callable[[], object], pause: float) -> None:
            while not end.wait(pause):
                # Services restart, and the machine reboots.
                with contextlib.suppress(OSError, host.CommandFailed, subprocess.TimeoutExpired):
                    action()
                    done[action.__name__] += 1

        pauses = {self.order: 0.5, self.send_mail: 3, self.count_mail: 5, change_bans: 7}
        threads = [threading.Thread(target=repeat, args=item, daemon=True) for item in pauses.items()]
        for thread in threads:
            thread.start()
        try:
            yield done
        finally:
            end.set()
            for thread in threads:
                thread.join()

    def _connect(self, port: int) -> socket.socket:
        connection = self.lab.net.socket()
        try:
            connection.settimeout(5 * PATIENCE)
            connection.connect((self.node.address, port))
        except OSError:
            connection.close()
            raise
        return connection

    def _ssh(self, flag: str) -> list[str]:
        options = [f"-o{option}" for option in (*SSH_OPTIONS, f"UserKnownHostsFile={self.lab.dir}/known-hosts")]
        ssh = ["ssh", flag, "-F", "/dev/null", "-i", str(self._key), *options, f"{USER}@{self.node.address}"]
        return ["nsenter", f"--net={self.lab.net.path}", *ssh]


class CrowdedServer(SingleServer, Crowd):
    """The server, booted and at work. `settings`: more keys for lockkeeper. `disk_megabytes`: the size of its root file system."""

    def __init__(self, lab: Lab, settings: str = "", disk_megabytes: int | None = None) -> None:
        self.packages = RealPackages("crowded", lab.say)
        lab.repo.pose_as_debian("bookworm")
        node = lab.node("server", "crowded")
        SingleServer.__init__(self, lab, node)
        Crowd.__init__(self, lab, node)
        self._raised: Counter[str] = Counter()
        if disk_megabytes:
            node.move_to_ext4(disk_megabytes)
        node.start()
        node.wait_up(120)
        self.add_library()
        self.init([LIBRARY], settings)
        self.set_up_services()
        self.assert_all_works()

    def add_library(self, is_broken: bool = False) -> None:
        """Adds a new version of the queue's library to the archive."""
        content = self.library().replace(b"libc.so.6", b"libx.so.6" if is_broken else b"libc.so.6")
        self.lab.repo.files(LIBRARY, self.next_version(), {LIBRARY_FILE: content})

    def add_raised(self, name: str) -> str:
        """Adds the real package and its siblings to the archive, in a version in which all programs differ. Returns that."""
        self._raised[name] += 1
        debs = self.packages.raised([self.packages.installed[one] for one in self.packages.with_siblings([name])], self._raised[name])
        for deb in debs.values():
            self.lab.repo.add(deb.file)
        return debs[name].version

    def assert_all_works(self) -> None:
        """Every service does its work, as seen from outside; the programs run, and the firewall blocks."""
        trouble = [""]

        def succeeds(action: Callable[[], object]) -> bool:
            try:
                return action() is not False
            except OSError as error:
                trouble[0] = repr(error)
                return False

        def wait(what: str, action: Callable[[], object]) -> None:
            until(what, lambda: succeeds(action), 20, 0.2, lambda: f"{trouble[0]}\n{self.processes()}")

        wait(
            "all units are active",
            lambda: set(self.node.enter("systemctl", "is-active", *UNITS.split(), check=False).stdout.split()) == {"active"},
        )
        wait("the shop takes an order", lambda: self.order() > 10000)
        wait("the API answers", lambda: self.lab.net.http(self.node.address, API_PORT, "/") == (200, b"api"))
        wait("Dovecot answers", self.count_mail)
        before = self.count_mail()
        wait("Postfix takes a message", self.send_mail)
        wait("the message arrives", lambda: self.count_mail() > before)
        wait("the programs run", lambda: all(map(self.pids, PROGRAMS)) and len(self.pids(QUEUE)) > 1)
        assert self.is_blocked(PRIVATE_PORT), "the firewall is gone: PostgreSQL can be reached from outside"


def _pm2() -> Path:
    """A directory `node_modules` with pm2, fetched once with npm."""
    modules = CACHE / f"pm2-{PM2_VERSION}"
    if not modules.is_dir():
        with tempfile.TemporaryDirectory(dir=CACHE) as work:
            flags = ["--silent", "--ignore-scripts", "--no-audit", "--no-package-lock", f"--prefix={work}"]
            host.command("npm", "install", *flags, f"pm2@{PM2_VERSION}", timeout=600)
            # Another lab may have been faster.
            with contextlib.suppress(OSError):
                Path(work, "node_modules").rename(modules)
    return modules
