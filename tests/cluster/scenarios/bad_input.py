"""Bad input changes nothing and says what is wrong: on the command line with an exit status, in `status`,
and in the journal. When it is fixed, the node goes on.
"""

import time
from collections.abc import Callable

from lab import repo
from lab.fleet import CONFIG, Lab, cycle_paused, on, wait_until_paused
from lab.node import Node
from lab.repo import Kind
from lab.wait import always, until

PACKAGES = {"lab-tool": Kind.PLAIN, "lab-big": Kind.BIG}
PLANS = "/var/lib/lockkeeper-executor/plans"
PROBE = "/etc/lockkeeper/conf.d/probe.toml"
STATE = "/var/lib/lockkeeper/state.json"
# The seconds between the agent's looks at systemd's services.
SERVICE_POLL = 20
# Checks come only when asked for: one of the agent's own would find the archive while it is still whole.
QUIET = {"strategy": "off", "interval": "10m"}


def scenario(lab: Lab) -> None:
    node = lab.single(PACKAGES)
    lab.configure(node, **QUIET)
    boot = node.boot_id

    for story in (unknown_key, emptied_tmp, unknown_strategy, bad_signature, archive_gone, full_disk, not_etcd):
        story(lab, node)
        assert node.boot_id == boot and on(node, "1.0", PACKAGES), f"{story.__name__} changed the node"
        lab.say(f"{story.__name__}: refused, and said why")

    unreadable_ca_file(lab, node)
    lab.wait_updated([node], "2.0", PACKAGES)
    state_is_lost_in_a_cycle(lab, node)
    first_probe_fails(lab, node)


def state_is_lost_in_a_cycle(lab: Lab, node: Node) -> None:
    """The agent and then the lock each name the step that helps."""
    node.path(PROBE).unlink()
    with cycle_paused(node):
        lab.offer("3.0", {"lab-tool": Kind.PLAIN})
        wait_until_paused(node)
        node.script(f"systemctl stop lockkeeperd; : > {STATE}")
    assert node.run("systemctl", "start", "lockkeeperd.service", check=False).returncode != 0
    until("the journal has the step", lambda: "then delete that file" in node.journal("-u", "lockkeeperd"), 10)
    node.script(f"systemctl stop lockkeeperd; rm {STATE}; systemctl start lockkeeperd")
    until("the old slot is explained", lambda: "`rebootctl unlock`" in str(node.verdicts()), 60, seen=node.explain)
    node.rebootctl("unlock")
    lab.wait_updated([node], "3.0", ["lab-tool"])


def first_probe_fails(lab: Lab, node: Node) -> None:
    """A reload is enough to have it run, although nothing else on this machine needs polling."""
    node.write("/etc/lockkeeper/conf.d/fleet.toml", "[fleet]\nkeep_majority = true\n")
    lab.configure(node, interval="10m")
    node.look()
    # Until then, the start of the executor is a reason to look.
    time.sleep(2 * SERVICE_POLL)
    assert is_healthy(node), node.explain()
    node.write(PROBE, '[[probe]]\nname = "shop"\ncommand = ["/bin/false"]\n')
    node.run("systemctl", "reload", "lockkeeperd.service")
    until("the probe has failed", lambda: not is_healthy(node), 2 * SERVICE_POLL, 2, node.explain)


def is_healthy(node: Node) -> bool:
    return node.rebootctl("healthy", check=False).returncode == 0


def unreadable_ca_file(lab: Lab, node: Node) -> None:
    """Only root may read a probe's `ca_file`. The probe is not excused: nothing is installed until that is fixed."""
    ca_file = "/etc/lockkeeper/ca.pem"
    node.script(f"install -m 600 /etc/ssl/certs/ca-certificates.crt {ca_file}")
    node.write(PROBE, f'[[probe]]\nname = "shop"\nhttp = "https://127.0.0.1:1/"\nca_file = "{ca_file}"\n')
    lab.configure(node)
    refused = f"probe shop cannot be run: cannot read {ca_file}"
    until("the update is refused", lambda: refused in str(node.verdicts()), 60, seen=node.explain)
    assert on(node, "1.0", PACKAGES) and "waits for the next attempt" in str(node.verdicts()), node.verdicts()
    checked, doctor = node.rebootctl("config", "check", check=False), node.rebootctl("doctor", check=False)
    assert checked.returncode == 3 and f"user lockkeeper may not read {ca_file}" in checked.stderr, checked
    assert doctor.returncode == 6 and "file-unusable" in doctor.stdout and ", run\n" not in doctor.stdout, doctor
    node.script(f"chgrp lockkeeper {ca_file}; chmod g+r {ca_file}; rebootctl config check")


def unknown_key(lab: Lab, node: Node) -> None:
    """A misspelt key: file, line, and what was probably meant; the agent keeps what it had."""
    line = bad_configuration(node, lambda text: text.replace("wait =", "wiat ="), "wiat", "wait")
    assert f"{CONFIG}:{line}" in node.rebootctl("config", "check", check=False).stderr
    lab.configure(node, **QUIET, verb="reload")
    until("the fixed file is in force", lambda: not node.status()["config_problem"], 10)


