"""Nobody's dpkg is cut in two: while an administrator installs a package by hand nothing is drained and nothing reboots,
and `explain` names the program. When his dpkg is killed, that is said at once, and finished after a while; the reboot
comes then. A unit that finds another reason for one at each boot gets no second one before an update. A package that
fails for ever keeps no update away, but its reboot.
"""

from lab.failures import login_text
from lab.fleet import Lab
from lab.node import Node
from lab.repo import Kind
from lab.wait import always, until

PACKAGES = {"lab-tool": Kind.PLAIN}
GO, FAIL = "/run/lab-go", "/run/lab-fail"
# As a kernel's, which builds its initrd.
SLOW = f"while [ ! -e {GO} ]; do sleep 0.2; done\n[ ! -e {FAIL} ]"
BY_HAND = "dpkg -i /root/lab-kernel_1.0_all.deb"
ASK = "echo lab-driver-1 > /run/reboot-required.pkgs; touch /run/reboot-required"
# Built again at each boot, and named with its build.
DRIVER = (
    "[Unit]\nBefore=lockkeeperd.service\n[Service]\nType=oneshot\n"
    "ExecStart=sh -c 'cut -c 1-8 /proc/sys/kernel/random/boot_id > /run/reboot-required.pkgs; touch /run/reboot-required'\n"
    "[Install]\nWantedBy=multi-user.target\n"
)
# Whoever has changed packages is left alone for some minutes: they are over.
LONG_AGO = "touch --date='1 hour ago' /var/lib/dpkg/status /var/lib/dpkg/updates"


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    node = lab.single(PACKAGES)
    lab.repo.custom("lab-kernel", "1.0", postinst=SLOW)
    lab.repo.publish()
    node.script("apt-get -q update >&2; cd /root; apt-get -q download lab-kernel >&2")
    node.write("/etc/systemd/system/lab-driver.service", DRIVER)
    node.script(f"systemctl daemon-reload; systemctl enable -q lab-driver.service; {LONG_AGO}")
    lab.configure(node)
    boot = node.boot_id

    node.script(f"touch {GO} {FAIL}; ! {BY_HAND} >&2; rm {FAIL}; {LONG_AGO}")
    node.look()
    logged = until("the repair is logged", lambda: "out of service" in (log := node.rebootctl("log").stdout) and log, 60, 0.3)
    assert "done: update (packages that" in logged and state(node) == "installed", logged
    until("it is at rest", lambda: node.phase() == "steady" and lab.at_rest(), 60, 0.3)
    node.script(f"rm {GO}")

    node.script(f"systemd-run --quiet --collect --unit=by-hand {BY_HAND}")
    until("dpkg is at work", lambda: state(node) == "half-configured", 30, seen=lambda: state(node))
    node.script(ASK)
    waits(lab, node, boot, "packages-at-work", "dpkg (pid ")
    lab.say("a reboot waited for somebody's dpkg")

    node.script(f"systemctl kill --signal=KILL by-hand; touch {GO}")
    waits(lab, node, boot, "packages-changed", "packages were changed")
    assert state(node) == "half-configured", state(node)
    assert "lab-kernel 1.0 is half-configured" in login_text(node)
    assert "packages-broken" in node.rebootctl("doctor", check=False).stdout
    node.script(LONG_AGO)
    until("it has rebooted", lambda: node.boot_id not in (None, boot), 90, seen=lambda: verdict(node))
    boot = node.boot_id
    node.wait_up()
    assert state(node) == "installed", state(node)
    lab.say("dpkg was killed; what it had begun was finished, and then the reboot came")

    until("it is at rest", lambda: node.phase() == "steady" and lab.at_rest(), 120, 0.3)
    waits(lab, node, boot, "reboot-too-soon", "rebootctl reboot")
    reason = node.script("cat /run/reboot-required.pkgs").strip()
    assert node.status()["reboot_needed"] == [f"{reason} asks for a reboot"], node.status()["reboot_needed"]
    lab.say("another reason at once was no reason")

    node.script(f"touch {GO} {FAIL}; {BY_HAND} >&2 || {LONG_AGO}")
    lab.offer("2.0", PACKAGES)
    lab.wait_updated([node], "2.0", PACKAGES)
    assert "inhibited" not in str(node.explain()), node.explain()
    waits(lab, node, boot, "packages-broken", "lab-kernel 1.0 is half-configured")
    lab.say("an update came in spite of a package that fails, and its reboot waited")
    node.script(f"rm {FAIL}; dpkg --configure -a >&2; {LONG_AGO}")
    until("an update has its reboot", lambda: node.boot_id not in (None, boot), 90, seen=lambda: verdict(node))


def state(node: Node) -> str:
    return node.run("dpkg-query", "-W", "-f", "${db:Status-Status}", "lab-kernel", check=False).stdout


def verdict(node: Node) -> dict:
    return node.explain()["verdict"]


def waits(lab: Lab, node: Node, boot: str, code: str, text: str) -> None:
    """A reboot is asked for, and waits for this, in service."""
    node.look()
    says = lambda: (said := verdict(node))["code"] == code and said["text"]  # noqa: E731
    said = until(f"it waits: {code}", says, 60, seen=lambda: verdict(node))
    assert text in said, said
    looked = lab.checks(node)
    calm = lambda: node.boot_id == boot and node.phase() in ("steady", "probing")  # noqa: E731
    always("nothing is disturbed", calm, lambda: lab.checks(node) > looked + 1)
