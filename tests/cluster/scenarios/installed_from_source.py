"""A clone of this repository, built with `make build` and installed on a fresh node with `make install`, updates that
node. `make uninstall` then leaves only configuration and state. Neither harms an administrator's files or a package.

The clone has the last commit. It is built on the host, because nodes have no Rust. PROFILE chooses cargo's profile.
CARGO_TARGET_DIR names a build cache of this checkout to use; without it, everything is compiled.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path

from lab import machine_state, repo
from lab.cli import REPOSITORY, hub_of
from lab.fleet import CONFIG, Lab, on
from lab.host import command
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = Lab.SET | {"lab-slow": Kind.SLOW}
PROGRAMS = ["lockkeeperd", "lockkeeper-executor", "lockkeeper-hub", "rebootctl"]
SOURCES = ["Cargo.toml", "Cargo.lock", "src", "benches", "debian", "scripts/install", "units"]
AS_USER = REPOSITORY / "scripts/as-user"
CHECKOUT = "/usr/src/lockkeeper"
MOTD = "/etc/update-motd.d/95-lockkeeper"
# The probe shows that the executor finds rebootctl.
SETTINGS = """
strategy = "reboot"
check = {{ first = "1s", interval = "10s", spread = "0s" }}
drain.wait = "1s"
verify = {{ grace = "3s", settle = "2s" }}
schedule.min_remaining = "0s"
packages.origins = "all"
probe = [{{ name = "plain", tcp = "127.0.0.1:{port}" }}]
"""
CONFIGURATION = ["/etc/lockkeeper", "/etc/lockkeeper-hub"]
ACCOUNTS = ["/etc/passwd*", "/etc/group*", "/etc/shadow*", "/etc/gshadow*"]
# Only the packages have these, and only `make install` has the last two.
PACKAGING = ("changelog.gz", "copyright", "licences.txt.gz", "sbom.cdx.json", "overrides/lockkeeper", "LICENSE", "installed-files")


def scenario(lab: Lab) -> None:
    clone = clone_and_build(lab)
    [node] = lab.boot(["web-1"], members=0, with_workloads=False, fresh=True)
    shutil.copytree(clone, node.path(CHECKOUT), symlinks=True, ignore=shutil.ignore_patterns(".git"))
    shutil.copy(repo.download(lab.dir / "make", "make"), node.path("/opt/make.deb"))
    lab.offer("1.0", PACKAGES)
    node.script(f"apt-get -q update; apt-get -qy install /opt/make.deb {' '.join(PACKAGES)}")

    stages_the_files_of_the_packages(lab, node)
    for prefix, version in [("/usr", "2.0"), ("/opt/lockkeeper", "3.0")]:
        before = machine_state.capture(node)
        make(node, "install", f"PREFIX={prefix}")
        if prefix == "/usr":
            assert node.status()["strategy"] == "off"
            make(node, "uninstall")
            before.assert_restored(*CONFIGURATION, *ACCOUNTS)
            make(node, "install")
        updates_the_node(lab, node, version)
        make(node, "uninstall")
        assert not [path for path in before.differences() if "lockkeeper" in path and not path.startswith(tuple(CONFIGURATION))]
        assert "lockkeeper" not in node.script("systemctl list-units --state=active,failed; systemctl list-unit-files")
        assert 'strategy = "reboot"' in node.read(CONFIG) and node.state(), "configuration and state stay"
        lab.say(f"installed in {prefix}, it updated the node to {version}, and was removed")
    keeps_the_files_of_others(lab, node)


def build_directory(lab: Lab) -> Path:
    """A directory that the commands of AS_USER can write."""
    directory, owner = lab.dir / "build", REPOSITORY.stat()
    directory.mkdir()
    os.chown(directory, owner.st_uid, owner.st_gid)
    return directory


def clone_and_build(lab: Lab) -> Path:
    """The clone, with its programs in its own `target`."""
    work = build_directory(lab)
    clone, target = work / "clone", work / "target"
    command(AS_USER, "git", "clone", "--quiet", f"file://{REPOSITORY}", clone, timeout=300)
    options = []
    if cache := os.environ.get("CARGO_TARGET_DIR"):
        target = REPOSITORY / cache
        options = match_cache(clone)
    built = command(AS_USER, "make", "build", f"PROFILE={profile()}", f"CARGO_TARGET_DIR={target}", *options, cwd=clone, timeout=7200)
    lab.say(f"`make build` compiled {built.stderr.count('Compiling ')} crates with the profile {profile()}")
    directory = "debug" if profile() == "dev" else profile()
    (clone / "target" / directory).mkdir(parents=True)
    for program in PROGRAMS:
        shutil.copy2(target / directory / program, clone / "target" / directory)
    return clone


def match_cache(clone: Path) -> list[str]:
    """Gives the clone this checkout's file times, and returns make's options for its compiler flags. cargo compares both."""
    changed = command(AS_USER, "git", "status", "--porcelain", "--", *SOURCES, cwd=REPOSITORY).stdout
    assert not changed, f"the cache would mix two versions: commit these files, or unset CARGO_TARGET_DIR\n{changed}"
    for name in command(AS_USER, "git", "ls-files", *SOURCES, cwd=clone).stdout.splitlines():
        shutil.copystat(REPOSITORY / name, clone / name, follow_symlinks=False)
    # rebootctl's build script also watches these directories.
    for directory in filter(Path.is_dir, (clone / "units").rglob("*")):
        shutil.copystat(REPOSITORY / directory.relative_to(clone), directory)
    flags = command(AS_USER, "debian/rules", "--no-print-directory", "flags", f"PROFILE={profile()}", cwd=REPOSITORY).stdout.splitlines()
    return [flag.replace("FLAGS=", "_FLAGS=", 1) for flag in flags]


def profile() -> str:
    return os.environ.get("PROFILE", "release")


def make(node: Node, *args: str, check: bool = True) -> subprocess.CompletedProcess:
    return node.run("make", "-C", CHECKOUT, f"PROFILE={profile()}", *args, check=check)


def assert_refused(node: Node, reason: str, *args: str) -> None:
    done = make(node, *args, check=False)
    assert done.returncode != 0 and reason in done.stderr, done


def stages_the_files_of_the_packages(lab: Lab, node: Node) -> None:
    """With DESTDIR, an ordinary user gets the files that the packages have, and the system is left alone."""

    def names(paths: list[str]) -> set[str]:
        return {path.removesuffix(".gz") for path in paths if not path.endswith(("/", *PACKAGING))}

    as_nobody = f"setpriv --reuid=nobody --regid=nogroup --clear-groups make -C {CHECKOUT} PROFILE={profile()} DESTDIR=/var/tmp/staged"
    before = machine_state.capture(node)
    node.script(f"{as_nobody} install")
    before.assert_restored()
    staged = names(node.script("cd /var/tmp/staged; find . ! -type d").split())
    rows = [row for deb in (lab.deb, hub_of(lab.deb)) for row in command("dpkg-deb", "--contents", deb).stdout.splitlines()]
    configuration = {f".{CONFIG}", "./etc/lockkeeper-hub/hub.toml"}
    different = staged ^ (names([row.split()[5] for row in rows]) | configuration)
    assert not different, different
    node.script(f"{as_nobody} uninstall")
    assert set(node.script("cd /var/tmp/staged; find . ! -type d").split()) == configuration


def updates_the_node(lab: Lab, node: Node, version: str) -> None:
    """A whole cycle with a reboot. `make uninstall` is refused while dpkg runs."""
    boot = node.boot_id
    node.write(CONFIG, SETTINGS.format(port=lab.ports["enabled unit"]))
    node.run("systemctl", "reload", "lockkeeperd.service")
    lab.offer(version, PACKAGES)
    until("dpkg is running", node.path(repo.SLOW_MARK).exists, 90)
    assert_refused(node, "an update is being applied", "uninstall")
    until("the node has rebooted", lambda: node.boot_id not in (boot, None) and on(node, version, PACKAGES), 120)
    until("the cycle has ended", lambda: node.phase() == "steady", 120)
    node.wait_up()
    assert json.loads(node.script("rebootctl status --json"))["last_cycle"]["ended"] == "done"


def keeps_the_files_of_others(lab: Lab, node: Node) -> None:
    node.write("/usr/local/bin/rebootctl", "mine")
    assert_refused(node, "did not create it", "install", "PREFIX=/usr/local")
    node.path("/usr/local/bin/rebootctl").unlink()
    assert_refused(node, "cannot see", "install", "PREFIX=/home/admin")

    node.write(CONFIG, 'strategy = "off"\n')
    make(node, "install", "PREFIX=/usr/local")
    assert_refused(node, "already installed in /usr/local", "install")
    node.write(MOTD, "# mine\n")
    agent = node.main_process("lockkeeperd.service")
    make(node, "install", "PREFIX=/usr/local")
    assert node.main_process("lockkeeperd.service") not in (None, agent), "a second installation restarts the agent"
    make(node, "uninstall")
    assert (node.read(CONFIG), node.read(MOTD)) == ('strategy = "off"\n', "# mine\n")

    node.path(MOTD).unlink()
    lab.install([node])
    for target in ("install", "uninstall"):
        assert_refused(node, "the package lockkeeper is installed", target)
    assert node.script("dpkg --verify lockkeeper") == ""

    node.script("apt-get -qy remove lockkeeper; systemctl mask lockkeeperd")
    make(node, "install")
    assert not node.processes("lockkeeperd.service"), "a masked agent is not started"
    make(node, "uninstall")
    assert node.path(MOTD).exists(), "the files of a removed package stay"
