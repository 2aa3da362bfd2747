"""What a program can rely on, as an installed lockkeeper shows it: one fact per line.

Commands and flags, configuration keys with their defaults, JSON fields with their types, exit codes, D-Bus members
with their signatures, and what a hook is told. Every fact of a release must hold in all later ones.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

from .fleet import CONFIG, Lab
from .node import Node
from .repo import Kind
from .wait import until

RELEASED = Path(__file__).resolve().parents[2] / "fixtures" / "released"
FILE = "interface.txt"
PACKAGES = {"lab-wanted": Kind.PLAIN, "lab-held": Kind.PLAIN}
WITH_JSON = ("status", "explain", "plan", "stale", "workloads", "queue", "history", "nodes", "doctor", "windows", "config show")
FOR_EXIT_CODES = ("healthy", "no-such-command", "config check /etc/hostname", "lock", "status --endpoint http://127.0.0.1:1")
HOOK = "#!/bin/sh\ncat > /var/lib/lab-hook.json; env > /var/lib/lab-hook.env\n"
SOMEBODY = "0" * 32


def lost(facts: set[str]) -> list[str]:
    """The facts of releases that are not among these."""
    promised = {line for file in RELEASED.glob(f"*/{FILE}") for line in file.read_text(encoding="utf-8").splitlines()}
    assert promised, f"no {FILE} below {RELEASED}"
    return sorted(promised - facts)


def collect(lab: Lab, node: Node) -> set[str]:
    """Takes an idle node through one update, in a group of its own, and looks at it on the way."""
    node.write(CONFIG, "")
    node.run("systemctl", "restart", "lockkeeperd")
    facts = {f"key {line}" for line in node.rebootctl("config", "show").stdout.splitlines() if " = " in line}
    facts |= {*commands(node, "rebootctl"), *commands(node, "/usr/libexec/lockkeeper/lockkeeperd"), *bus(node)}

    lab.offer("1.0", PACKAGES)
    lab.install([node], PACKAGES)
    node.run("apt-mark", "hold", "lab-held")
    node.write("/etc/lockkeeper/hooks.d/pre-apply/keep", HOOK, 0o755)
    lab.configure(node, group="interface", interval="10m")
    node.rebootctl("lock", SOMEBODY)
    node.rebootctl("halt", "--reason", "to have one")
    lab.offer("2.0", PACKAGES)
    until("it has staged", lambda: node.rebootctl("check", check=False) and node.status()["staged"], 30)
    until("it waits", lambda: lab.etcd.group("interface")[1], 60)
    for command in WITH_JSON:
        said = node.rebootctl(*command.split(), "--json", check=False).stdout
        facts |= set(fields(json.loads(said), f"json {command}: "))
    facts |= {f"exit {line}: {node.rebootctl(*line.split(), check=False).returncode}" for line in FOR_EXIT_CODES}

    node.rebootctl("unlock", SOMEBODY)
    node.rebootctl("resume")
    lab.wait_updated([node], "2.0", ["lab-wanted"], group="interface")
    facts |= set(fields(node.status()["last_cycle"], "json status: .last_cycle"))
    facts |= set(fields(json.loads(node.read("/var/lib/lab-hook.json") or ""), "hook input: "))
    variables = re.findall(r"^LOCKKEEPER\w*", node.read("/var/lib/lab-hook.env") or "", re.MULTILINE)
    return facts | {f"hook variable: {name}" for name in variables}


def commands(node: Node, command: str) -> Iterator[str]:
    """A command, its flags, and the same of its subcommands, from `--help`."""
    text = node.enter(*command.split(), "--help").stdout
    yield f"command {command}"
    for short, flag, value in re.findall(r"^  (?:(-\w), |    )(--[\w-]+)( <)?", text, re.MULTILINE):
        if flag not in ("--help", "--version"):
            yield from (f"command {command} {name}{' VALUE' if value else ''}" for name in (short, flag) if name)
    listed = "\n".join(re.findall(r"^(?:Commands|\w+ commands):\n(.*?)\n\n", text, re.MULTILINE | re.DOTALL))
    for name in re.findall(r"^  ([a-z][\w-]*)", listed, re.MULTILINE):
        if name != "help":
            yield from commands(node, f"{command} {name}")


def bus(node: Node) -> Iterator[str]:
    """Methods, signals and properties of the agent."""
    interface = ""
    for line in node.run("busctl", "introspect", "--no-legend", "org.lockkeeper1", "/org/lockkeeper1").stdout.splitlines():
        name, kind, takes, gives, *_ = line.split()
        if kind == "interface":
            interface = name
        elif interface.startswith("org.lockkeeper1"):
            yield f"bus {interface}{name} {kind} {takes} {gives if kind == 'method' else '-'}"


def fields(value: object, place: str) -> Iterator[str]:
    """Each field of a document, and its type unless it is null."""
    if isinstance(value, dict):
        for key, inner in value.items():
            name = f"{place}.{re.sub('^[0-9a-f]{32}$', 'ID', key)}"
            yield name
            yield from fields(inner, name)
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, f"{place}[]")
    elif value is not None:
        yield f"{place} is {type(value).__name__}"
