"""What an admin types stops the fleet, or says what does: `halt` and `resume` reach every group of a machine, and
on a machine that takes turns with nobody they name the command for the others. When etcd has lost everything and is
set up again, the first machine that reboots does so without a failed request: the load balancer still knows the other.
A machine that vanishes with its slot keeps it until its cloud says that it is gone; then the fleet goes on, with another
one in its place, which says goodbye when it is switched off.
"""

import json
import shlex
from pathlib import Path

from lab import clouds, net
from lab.client import Client
from lab.fleet import Lab, each
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-kernel": Kind.REBOOT}
RATE = 50
SITE = """
server {
    listen 80 default_server;
    access_log off;
    location / { proxy_pass http://web; proxy_next_upstream off; proxy_connect_timeout 1s; }
}
"""
FEED = """
mkdir /etc/confd
cp -r /usr/share/lockkeeper/confd/conf.d /usr/share/lockkeeper/confd/templates /etc/confd
rm /etc/confd/conf.d/haproxy.toml /etc/nginx/sites-enabled/default
systemctl unmask --quiet nginx.service
systemctl enable --quiet --now lockkeeper-balancer.service
"""

INSTANCE = "i-0123456789abcdef0"
# Nothing here asks for the cloud's own addresses.
CLOUD = """
EC2_ENDPOINT=http://127.0.0.1:8092
AWS_DEFAULT_REGION=eu-central-1
AWS_EC2_METADATA_DISABLED=true
AWS_ACCESS_KEY_ID=lab
AWS_SECRET_ACCESS_KEY=lab
"""
ASK = """
mkdir -p /etc/lockkeeper/gone.d
ln -s /usr/share/lockkeeper/gone/aws /etc/lockkeeper/gone.d/aws
systemd-run --quiet --unit=clouds /usr/bin/python3 /usr/local/lib/clouds.py 8092
"""


def scenario(lab: Lab) -> None:
    front, first, second = lab.boot(["front", "web-1", "web-2"], members=1, with_workloads=False)
    webs = [first, second]
    lab.offer("1.0", PACKAGES)
    lab.install(webs, ["lockkeeper", *PACKAGES])
    lab.install([front])
    first.write("/etc/lockkeeper/conf.d/groups.toml", '[lock]\ngroup = ["rack-a", "db"]\n')
    each(webs, lambda node: node.write("/etc/lockkeeper/conf.d/drain.toml", '[drain]\nwait = "3s"\n'))
    # Nobody looks for updates by himself here, so nobody tells etcd of himself for that.
    each(webs, lambda node: lab.configure(node, group="db", interval="1h"))
    lab.configure(front, strategy="off", group="db", interval="1h")

    all_groups_of_a_machine(lab, first)
    from_a_machine_without_a_fleet(lab, front)
    etcd_set_up_anew(lab, front, first, second)
    one_is_replaced(lab, front, first, second)


def all_groups_of_a_machine(lab: Lab, node: Node) -> None:
    """Both are halted, and both go on."""
    node.rebootctl("halt", "--reason", "a sale")
    assert halted(lab) == {"db": "a sale", "rack-a": "a sale"}, halted(lab)
    said = node.rebootctl("status").stdout
    assert "`rebootctl resume --group rack-a`" in said, said
    node.rebootctl("reboot", "--now")
    assert node.rebootctl("healthy", "--wait", "1s", check=False).returncode == 1, "healthy before its reboot"
    node.rebootctl("healthy", "--wait", "1s", "--this-boot")
    node.rebootctl("cancel")
    until("it has left the queue", lambda: node.phase() == "steady", 30)
    node.rebootctl("resume")
    assert halted(lab) == {}, halted(lab)


def from_a_machine_without_a_fleet(lab: Lab, front: Node) -> None:
    """It refuses, and the command that it names does it."""
    for verb, then in (("halt --reason sale", {"db": "sale"}), ("resume", {})):
        refused = front.rebootctl(*verb.split(), check=False)
        assert refused.returncode == 1, (refused.returncode, refused.stdout, refused.stderr)
        command = refused.stderr.strip().split("For the fleet, run: ")[1]
        front.script(command.replace("…", "sale"))
        assert halted(lab) == then, (command, halted(lab))
    lab.say(f"from outside: {shlex.split(command)}")


def etcd_set_up_anew(lab: Lab, front: Node, first: Node, second: Node) -> None:
    """Nobody has told the new one of himself when the first machine goes."""
    front.write("/etc/nginx/conf.d/site.conf", SITE)
    front.script(FEED)
    both = {first.address, second.address}
    until("nginx is told of both", lambda: upstream(front) == both, 30)
    front.script("systemctl enable --quiet --now nginx.service")
    # An agent that has not read etcd since a `resume` would put that halt back.
    each([front, first, second], Node.status)
    front.script("systemctl stop etcd; rm -r /var/lib/etcd/default; systemctl start etcd")
    until("etcd is there, and empty", lab.etcd.healthy, 30)
    lab.offer("2.0", PACKAGES)
    with Client(lab.net, front.address, 80, RATE) as client:
        first.look()
        lab.wait_updated([first], "2.0", PACKAGES, 150, group="db")
        until("both are in service", lambda: upstream(front) == both, 60)
    lab.say(f"etcd set up again: {client.told()}")
    assert client.failed == 0, client.failures
    wanted = {f"/service/{node.id}": "in-service" for node in (first, second)}
    # The second one asks with its next lease whether it is still known.
    until("both have told of themselves", lambda: lab.etcd.keys("/service/") == wanted, 60)


