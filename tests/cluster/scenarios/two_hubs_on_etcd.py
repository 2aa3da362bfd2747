"""Two hubs on one etcd, each behind nginx with a certificate from a CA, under one name. The hub that has granted a slot is
killed in the middle of that update, and the fleet goes on, one machine at a time. A machine that uses etcd directly obeys
a freeze that was set through a hub, and the other way round.
"""

import shutil
from datetime import UTC, datetime, timedelta

from lab import hubs
from lab.fleet import CONFIG, Lab, cycle_paused, each, wait_until_paused
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-app": Kind.SERVICE}
NAME = "hub.example.com"
CERTIFICATES = f"""
cd /etc/nginx
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=CA -keyout ca.key -out ca.pem
openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hub -addext subjectAltName=DNS:{NAME} -keyout hub.key |
    openssl x509 -req -CA ca.pem -CAkey ca.key -copy_extensions copy -out hub.pem
"""
PROXY = """
server {
    listen 8443 ssl;
    ssl_certificate hub.pem;
    ssl_certificate_key hub.key;
    client_max_body_size 4m;
    location / { proxy_pass http://127.0.0.1:3333; }
}
"""


def scenario(lab: Lab) -> None:
    [direct] = lab.boot(["web-3"], members=1, with_workloads=False)
    webs = lab.boot(["web-1", "web-2"], members=0, with_workloads=False)
    pair = lab.boot(["hub-1", "hub-2"], members=0, with_workloads=False, fresh=True)
    nodes = [*webs, direct]
    lab.offer("1.0", PACKAGES)
    lab.install(nodes, PACKAGES)
    printed = set_up_hubs(lab, *pair)
    for node in webs:
        node.write("/etc/hosts", node.read("/etc/hosts") + "".join(f"{hub.address} {NAME}\n" for hub in pair))
        node.write("/etc/host.conf", "multi on\n")
        node.write("/root/ca.pem", pair[0].read("/etc/nginx/ca.pem"))
        hubs.join(node, printed, "--cacert", "/root/ca.pem")
    direct.write(CONFIG, hubs.SHORT_TIMES)
    mistyped = direct.rebootctl("join", "--endpoint", f"{lab.etcd.endpoints[0]},http://127.0.0.1:2397").stdout
    assert "Warning: an endpoint leads to no member" in mistyped and "127.0.0.1:2397" in mistyped, mistyped
    assert "Warning: an endpoint" not in direct.rebootctl("join", "--endpoint", *lab.etcd.endpoints).stdout

    today = datetime.now(UTC).date()
    webs[0].rebootctl("config", "set", "freeze", f"{today - timedelta(1)}..{today + timedelta(2)}", "--fleet")
    direct.rebootctl("config", "set", "window", "any", "--fleet")
    each(nodes, Node.status)
    lab.offer("2.0", PACKAGES)
    each(nodes, Node.look)
    until("all are frozen", lambda: all(node.explain()["verdict"]["code"] == "frozen" for node in nodes), 90, 0.5, direct.explain)
    direct.rebootctl("halt", "--reason", "web-1 is first")
    webs[0].rebootctl("config", "unset", "freeze", "--fleet")
    until("web-1 waits", lambda: lab.etcd.group("default")[1], 60)
    with cycle_paused(webs[0]):
        webs[0].rebootctl("resume")
        wait_until_paused(webs[0])
        each(nodes, Node.status)
        [granted] = [hub for hub in pair if "granted a slot" in hub.journal("-u", "lockkeeper-hub.service")]
        granted.power_cut()
        lab.say(f"{granted.name} is off, while web-1 holds the slot that it has granted")
    hubs.one_at_a_time(nodes, "2.0", PACKAGES)
    until("the slot is free", lambda: not lab.etcd.slots()["holders"], 60)


def set_up_hubs(lab: Lab, first: Node, second: Node) -> str:
    """Returns the administrator's join command."""
    each([first, second], lambda node: hubs.install(node, lab.deb))
    hubs.run(first, "init", "--address", f"https://{NAME}:8443")
    config = first.read("/etc/lockkeeper-hub/hub.toml").replace('"embedded"', '"etcd"')
    first.write("/etc/lockkeeper-hub/hub.toml", f'{config}\n[etcd]\nendpoints = ["{lab.etcd.endpoints[0]}"]\n')
    first.script(f"systemctl restart lockkeeper-hub; lockkeeper-hub backup /root/hub.tar; {CERTIFICATES}")
    for path in ("/root/hub.tar", "/etc/nginx/hub.pem", "/etc/nginx/hub.key"):
        shutil.copy(first.path(path), second.path(path))
    lab.say(hubs.run(second, "restore", "/root/hub.tar"))
    for node in (first, second):
        node.write("/etc/nginx/conf.d/hub.conf", PROXY)
        node.script("rm -f /etc/nginx/sites-enabled/default; systemctl unmask nginx; systemctl start nginx")
    return hubs.run(second, "init", "--admin")
