"""An update through lockkeeper leaves the same disk as `apt-get dist-upgrade` with `--force-confold` leaves on a twin.
`doctor` names an unedited file that ucf has kept by mistake, and its command lets that file get updates again.

The update has OpenSSH, and small packages with edited, unedited and deleted files of dpkg and ucf, new dependencies and
recommendations, a hold, a new name, a question of debconf and a trigger.
"""

from lab import clones, machine_state
from lab.fleet import Lab
from lab.twins import UCF_FILES, Twins, default

SSHD_CONFIG = "/etc/ssh/sshd_config"
TEMPLATE = "Template: lab-asks/{name}\nType: select\nChoices: one, two\nDefault: two\nDescription: Which?\n\n"
PRIORITIES = ("low", "high", "critical")
# The file shows the script's umask, and which questions debconf has skipped (status 30).
ASK = f"""
. /usr/share/debconf/confmodule
for priority in {" ".join(PRIORITIES)}; do
    status=0
    db_input $priority lab-asks/$priority || status=$?
    db_go
    db_get lab-asks/$priority
    echo "$priority $status $RET"
done > /etc/lab-answers
"""


def scenario(lab: Lab) -> None:
    twins = Twins(lab, "web-server")
    disks_are_equal(twins)
    lab.say("the disks are equal")
    kept_file_is_mended(twins)


def disks_are_equal(twins: Twins) -> None:
    node, package = twins.server.node, twins.package
    old = ["lab-app", "lab-asks", "lab-automatic", "lab-held", "lab-old-name", "lab-adopts"]
    trigger = {"/DEBIAN/triggers": "interest-noawait /usr/share/lab-app\n"}
    watcher = package("lab-watcher", 1, files=trigger, postinst='echo "$@" >> /etc/lab-triggered')
    twins.install([*(package(name, 1) for name in old), watcher])
    twins.script("apt-mark auto lab-automatic; apt-mark hold lab-held; echo mine > /etc/lab-adopted; : > /etc/lab-triggered")
    templates = "".join(TEMPLATE.format(name=name) for name in PRIORITIES)
    openssh = twins.packages.raised([twins.packages.installed[name] for name in twins.packages.with_siblings(["openssh-server"])], 1)
    updates = [
        *openssh.values(),
        package("lab-app", 2, "Depends: lab-needed | lab-alternative\nRecommends: lab-recommended\nSuggests: lab-suggested\n"),
        package("lab-needed", 1),
        package("lab-recommended", 1),
        package("lab-automatic", 2),
        # apt moves the mark "manual" from a transitional package to its dependency.
        package("lab-old-name", 2, "Section: oldlibs\nDepends: lab-new-name\n"),
        package("lab-new-name", 1),
        package("lab-adopts", 2, files={"/etc/lab-adopted": default(2)}),
        package("lab-asks", 2, files={"/DEBIAN/templates": templates}, postinst=ASK),
    ]
    before = node.read(SSHD_CONFIG)
    twins.assert_equal_after(updates, [package("lab-held", 2), package("lab-alternative", 1), package("lab-suggested", 1)])
    assert node.read(SSHD_CONFIG) == node.read("/usr/share/openssh/sshd_config") != before
    assert "triggered /usr/share/lab-app" in node.read("/etc/lab-triggered")


def kept_file_is_mended(twins: Twins) -> None:
    node = twins.server.node
    unedited, edited = f"{UCF_FILES}/unedited", f"{UCF_FILES}/edited"
    twins.script(f"chmod 640 {unedited}")
    # lockkeeper 0.4.0 sets this variable.
    twins.install(twins.configured(3), "UCF_FORCE_CONFFOLD=1")
    assert (node.read(unedited), node.read(f"{unedited}.ucf-dist")) == (default(2), default(3))

    def never_edited() -> list[dict]:
        return [finding for finding in clones.findings(node).values() if "never edited" in finding["text"]]

    found = never_edited()
    assert len(found) == 1 and unedited in found[0]["text"] and edited not in str(found), clones.findings(node)
    for command in found[0]["commands"]:
        twins.lab.say(f"typing: {command}")
        twins.script(command)
    assert node.read(unedited) == default(3) and node.path(unedited).stat().st_mode & 0o777 == 0o640
    assert not never_edited()

    differences = twins.update(twins.configured(4))
    assert not differences, machine_state.report(differences)
    assert (node.read(unedited), node.read(f"{unedited}.ucf-dist")) == (default(4), None)
    assert node.read(edited) == f"{default(1)}mine\n"
