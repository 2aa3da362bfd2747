"""A machine on which something is missing after a reboot finds its way out. A rehearsal shows by day what does not
survive a reboot. An update that is undone in vain was not the cause: it may be installed again, and the halt says what
is. Somebody takes the machine as it is, as a whole or one name at a time. And where an update is to stay after a
failure, the vendor's newer version is found and installed as soon as the group goes on.
"""

import json

from lab import machine_state
from lab.fleet import Lab, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-kernel": Kind.REBOOT}
BAD = {"lab-kernel": Kind.BAD_SERVICE}
SHOP = """
[Unit]
Description=A shop that somebody has started by hand
[Service]
ExecStartPre=/usr/bin/test -e /run/opened-by-hand
ExecStart=/usr/bin/sleep infinity
"""


def scenario(lab: Lab) -> None:
    node = lab.single(PACKAGES)
    lab.configure(node, interval="1h", verify_timeout="8s")
    node.write("/etc/systemd/system/shop.service", SHOP)
    node.write("/etc/systemd/system/toy.service", SHOP.replace("shop", "toy"))
    node.script("systemctl daemon-reload")
    open_shops(node)

    rehearsed(lab, node)
    repaired_rehearsal_is_no_success(lab, node)
    not_the_update(lab, node)
    cured(lab, node)


def open_shops(node: Node) -> None:
    node.script("touch /run/opened-by-hand; systemctl reset-failed; systemctl start shop toy")


def rehearsed(lab: Lab, node: Node) -> None:
    """It names what does not survive, one name is accepted after the other, and then all comes back."""
    refused = node.rebootctl("accept", check=False)
    assert refused.returncode == 1 and "nothing to accept" in refused.stderr, refused.stderr
    boot = node.boot_id
    node.rebootctl("halt", "--reason", "a sale")
    until("the machine knows of the halt", lambda: node.status()["locks"][0]["halt"], 30)
    assert "updates are halted" in (said := node.rebootctl("rehearse", "--now").stdout), said
    node.rebootctl("resume")
    until("the rehearsal has shown it", lambda: verdict(node)[0] == "failed" and node.boot_id != boot, 90)
    said = verdict(node)[1]
    assert "not healthy after the reboot rehearsal: " in said and "shop.service" in said and "toy.service" in said, said
    unknown = node.rebootctl("accept", "wiki", check=False)
    assert unknown.returncode == 1 and "shop.service" in unknown.stderr, unknown.stderr
    one = json.loads(node.rebootctl("accept", "toy", "--json").stdout)
    assert one == {"changed": True, "accepted": ["toy.service"], "missing": ["shop.service"], "resumed": []}, one
    assert lab.etcd.slots().get("halt"), "one of two is missing still"
    both = json.loads(node.rebootctl("accept", "--reason", "the shop moves", "--json").stdout)
    assert both["missing"] == [] and both["resumed"] == ["default"], both
    until("the slot is given back", lambda: not lab.etcd.slots()["holders"], 30)
    assert not lab.etcd.slots().get("halt")
    also = {one["code"]: one["text"] for one in node.explain()["also"]}
    assert "the shop moves" in also["accepted"] and "shop.service" in also["accepted"], also
    lab.say(f"accepted: {also['accepted']}")


def repaired_rehearsal_is_no_success(lab: Lab, node: Node) -> None:
    open_shops(node)
    node.rebootctl("rehearse", "--now")
    until("the group is halted", lambda: lab.etcd.slots().get("halt"), 90)
    open_shops(node)
    until("the slot is given back", lambda: not lab.etcd.slots()["holders"] and node.phase() == "steady", 60)
    assert "rehearsed" not in [one["code"] for one in node.verdicts()], node.explain()
    node.rebootctl("resume")


def not_the_update(lab: Lab, node: Node) -> None:
    """The same is missing with the packages from before."""
    open_shops(node)
    before = machine_state.capture(node)
    lab.offer("2.0", PACKAGES)
    node.look()
    said = "this is no evidence against the update"
    until("the update is cleared", lambda: said in (lab.etcd.slots().get("halt") or {}).get("reason", ""), 150)
    assert on(node, "1.0", PACKAGES)
    before.assert_restored()
    until("the slot is given back", lambda: not lab.etcd.slots()["holders"], 60)
    assert "nothing is quarantined" not in node.rebootctl("quarantine").stdout
    node.rebootctl("resume")
    # The shop did not run this time, so it does not fail the cycle.
    until("the update is installed after all", lambda: on(node, "2.0", PACKAGES), 120)
    until("the slot is given back", lambda: not lab.etcd.slots()["holders"], 60)
    assert not lab.etcd.slots().get("halt")
    node.rebootctl("accept", "--reason", "the shop moves")
    until("the loss is accepted", lambda: "nothing is quarantined" in node.rebootctl("quarantine").stdout, 30)


def cured(lab: Lab, node: Node) -> None:
    """With `on_failure = "stay"` a bad version is followed by the vendor's next one."""
    lab.configure(node, verb="reload", interval="1h", verify_timeout="8s", on_failure="stay")
    lab.offer("3.0", BAD)
    node.look()
    until("the bad version has failed", lambda: verdict(node)[0] == "failed", 90)
    lab.offer("4.0", PACKAGES)
    node.look()
    until("the next one is staged", lambda: "cure-staged" in {one["code"] for one in node.explain()["also"]}, 60)
    assert on(node, "3.0", PACKAGES)
    node.rebootctl("resume")
    until("the next one is installed", lambda: on(node, "4.0", PACKAGES), 120)
    until("the slot is given back", lambda: not lab.etcd.slots()["holders"], 60)


def verdict(node: Node) -> tuple[str, str]:
    """The word, and the sentence."""
    found = node.explain().get("verdict", {"code": "", "text": ""})
    return found["code"], found["text"]
