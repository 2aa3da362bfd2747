"""An order for one machine can be withdrawn on the hub's page. It lapses while the partner is out of service, and the page says
why. A freeze ends the orders and requests that were waiting when it began, but not one that is made during it.
"""

import json
import re
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta

from lab import hubs, page
from lab.browser import Browser
from lab.cases import run_cases
from lab.fleet import CONFIG, Lab, on
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-tool": Kind.PLAIN}


class Site:
    """The machine `node` gets the orders. Its `partner` runs the hub."""

    def __init__(self, lab: Lab, browser: Browser) -> None:
        self.lab, self.browser = lab, browser
        self.node, self.partner = lab.boot(["web-1", "web-2"], members=0, with_workloads=False)
        lab.offer("1.0", PACKAGES)
        lab.install([self.node, self.partner], ["lockkeeper", *PACKAGES])
        hubs.install(self.partner, lab.deb)
        self.partner.write(CONFIG, hubs.SHORT_TIMES)
        printed = hubs.run(self.partner, "init", "--join", "--address", self.partner.address)
        hour = datetime.now(UTC).hour
        hubs.join(self.node, printed, "--window", f"{(hour + 6) % 24:02}:00-{(hour + 7) % 24:02}:00")
        self.granted = hubs.run(self.partner, "grant", "admin", "alice")
        self.url = page.log_in(browser, self.granted)
        self.machine_page = f"machine?id={self.node.id}"

    def await_text(self, view: str, part: str) -> None:
        def text() -> str:
            self.browser.open(self.url + view)
            return self.browser.texts("main")[0]

        until(f"the page says {part}", lambda: part in text(), 30, 1, text)

    def press(self, label: str) -> None:
        self.await_text(self.machine_page, f"{label}…")
        self.browser.press(label)
        self.browser.click("main button")
        assert self.browser.texts("#notice"), self.browser.texts("main")
        # Reading the status makes the agent look at the lock before its next poll.
        self.node.status()

    def freeze(self) -> None:
        today = datetime.now(UTC).date()
        days = f"{today - timedelta(1)}..{today + timedelta(1)}"
        self.partner.rebootctl("config", "set", "freeze", days, "--fleet", "--reason", "a sale")

    @contextmanager
    def slot_taken(self) -> Iterator[None]:
        self.partner.rebootctl("lock", "--reason", "a new disk")
        try:
            yield
        finally:
            self.partner.rebootctl("unlock")

    def await_queue(self) -> None:
        until("it waits for the slot", lambda: self.node.phase() == "queued", 60, 0.2, self.node.explain)

    @contextmanager
    def ends_without_reboot(self, why: str) -> Iterator[None]:
        boot = self.node.boot_id
        yield
        ended = self.node.run("rebootctl", "wait", check=False)
        until("it is idle", lambda: self.node.boot_id and self.node.phase() == "steady", 120)
        assert self.node.boot_id == boot, "it has rebooted"
        assert ended.returncode and why in ended.stdout + ended.stderr, ended

    def clean_up(self) -> None:
        self.node.rebootctl("cancel", check=False)
        self.partner.rebootctl("config", "unset", "freeze", "--fleet", check=False)
        until("the freeze has ended", lambda: "frozen" not in self.node.status()["window"])


def scenario(lab: Lab) -> None:
    cases = [order_is_withdrawn, order_lapses, freeze_ends_an_order, freeze_ends_a_command, freeze_ends_an_update]
    cases += [own_freeze_ends_an_unfetched_order, local_request_replaces_an_order]
    with closing(Browser(lab.net, lab.dir / "browser")) as browser:
        site = Site(lab, browser)
        run_cases(lab, cases, lambda case: case(site), site.clean_up)


def order_is_withdrawn(site: Site) -> None:
    with site.ends_without_reboot("withdrawn"), site.slot_taken():
        site.press("Reboot now")
        site.await_queue()
        site.press("Withdraw")
    site.await_text(site.machine_page, "the order was withdrawn")


