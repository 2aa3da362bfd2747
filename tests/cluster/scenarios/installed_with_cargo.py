"""After `cargo install --git` and `rebootctl init`, a fresh node updates itself, without the user's copy of the programs.

cargo builds this repository's last commit on the host, because nodes have no Rust, and keeps its clone in its own cache.
CARGO_TARGET_DIR names a build cache of this checkout; cargo then compiles only lockkeeper's own crates.
"""

import json
import os
import shutil
from pathlib import Path

from lab.cli import REPOSITORY
from lab.fleet import CONFIG, Lab, on
from lab.host import command
from lab.node import Node
from lab.wait import until
from scenarios.installed_from_source import AS_USER, build_directory

BIN = "/home/admin/.cargo/bin"
INSTALLED = "/usr/local/libexec/lockkeeper"
QUICK = 'drain.wait = "1s"\nverify = { grace = "3s", settle = "2s" }\n'


def scenario(lab: Lab) -> None:
    programs = cargo_install(lab)
    [node] = lab.boot(["web-1"], members=0, with_workloads=False, fresh=True)
    shutil.copytree(programs, node.path(BIN))
    lab.offer("1.0", Lab.SET)
    node.script(f"chown -R nobody /home/admin; apt-get -q update; apt-get -qy install {' '.join(Lab.SET)}")

    refused = node.run(f"{BIN}/rebootctl", "init", "--window", "someday 03:00-05:00", check=False)
    assert refused.returncode == 3 and not node.path("/etc/lockkeeper").exists(), refused
    first = init(node)
    assert first["changed"] and "installed in /usr/local" in first["message"], first
    lab.say(first["message"])
    assert not node.script(f"find {INSTALLED} /usr/local/bin/rebootctl ! -user root -o -perm /022"), "only root may write the programs"
    node.script("lockkeeper-hub --version")
    assert not init(node)["changed"]

    agent = node.main_process("lockkeeperd.service")
    node.script(f"echo newer >> {BIN}/lockkeeperd")
    assert init(node)["changed"]
    node.script(f"cmp {BIN}/lockkeeperd {INSTALLED}/lockkeeperd; rm -r /home/admin")
    assert node.main_process("lockkeeperd.service") not in (None, agent), "the newer agent runs"
    lab.say("a second run changed nothing, and a third installed a newer program")

    boot = node.boot_id
    node.write(CONFIG, QUICK)
    lab.offer("2.0", Lab.SET)
    node.script("systemctl reload lockkeeperd; rebootctl check || true")
    until("the node has rebooted", lambda: node.boot_id not in (boot, None) and on(node, "2.0", Lab.SET), 120)
    until("the cycle has ended", lambda: node.phase() == "steady", 120)
    node.wait_up()
    assert json.loads(node.script("rebootctl status --json"))["last_cycle"]["ended"] == "done"


def cargo_install(lab: Lab) -> Path:
    """Returns the directory with the programs."""
    root, environment = build_directory(lab), dict(os.environ)
    if cache := environment.get("CARGO_TARGET_DIR"):
        environment["CARGO_TARGET_DIR"] = str(REPOSITORY / cache)
        # The cache serves only builds with its compiler flags.
        flags = command(AS_USER, "debian/rules", "--no-print-directory", "flags", "PROFILE=dev", cwd=REPOSITORY).stdout
        environment = dict(flag.split("=", 1) for flag in flags.splitlines()) | environment
    lab.say("running `cargo install`")
    arguments = ["--debug", "--locked", "--root", root, "--git", f"file://{REPOSITORY}", "lockkeeper"]
    built = command(AS_USER, "cargo", "install", *arguments, cwd=lab.dir, env=environment, timeout=7200)
    lab.say(f"`cargo install` compiled {built.stderr.count('Compiling ')} crates")
    return root / "bin"


def init(node: Node) -> dict:
    return json.loads(node.run(f"{BIN}/rebootctl", "init", "--window", "any", "--updates", "all", "--json").stdout)
