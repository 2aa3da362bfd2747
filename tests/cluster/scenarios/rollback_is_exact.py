"""A bad update of Debian's nginx, Redis, OpenSSH, ca-certificates and libc6 is rolled back without a trace, on a server
that its administrator has changed in many ways. The archive has only the newest versions. The good update afterwards
keeps every edit, no user can read saved secrets, and a rollback leaves data alone that was there before.
"""

from lab.fleet import Lab
from lab.node import Node
from lab.real_packages import COMMON_UPDATES, Deb
from lab.server import Server

SECRET = "token-7f3a9c"
HABITS = f"""
# Edited conffiles, two of them with secrets.
sed -i 's|^http {{|&\\n\\tserver {{ listen 8090; return 200 "shop"; }} # {SECRET}|' /etc/nginx/nginx.conf
chmod 600 /etc/nginx/nginx.conf
echo 'masterauth {SECRET}' >> /etc/redis/redis.conf
# An edited file that ucf manages, a deleted conffile, and one that is a link.
echo 'MaxAuthTries 2' >> /etc/ssh/sshd_config
rm /etc/nginx/koi-win
mv /etc/nginx/fastcgi_params /srv/fastcgi_params
ln -s /srv/fastcgi_params /etc/nginx/fastcgi_params
# Overrides, with and without dpkg's knowledge.
dpkg-statoverride --update --add root adm 2750 /usr/bin/redis-benchmark
chmod 700 /usr/bin/ssh-keyscan
# A diverted program.
dpkg-divert --local --rename --divert /usr/bin/scp.real /usr/bin/scp
printf '#!/bin/sh\\nexec scp.real -p "$@"\\n' > /usr/bin/scp
chmod 755 /usr/bin/scp
setcap cap_net_bind_service+ep /usr/bin/redis-cli
setfattr -n user.audited -v yes /usr/sbin/nginx /etc/nginx/mime.types
# A distrusted certificate, and a mark.
sed -i '0,\\|^mozilla/|s||!&|' /etc/ca-certificates.conf
update-ca-certificates
apt-mark auto redis-server
systemctl reload nginx
"""
EDITS = """
cd /etc
cat nginx/nginx.conf redis/redis.conf ssh/sshd_config /srv/fastcgi_params /usr/bin/scp
stat -c '%N %A %U:%G' nginx/nginx.conf nginx/fastcgi_params /usr/bin/redis-benchmark
test ! -e nginx/koi-win
curl -sS localhost:8090
"""
REFUSED_BY_NGINX = {"nginx-common": {"/etc/nginx/conf.d/tuning.conf": "no_such_directive on;\n"}}
# The update replaces the first of these files, and does not touch the second.
EDITED_LATER = ["/etc/nginx/proxy_params", "/etc/issue"]
EDIT_LATER = "#!/bin/sh\n" + "".join(f"echo '# edited after the installation' >> {path}\n" for path in EDITED_LATER)
ON_FAILURE = "/etc/lockkeeper/hooks.d/on-failure/edit"
# After a failed script, lockkeeper would go on to install the other updates while the machine is being compared.
PRE_LOCK = "/etc/lockkeeper/hooks.d/pre-lock/only-with-nginx"
ONLY_WITH_NGINX = "#!/bin/sh\ngrep -q '\"nginx\"'\n"
# Prints the files that contain the secret, as they are or as packages.
FIND_SECRET = f"""
find /var/lib/lockkeeper* /var/cache /var/tmp /tmp -type f -readable 2>/dev/null | while read -r file; do
    case $file in *.deb) dpkg-deb --fsys-tarfile "$file" ;; *) cat "$file" ;; esac | grep -qa {SECRET} && echo "$file"
done
true
"""
ACCOUNTS = ["/etc/passwd*", "/etc/group*", "/etc/shadow*", "/etc/gshadow*"]


def scenario(lab: Lab) -> None:
    server = Server(lab, "web-server")
    node, packages = server.node, server.packages
    node.script("! command -v dpkg-repack && ! ls /var/cache/apt/archives/*.deb")
    node.script(HABITS)
    edits = node.script(EDITS)

    updates = packages.updates_of(COMMON_UPDATES)
    nginx = [updates[name] for name in packages.with_siblings(["nginx"])]
    lab.say(f"updates: {', '.join(f'{name} {deb.version}' for name, deb in updates.items())}")
    bad_update(server, updates | packages.raised(nginx, 2, REFUSED_BY_NGINX))
    assert node.script(EDITS) == edits

    server.offer(updates | packages.raised(nginx, 3))
    server.update()
    assert node.script(EDITS) == edits, "the good update has lost an edit"
    assert "\n!mozilla/" in node.read("/etc/ca-certificates.conf")
    node.path(PRE_LOCK).unlink()
    lab.say("the good update has kept every edit")

    foreign_data_survives(server, updates["redis-tools"])


def bad_update(server: Server, updates: dict[str, Deb]) -> None:
    """The new nginx comes with a conffile that no nginx accepts. Two files are edited before the rollback begins."""
    node = server.node
    server.offer(updates)
    server.stage()
    assert node.status()["staged"], node.status()
    assert not readable_secrets(node), "staging has exposed secrets"

    node.write(ON_FAILURE, EDIT_LATER, 0o755)
    node.write(PRE_LOCK, ONLY_WITH_NGINX, 0o755)
    before = server.capture()
    server.begin_cycle()
    server.await_cycle("rolled-back")
    server.assert_were_installed(deb for deb in updates.values() if deb.name != "nginx")
    before.assert_restored(*EDITED_LATER)
    explanation = " ".join(verdict["text"] for verdict in node.verdicts())
    for path in EDITED_LATER:
        assert node.read(path).endswith("# edited after the installation\n"), path
        assert path in explanation, f"that {path} stays is not reported"
    node.path(ON_FAILURE).unlink()
    [reason] = [denial["reason"] for denial in node.state()["denied"].values()]
    assert "no_such_directive" in reason and len(reason.splitlines()) <= 5, reason
    node.script("systemctl is-active nginx; systemctl is-active redis-server; systemctl is-active ssh")
    assert not readable_secrets(node), "the rollback has exposed secrets"
    server.lab.say(f"rolled back exactly: {reason}")


def readable_secrets(node: Node) -> str:
    """The files in which an unprivileged user finds the secret."""
    return node.run("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "sh", "-c", FIND_SECRET).stdout


def foreign_data_survives(server: Server, redis_tools: Deb) -> None:
    """A Redis that is not from a package has its data where a purge of redis-tools deletes it. A bad update adds that package."""
    node, repo = server.node, server.lab.repo
    repo.custom("lab-app", "1.0")
    repo.publish()
    node.script("apt-get -qq update; apt-get -qq install lab-app; dpkg --purge redis-server redis-tools; userdel redis || true")
    node.write("/var/lib/redis/dump.rdb", "data")
    node.write("/etc/redis/own.conf", "settings")

    server.offer({"redis-tools": redis_tools})
    repo.custom("lab-app", "2.0", fields="Recommends: redis-tools\n")
    repo.publish()
    server.reject("lab-app")
    before = server.capture()
    server.begin_cycle()
    server.await_cycle("rolled-back")
    server.assert_were_installed([redis_tools])
    assert node.read("/var/lib/redis/dump.rdb") == "data"
    # The new user stays, because it owns files.
    before.assert_restored(*ACCOUNTS)
    assert not node.script("find /var/lib /var/log /etc -nouser -o -nogroup")
    server.lab.say("data that was there before a new package has survived its removal")
