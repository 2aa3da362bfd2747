"""What `apt-get upgrade` would install on a machine as people have it, lockkeeper installs or names: with a hook that
writes into /var, a proxy that a script finds, a disc among the sources, a preferred release and a package on hold; with a
script that needs the network, a disk that an update fills, and without logind. What it cannot work with, it names:
changes that nobody has committed, a moved folder, a root that forgets.
"""

import json

from lab import repo
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-tool": Kind.PLAIN, "lab-kernel": Kind.REBOOT}
STATE = "/var/lib/lockkeeper"
EXECUTOR = "/var/lib/lockkeeper-executor"
DROP_IN = "/etc/lockkeeper/conf.d/window.toml"
# As auto-apt-proxy does it: who sees no routes finds another proxy.
PROXY = '#!/bin/sh\n[ -n "$(ip route)" ] && echo DIRECT || echo http://127.0.0.1:1\n'
APT = """
APT::Update::Post-Invoke { "date > /var/lib/apt-stamp"; };
APT::Default-Release "lab";
Acquire::http::Proxy-Auto-Detect "/usr/local/sbin/find-proxy";
Acquire::IndexTargets::deb::Contents-deb { MetaKey "$(COMPONENT)/Contents-$(ARCHITECTURE)"; ShortDescription "Contents";
  Description "Contents"; };
"""
DISC = "deb cdrom:[Debian GNU/Linux 12.0.0 _Bookworm_ - Official amd64]/ bookworm main\n"
FETCH = f"curl -fsS {repo.URL}/dists/lab/InRelease -o /var/lib/lab-fetched"
FILL = f"cat /dev/zero > {STATE}/ballast || true"


def scenario(lab: Lab) -> None:
    node = lab.single(PACKAGES)
    for name in ("lab-net", "lab-held"):
        lab.repo.custom(name, "1.0")
    lab.repo.publish()
    node.write("/usr/local/sbin/find-proxy", PROXY, 0o755)
    node.write("/etc/apt/apt.conf.d/90people", APT)
    node.write("/etc/apt/sources.list", DISC)
    node.script("apt-get -q update >&2 || true; apt-get -qy install lab-net lab-held >&2; apt-mark hold lab-held >&2")

    lab.configure(node, "off", interval="10m")
    lab.repo.custom("lab-net", "2.0", postinst=FETCH)
    lab.repo.custom("lab-held", "2.0")
    lab.offer("2.0", {"lab-tool": Kind.PLAIN})
    compare(node)
    full_disk(lab, node)
    without_logind(lab, node)
    moved_folder(lab, node)
    closed_file(lab, node)
    time_zone(lab, node)
    uncommitted(lab, node)
    forgetful(lab, node)


def compare(node: Node) -> None:
    """Whatever apt would install is planned, and what it keeps back is named."""
    node.look()
    status = node.status()
    assert status["staged"], status
    planned = {package["name"] for package in status["staged"]["packages"]}
    kept = {package["name"]: package["code"] for package in status["kept_back"]}
    node.script("apt-get -q update >&2 || true")
    said = node.script("apt-get -s upgrade").splitlines()
    by_hand = {line.split()[1] for line in said if line.startswith("Inst ")}
    assert by_hand and by_hand == planned, (by_hand, planned, kept)
    assert kept == {"lab-held": "held"}, kept


def full_disk(lab: Lab, node: Node) -> None:
    """An update fills the disk that the agent writes to: the machine is back in service, and says what is full."""
    lab.repo.custom("lab-tool", "3.0", postinst=FILL)
    lab.repo.publish()
    node.script(
        f"systemctl stop lockkeeperd; cp -a {STATE} /run/state; mount -t tmpfs -o size=512k,mode=750 tmpfs {STATE};"
        f"chown lockkeeper: {STATE}; cp -a /run/state/. {STATE}/"
    )
    lab.configure(node, "reboot", interval="10m")
    agent = node.main_process("lockkeeperd.service")
    node.look()
    done = lambda: on(node, "3.0", ["lab-tool"]) and node.status()["phase"] == "steady"  # noqa: E731
    until("it is updated and in service", done, 60, seen=node.status)
    assert node.versions(["lab-net"]) == {"lab-net": "2.0"}, node.versions(["lab-net"])
    assert node.path("/var/lib/lab-fetched").exists()
    assert node.main_process("lockkeeperd.service") == agent, "the agent ended"
    node.script(
        f"systemctl stop lockkeeperd; rm {STATE}/ballast; rm -r /run/state; cp -a {STATE} /run/state; umount -l {STATE};"
        f"cp -a /run/state/. {STATE}/"
    )
    lab.say("a full disk kept no machine out of service")