def one_is_replaced(lab: Lab, front: Node, first: Node, second: Node) -> None:
    """It vanishes with the slot, which is free when its cloud says so; who takes its place says goodbye at its end."""
    # So often is looked for who is missing: every five seconds.
    first.write("/etc/lockkeeper/conf.d/fleet.toml", '[fleet]\nforget_after = "20s"\n')
    first.write("/etc/lockkeeper/hooks.conf", CLOUD, 0o600)
    first.write("/usr/local/lib/clouds.py", Path(clouds.__file__).read_text(), 0o755)
    first.script(ASK + "systemctl reload lockkeeperd")
    second.write("/var/lib/cloud/data/instance-id", f"{INSTANCE}\n")
    second.run("systemctl", "restart", "lockkeeperd")
    until("etcd knows the instance", lambda: INSTANCE in lab.etcd.keys("/nodes/")[f"/nodes/{second.id}"], 30)
    second.rebootctl("reboot", "--now")
    until("it has the slot", lambda: holders(lab) == [second.id], 30, 0.05)
    second.power_cut()
    # As a minute later.
    front.run("env", "ETCDCTL_API=3", "etcdctl", "del", f"/lockkeeper/v1/alive/{second.id}")

    moved = f"{net.PREFIX}.200"
    first.script(f"ip address flush dev host0; ip address add {moved}/24 dev host0")
    [third] = lab.boot(["web-3"], members=0, with_workloads=False)
    lab.install([third], ["lockkeeper", *PACKAGES])
    lab.configure(third, group="db", interval="1h")
    third.run("systemctl", "enable", "--quiet", "--now", "lockkeeper-leave.service")
    third.rebootctl("reboot", "--now")
    until("load balancers have the new address", lambda: moved in upstream(front), 60, 0.3, lambda: upstream(front))
    until("the cloud was asked twice", lambda: asked(first, "running") >= 2, 60)
    assert holders(lab) == [second.id], "an instance that runs keeps its slot"
    state = json.loads(first.path(str(clouds.STATE)).read_text())
    first.write(str(clouds.STATE), json.dumps(state | {"instance": "terminated"}))
    until("the next one reboots", lambda: third.boot_id is None, 60, 0.02, lambda: third.explain())
    assert f"/nodes/{third.id}" in lab.etcd.keys("/nodes/"), "a reboot is no goodbye"
    lab.wait_updated([third], "2.0", PACKAGES, 90, group="db")
    said = front.run("rebootctl", "history", "--group", "db", "--endpoint", lab.etcd.endpoints[0]).stdout
    assert f"EC2 has terminated {INSTANCE}" in said, said
    until("the old one is forgotten", lambda: f"/nodes/{second.id}" not in lab.etcd.keys("/nodes/"), 30)

    # Whoever removes the package has no `rebootctl` afterwards.
    first.write("/etc/lockkeeper/conf.d/drain.toml", '[drain]\nwait = "1m"\n')
    first.run("systemctl", "reload", "lockkeeperd")
    first.rebootctl("reboot", "--now")
    until("it drains", lambda: first.phase() == "draining", 60, 0.1, lambda: first.explain())
    assert holders(lab) == [first.id]
    first.script("DEBIAN_FRONTEND=noninteractive apt-get -qy remove lockkeeper")
    assert holders(lab) == [] and f"/nodes/{first.id}" not in lab.etcd.keys("/nodes/")

    # The lock is out of reach in the first seconds of the shutdown.
    route, unit = f"prohibit {front.address}", "systemd-run --quiet --remain-after-exit -p After=network.target"
    third.script(f"ip route add {route}; {unit} -p 'ExecStop=/bin/sh -c \"sleep 8; ip route del {route}\"' true")
    third.stop()
    left = lab.etcd.keys("/")
    assert not [key for key in left if third.id in key and "/history/" not in key], left


def holders(lab: Lab) -> list[str]:
    """Who has a slot."""
    return [holder["node"] for holder in lab.etcd.slots("db")["holders"]]


def asked(node: Node, state: str) -> int:
    """How often the cloud has said that the instance is so."""
    text = node.read(str(clouds.STATE)) or '{"log": []}'
    return json.loads(text)["log"].count(f"{INSTANCE} {state}")


def halted(lab: Lab) -> dict[str, str]:
    """Which groups are halted, and why."""
    halts = {group: lab.etcd.slots(group).get("halt") for group in ("db", "rack-a", "default")}
    return {group: halt["reason"] for group, halt in halts.items() if halt}


def upstream(front: Node) -> set[str]:
    """The addresses that nginx is to send requests to."""
    path = front.path("/etc/nginx/conf.d/lockkeeper.conf")
    lines = path.read_text(encoding="ascii").splitlines() if path.exists() else []
    return {line.split()[1].split(":")[0] for line in lines if line.startswith("    server ")}
