"""The manual's playbook, with the shipped role and over SSH, sets up three machines and patches them one at a time, with
their reboots. A second run changes nothing. It is red if a setting is invalid or a machine rolls back, and a long task
delays a requested reboot.
"""

import json
import re
from datetime import UTC, datetime, timedelta

from lab import blocks, manual
from lab.fleet import INSTALL, Lab, each, on
from lab.node import Node
from lab.provisioning import QUICK_SETTINGS, Ansible, fresh_node, start_hub
from lab.repo import Kind
from lab.wait import always, until

PAGE = "docs/automation.md"
PACKAGES = {"lab-kernel": Kind.REBOOT, "lab-app": Kind.SERVICE}
DROP_IN = "/etc/lockkeeper/conf.d/50-ansible.toml"
LONG_TASK = "sleep 3; touch /run/task-runs; while [ ! -e /run/task-may-end ]; do sleep 0.5; done"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    lab.offer("1.0", PACKAGES)
    join = start_hub(lab)
    nodes = [fresh_node(lab, f"web-{number}") for number in (1, 2, 3)]
    variables = {"lockkeeper_join": join, "lockkeeper_config": QUICK_SETTINGS}
    ansible = Ansible(lab, {nodes[0]: variables, nodes[1]: variables, nodes[2]: variables | {"lockkeeper_deb": str(lab.deb)}})
    [playbook] = [block.text for block in blocks.read(PAGE) if block.language == "yaml"]
    # The window stays closed, so only the playbook starts updates.
    later = datetime.now(UTC) + timedelta(days=3)
    (ansible.dir / "patch.yml").write_text(playbook.replace("sun ", f"{later:%a} "))
    for node in nodes:
        node.start()
    each(nodes, Node.wait_up)
    each(nodes, lambda node: node.script(INSTALL.format(packages=" ".join(PACKAGES))))

    lab.offer("1.1", PACKAGES)
    assert play(ansible, nodes, "-vvv") == 0, ansible.output()[-6000:]
    assert join not in ansible.output() and not any(join in node.journal() for node in nodes), "the join string was logged"
    for node in nodes:
        assert on(node, "1.1", PACKAGES) and node.boots == 2 and node.phase() == "steady", f"{node.name}: {node.explain()}"
        assert node.status()["strategy"] == "fleet-lock", node.status()
    lab.say("the playbook has set up, patched and rebooted three machines")

    assert play(ansible, nodes) == 0 and re.findall(r"changed=(\d+)", ansible.output()) == ["0"] * 3, ansible.output()
    page = manual.Page(nodes[0], PAGE)
    for start in ("rebootctl apply", "rebootctl wait"):
        assert json.loads(page.type(start))["outcome"] == "nothing-to-do"
    lab.say("the second run has changed nothing")

    invalid = json.dumps({"lockkeeper_config": "[verify]\nsetle = '2s'\n"})
    assert play(ansible, nodes, "--extra-vars", invalid) != 0 and "setle" in ansible.output(), ansible.output()
    assert nodes[0].read(DROP_IN) == QUICK_SETTINGS
    lab.say("an invalid setting was refused")

    long_task_delays_a_reboot(lab, ansible, nodes[1])

    lab.offer("2.0", {"lab-app": Kind.BAD_SERVICE})
    assert play(ansible, nodes) != 0 and "rolled-back" in ansible.output(), ansible.output()
    assert "web-2" not in ansible.output(), ansible.output()
    assert all(on(node, "1.1", PACKAGES) for node in nodes), [node.versions(PACKAGES) for node in nodes]
    lab.say("a rollback has turned the playbook red, and stopped it")


def play(ansible: Ansible, nodes: list[Node], *options: str) -> int:
    """Runs the playbook, during which only one machine may be in a cycle; returns its exit code."""
    process = ansible.start("ansible-playbook", *options, "patch.yml")

    def has_ended() -> bool:
        busy = [node.name for node in nodes if node.phase() not in ("", "steady")]
        assert len(busy) < 2, f"in a cycle together: {busy}"
        return process.poll() is not None

    until("the playbook ends", has_ended, 300, 0.3, lambda: ansible.output()[-3000:])
    return process.returncode


def long_task_delays_a_reboot(lab: Lab, ansible: Ansible, node: Node) -> None:
    boots = node.boots
    task = ansible.start("ansible", node.name, "-m", "shell", "-a", LONG_TASK)
    until("the task runs", lambda: node.enter("test", "-e", "/run/task-runs", check=False).returncode == 0, 30, 0.5, ansible.output)
    node.rebootctl("reboot", "--now")
    until("the task is named", lambda: any("over SSH" in verdict["text"] for verdict in node.verdicts()), 30, 0.5, node.explain)
    end = datetime.now(UTC) + timedelta(seconds=8)
    always("the task runs on", lambda: node.boots == boots and task.poll() is None, lambda: datetime.now(UTC) > end)
    node.enter("touch", "/run/task-may-end")
    assert task.wait(60) == 0, ansible.output()
    until("the reboot has ended", lambda: node.boots == boots + 1 and node.phase() == "steady", 120, 0.5, node.explain)
    lab.say("a long task has delayed a requested reboot")
