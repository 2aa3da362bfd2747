"""An administrator upgrades a machine to the next release of Debian and goes home in the middle: nothing more of that
release is installed, whatever `packages.origins` says, `explain`, `status`, `plan`, `doctor` and the login message say
why, and it goes on when he says that he is done.
"""

from lab import manual
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import always, until

PACKAGES = {"lab-a": Kind.PLAIN, "lab-b": Kind.PLAIN}
DONE = "rebootctl allow trixie"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    debian(lab, "bookworm", "12.4")
    node = lab.single(PACKAGES)
    # The lab has one address for all releases.
    node.write("/etc/apt/apt.conf.d/90lab", 'Acquire::AllowReleaseInfoChange "true";\n')
    lab.configure(node, strategy="reboot")
    lab.offer("1.1", PACKAGES)
    lab.wait_updated([node], "1.1", PACKAGES)

    debian(lab, "trixie", "13.0")
    for version in ("1.0", "1.1"):
        for name in PACKAGES:
            lab.repo.lose(name, version)
    lab.offer("2.0", PACKAGES)
    waits(lab, node, "no longer bookworm, which this machine runs", ["lab-a", "lab-b"])
    early = node.rebootctl("allow", "trixie", check=False)
    assert early.returncode == 1 and "still runs bookworm" in early.stderr, early
    lab.say("changed sources alone bring nothing, and that is said")

    release = node.read("/usr/lib/os-release").replace("bookworm", "trixie").replace('VERSION_ID="12"', 'VERSION_ID="13"')
    node.write("/usr/lib/os-release", release)
    node.script("export DEBIAN_FRONTEND=noninteractive; apt-get -q update; apt-get -qy install lab-a")
    for origins in ("distribution", "all"):
        node.write("/etc/lockkeeper/conf.d/origins.toml", f'[packages]\norigins = "{origins}"\n')
        node.run("systemctl", "restart", "lockkeeperd.service")
        waits(lab, node, "in the middle of an upgrade from bookworm to trixie", ["lab-b"])
    lab.say("nothing more is installed after the first step")

    for _ in range(2):
        manual.Page(node, "docs/packages.md").type("rebootctl allow trixie")
    lab.wait_updated([node], "2.0", PACKAGES)
    assert "root confirmed the upgrade to trixie" in node.journal()
    doctor = node.rebootctl("doctor", check=False)
    assert "new-release" not in doctor.stdout, doctor.stdout
    lab.say("the rest came when the administrator had said that he is done")


def debian(lab: Lab, codename: str, version: str) -> None:
    lab.repo.release = {"Origin": "Debian", "Label": "Debian", "Suite": "stable", "Codename": codename, "Version": version}


def waits(lab: Lab, node: Node, text: str, names: list[str]) -> None:
    """These packages stay as they are, and everybody who asks is told why, and which command ends it."""
    verdict = lambda: node.explain()["verdict"]  # noqa: E731
    node.look()
    until("it says so", lambda: verdict()["code"] == "new-release", 60, seen=verdict)
    assert text in verdict()["text"] and DONE in verdict()["text"], verdict()
    for command in (["status"], ["status", "--brief"], ["plan"], ["doctor"]):
        said = node.rebootctl(*command, check=False)
        assert DONE in said.stdout, (command, said)
    assert said.returncode == 6, said
    looked = lab.checks(node)
    always("nothing is installed", lambda: on(node, "1.1", names), lambda: lab.checks(node) > looked + 1)