def emptied_tmp(_lab: Lab, node: Node) -> None:
    """That deletes the private /tmp of each running service. The stories that follow reload and stage."""
    # An executor from before the last reload would exit for that reason instead.
    node.script("rebootctl check; systemctl stop lockkeeper-executor.service")
    node.script("rebootctl check; rm -rf /tmp/* /var/tmp/*")
    until("the executor has noticed", lambda: "/tmp was deleted" in node.journal("-u", "lockkeeper-executor.service"), 20, 0.5)


def unknown_strategy(lab: Lab, node: Node) -> None:
    """A strategy that does not exist."""
    bad_configuration(node, lambda text: text.replace('"off"', '"etcd-lok"'), "etcd-lok", "etcd-lock")
    lab.configure(node, **QUIET, verb="reload")
    until("the fixed file is in force", lambda: not node.status()["config_problem"], 10)


def bad_configuration(node: Node, spoil: Callable[[str], str], wrong: str, meant: str) -> int:
    """Spoils the configuration and looks for what is said; the line that is wrong."""
    agent = node.main_process("lockkeeperd.service")
    text = spoil(node.path(CONFIG).read_text(encoding="utf-8"))
    node.write(CONFIG, text)
    checked = node.rebootctl("config", "check", check=False)
    assert checked.returncode == 3, (checked.returncode, checked.stdout, checked.stderr)
    assert wrong in checked.stderr and meant in checked.stderr and CONFIG in checked.stderr, checked.stderr
    reload = node.run("systemctl", "reload", "lockkeeperd.service", check=False)
    assert reload.returncode != 0, "a configuration that is not taken is no success"
    assert wrong in node.run("systemctl", "status", "lockkeeperd.service", check=False).stdout
    problem = until("status names the problem", lambda: node.status()["config_problem"], 10)
    assert wrong in problem, problem
    assert wrong in node.journal("-u", "lockkeeperd")
    assert node.main_process("lockkeeperd.service") == agent, "the agent goes on with what it had"
    assert node.status()["strategy"] == "off"
    return next(number for number, row in enumerate(text.splitlines(), 1) if wrong in row)


def bad_signature(lab: Lab, node: Node) -> None:
    """The archive's index is signed by somebody else."""
    lab.repo.package("lab-tool", "2.0", PACKAGES["lab-tool"])
    lab.repo.break_signature()
    check_fails(node, "check-failed", "sign")
    lab.repo.put_back()


def archive_gone(lab: Lab, node: Node) -> None:
    """The archive answers 404."""
    lab.repo.take_away()
    check_fails(node, "check-failed", "release file")
    lab.repo.put_back()


def full_disk(lab: Lab, node: Node) -> None:
    """There is no room to stage one of the packages: it stays behind, and that is said everywhere."""
    lab.repo.custom("lab-big", "2.0", ballast=16 << 20)
    lab.offer("2.0", {"lab-tool": Kind.PLAIN})
    node.script(f"mkdir -p {PLANS}; mount -t tmpfs -o size=16m tmpfs {PLANS}")
    node.look()
    staged = [package["name"] for package in node.status()["staged"]["packages"]]
    assert staged == [name for name in PACKAGES if name != "lab-big"], staged
    for command in ("plan", "explain", "doctor"):
        said = node.rebootctl(command, check=False).stdout
        assert "has no room for it" in said, (command, said)
    node.run("umount", PLANS)


def check_fails(node: Node, code: str, word: str) -> None:
    """`check` fails with a message; status, explain and journal have it; nothing is staged."""
    done = node.rebootctl("check", check=False)
    assert done.returncode == 1 and word in done.stderr.lower(), (done.returncode, done.stdout, done.stderr)
    verdicts = {v["code"]: v["text"] for v in node.verdicts()}
    assert word in verdicts.get(code, "").lower(), verdicts
    assert word in node.rebootctl("status").stdout.lower()
    assert word in node.journal("-u", "lockkeeperd").lower()
    assert node.status()["staged"] is None


def not_etcd(lab: Lab, node: Node) -> None:
    """The lock is looked for on a web server. The new set is staged and waits."""
    lab.configure(node, endpoints=f'"{repo.URL}"')
    node.look()
    problem = until("the endpoint is named", lambda: endpoint_problem(node), 60, seen=node.status)
    assert "not etcd" in problem, problem
    seen = lab.checks(node)
    always(
        "nothing is installed",
        lambda: on(node, "1.0", PACKAGES),
        lambda: lab.checks(node) > seen,
    )
    asked = node.rebootctl("status", "--endpoint", repo.URL, check=False)
    assert asked.returncode == 5 and repo.URL.removeprefix("http://") in asked.stderr, (asked.returncode, asked.stderr)
    assert repo.URL.removeprefix("http://") in node.journal("-u", "lockkeeperd")


def endpoint_problem(node: Node) -> str | None:
    """What `explain` says about the endpoint."""
    texts = [v["text"] for v in node.verdicts()]
    return next((text for text in texts if repo.URL.removeprefix("http://") in text), None)