def without_logind(lab: Lab, node: Node) -> None:
    """A machine without logind reboots by systemd."""
    boot = node.boot_id
    node.script("systemctl mask --now systemd-logind.service >&2")
    lab.offer("4.0", PACKAGES)
    lab.configure(node, "reboot", interval="10m")
    node.look()
    until("it has rebooted", lambda: node.boot_id not in (None, boot), 60, seen=node.explain)
    node.wait_up()
    lab.wait_updated([node], "4.0", PACKAGES)
    node.script("systemctl unmask systemd-logind.service >&2; systemctl start systemd-logind.service")
    lab.say("a machine without logind was rebooted")


def moved_folder(lab: Lab, node: Node) -> None:
    """The executor's folder is on another disk, by a link."""
    node.script(f"systemctl stop lockkeeper-executor; mv {EXECUTOR} /srv/moved; ln -s /srv/moved {EXECUTOR}")
    said = node.rebootctl("check", check=False)
    assert said.returncode != 0 and "is a symlink" in said.stderr, said
    assert "is a symlink" in node.explain()["verdict"]["text"], node.explain()
    commands = next(f for f in findings(node) if f["code"] == "folder-moved")["commands"]
    node.script("\n".join(commands))
    node.look()
    lab.say("a moved folder was named, and its cure cures")


def closed_file(lab: Lab, node: Node) -> None:
    """A file that the agent cannot read leaves the last good configuration in force, after a restart, too."""
    node.write(DROP_IN, 'reboot.fast = "never"\n', 0o600)
    checked = node.rebootctl("config", "check", check=False)
    assert checked.returncode == 3 and f"chmod 644 {DROP_IN}" in checked.stderr, checked
    node.run("systemctl", "restart", "lockkeeperd.service")
    problem = until("status names the file", lambda: node.status()["config_problem"], 20)
    assert DROP_IN in problem and "stays in force" in problem, problem
    node.script(f"rm {DROP_IN}; systemctl reload lockkeeperd")
    until("the fixed configuration is in force", lambda: not node.status()["config_problem"], 20)
    lab.say("a file that cannot be read took no agent away")


def time_zone(lab: Lab, node: Node) -> None:
    """Another time zone counts at once, and brings no edit into force that was not reloaded."""
    node.write(DROP_IN, '[[window]]\nstart = "02:00"\nlength = "1h"\n')
    node.script("timedatectl set-timezone UTC; systemctl reload lockkeeperd")
    window = lambda: node.status()["window"]  # noqa: E731
    before = until("there is a window", lambda: window() != "always open" and window(), 20)
    node.write(DROP_IN, "")
    node.script("timedatectl set-timezone Asia/Kolkata")
    until("the window has moved", lambda: window() != before, 20, seen=window)
    assert window() != "always open" and "were changed" in node.status()["config_problem"], node.status()


def uncommitted(lab: Lab, node: Node) -> None:
    """etckeeper waits for somebody to commit what is new in /etc: the machine stays in service until then."""
    node.write("/etc/etckeeper/etckeeper.conf", "AVOID_COMMIT_BEFORE_INSTALL=1\n")
    node.write("/usr/bin/etckeeper", "#!/bin/sh\n[ $1 != unclean ] || test -e /etc/new\n", 0o755)
    node.write("/etc/new", "")
    node.script(f"rm {DROP_IN}")
    drained = lambda: node.journal("-u", "lockkeeperd").count("→ draining")  # noqa: E731
    before = drained()
    lab.offer("5.0", PACKAGES)
    lab.configure(node, "reboot", interval="10m")
    node.look()
    said = lambda: node.explain()["verdict"]  # noqa: E731
    until("it says so", lambda: said()["code"] == "update-waits" and "etckeeper commit" in said()["text"], 30, seen=said)
    assert any(f["code"] == "update-waits" for f in findings(node)), findings(node)
    assert drained() == before > 0 and on(node, "4.0", PACKAGES), "it was drained for that"
    node.script("rm /etc/new")
    node.look()
    lab.wait_updated([node], "5.0", PACKAGES)
    lab.say("nobody was drained for an update that etckeeper refuses")


def forgetful(lab: Lab, node: Node) -> None:
    """Its root is an overlay in memory from now on: nothing is installed, and it never reboots for it."""
    node.stop()
    node.forgets()
    node.start()
    node.wait_up()
    boots = node.boots
    lab.offer("6.0", PACKAGES)
    said = node.rebootctl("check", check=False)
    assert said.returncode != 0 and "is kept in memory" in said.stderr, said
    assert "is kept in memory" in node.explain()["verdict"]["text"], node.explain()
    assert any(f["code"] == "root-forgets" for f in findings(node)), findings(node)
    assert node.enter("dpkg-query", "-W", "-f=${Version}", "lab-kernel").stdout == "5.0"
    assert node.boots == boots and node.status()["phase"] == "steady", node.status()


def findings(node: Node) -> list[dict]:
    return json.loads(node.rebootctl("doctor", "--json", check=False).stdout)["findings"]
