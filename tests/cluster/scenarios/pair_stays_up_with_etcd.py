"""As pair_stays_up, with etcd. A crash after a person's restart waits for that person, and holds the partner back. So does a
crashed service that no update has changed, until that is accepted. An etcd that is restored from a snapshot gets back its
freeze, and a second freeze does not end the first.
"""

import datetime
import json

from lab import etcd
from lab.fleet import Lab, each, on
from lab.pair import KERNEL, TIMEOUT, Pair
from lab.wait import until


def scenario(lab: Lab) -> None:
    pair = Pair(lab, with_etcd=True)
    each(pair.nodes, lambda node: node.rebootctl("join", "--endpoint", lab.etcd.endpoints[0], "--window", "any"))
    pair.late_crash_is_rolled_back()
    pair.crash_after_a_restart_waits_for_a_person()
    with pair.second_switched_off():
        lab.say("the second server is off")
    accepted_failure_does_not_count(pair)
    restored_etcd_gets_its_freezes_back(pair)


def accepted_failure_does_not_count(pair: Pair) -> None:
    pair.first.script("systemctl stop ssh")
    pair.first.write(
        "/etc/systemd/system/worker.service", "[Service]\nExecStart=/usr/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
    )
    pair.first.script("systemctl enable --now worker; rebootctl check; systemctl kill --signal=SEGV worker")
    version = pair.offer_reboot()
    pair.second.look()
    text = pair.await_verdict(pair.second, "group-degraded", "worker.service is failed")
    assert "ssh" not in text and "worker.service" in pair.await_verdict(pair.first, "out-of-service"), text
    assert "worker.service" in pair.first.rebootctl("accept").stdout
    until("the second goes on", lambda: on(pair.second, version, KERNEL), TIMEOUT, 1, pair.verdicts)
    pair.first.look()
    pair.await_version(version)


def restored_etcd_gets_its_freezes_back(pair: Pair) -> None:
    today = datetime.datetime.now(datetime.UTC).date()
    pair.lock.script(etcd.BACKUP)
    pair.first.rebootctl("config", "set", "freeze", f"{today}..2098-01-01", "--fleet")
    assert "has stayed" in pair.first.rebootctl("config", "set", "freeze", "2099-01-01", "--fleet").stdout
    each(pair.nodes, lambda node: node.status())
    pair.lock.script(etcd.RESTORE)

    def halt() -> dict | None:
        lock = pair.first.status()["locks"][0]
        assert not lock["holders"], lock
        return lock["halt"] or (lock["error"] and {"reason": ""})

    pair.second.script("systemctl stop lockkeeperd")
    until("the group is halted", lambda: "etcd has lost data" in (halt() or {}).get("reason", ""), 60, 1, pair.verdicts)
    pair.second.script("systemctl start lockkeeperd")
    until("the halt ends by itself", lambda: not halt(), 90, 1, pair.verdicts)
    [freeze] = json.loads(pair.second.rebootctl("config", "shared", "--json").stdout)
    assert "2098-01-01" in freeze["toml"] and "2099-01-01" in freeze["toml"], freeze

    version = pair.offer_reboot()
    each(pair.nodes, lambda node: node.look())
    pair.await_verdict(pair.first, "frozen")
    pair.first.rebootctl("config", "unset", "freeze", "--fleet")
    pair.await_version(version)