def order_lapses(site: Site) -> None:
    """It is the page's order, with seconds in place of its hour."""
    partner = site.partner
    partner.script("rebootctl check; systemctl kill --signal=SEGV lab-web")
    until("the partner is out of service", lambda: "out-of-service" in [one["code"] for one in partner.verdicts()], 60, 1)
    now = datetime.now(UTC)
    expires = now + timedelta(seconds=10)
    machine = {"node": site.node.id, "action": "reboot"}
    order = {"id": now.isoformat(), "expires": expires.isoformat(), "packages": ["(for one machine)"], "machine": machine}
    body = {"client_params": {"id": "-", "group": "default"}, "change": {"op": {"order": order}, "by": "alice", "reason": ""}}
    tls = ssl.create_default_context(cadata=partner.read("/etc/lockkeeper-hub/tls.crt"))
    token = re.search(r"Password: (\S+)", site.granted)[1]
    with site.ends_without_reboot("lapsed"):
        assert site.lab.net.http(partner.address, 3333, "/v1/group", json.dumps(body).encode(), 20, tls, token)[0] == 200
        until("it waits for its partner", lambda: site.node.status()["verdict"]["code"] == "group-degraded", 10, 0.5, site.node.explain)
        until("the order has expired", lambda: datetime.now(UTC) > expires)
        partner.script("systemctl start lab-web; rebootctl check")
    for view in ("", site.machine_page):
        site.await_text(view, "the order has lapsed: web-2 is out of service")


def freeze_ends_an_order(site: Site) -> None:
    with site.ends_without_reboot("a sale"), site.slot_taken():
        site.press("Reboot now")
        site.await_queue()
        site.freeze()
    site.await_text("", "a freeze has begun")


def freeze_ends_a_command(site: Site) -> None:
    with site.slot_taken():
        site.node.run("systemd-run", "--collect", "sh", "-c", "rebootctl run -- touch /root/ran 2>/root/said; echo $? >/root/code")
        site.await_queue()
        site.freeze()
    code = until("the command has ended", lambda: site.node.read("/root/code"), 90)
    assert site.node.read("/root/ran") is None, "it has run"
    assert code == "1\n" and "a sale" in site.node.read("/root/said"), site.node.read("/root/said")


def freeze_ends_an_update(site: Site) -> None:
    site.lab.offer("2.0", PACKAGES)
    site.node.look()
    with site.ends_without_reboot("a sale"), site.slot_taken():
        site.node.rebootctl("apply")
        site.await_queue()
        site.freeze()
    assert on(site.node, "1.0", PACKAGES) and "a freeze has begun" in site.node.rebootctl("explain").stdout
    site.node.run("rebootctl", "apply", "--wait")
    assert on(site.node, "2.0", PACKAGES)


def own_freeze_ends_an_unfetched_order(site: Site) -> None:
    today, path = datetime.now(UTC).date(), "/etc/lockkeeper/conf.d/90-freeze.toml"
    with site.ends_without_reboot("stocktaking"):
        site.await_text(site.machine_page, "Reboot now…")
        site.browser.press("Reboot now")
        site.node.run("systemctl", "stop", "lockkeeperd")
        site.browser.click("main button")
        site.node.write(path, f'[[freeze]]\nfrom = "{today - timedelta(1)}"\nto = "{today + timedelta(1)}"\nreason = "stocktaking"\n')
        try:
            site.node.run("systemctl", "start", "lockkeeperd")
            until("explain says why", lambda: "a freeze has begun" in site.node.rebootctl("explain").stdout, 90, 1, site.node.explain)
        finally:
            site.node.script(f"rm {path}; systemctl reload lockkeeperd")


def local_request_replaces_an_order(site: Site) -> None:
    with site.slot_taken():
        site.press("Reboot now")
        site.await_queue()
        site.node.rebootctl("reboot", "--now")
        for view in ("", site.machine_page):
            site.await_text(view, "a request on the machine has replaced the order")
            assert not re.search("Withdraw|It lapses", site.browser.texts("main")[0]), site.browser.texts("main")
        site.node.rebootctl("cancel")
