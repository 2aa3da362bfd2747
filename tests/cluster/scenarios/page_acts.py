"""An administrator halts, resumes, quarantines, lifts, installs, reboots, rolls back, freezes and forgets on the hub's page, in
Chromium and without JavaScript. The history has each action under their name. A viewer and forged requests change nothing,
and text from machines stays text in every view.
"""

import hashlib
import json
import re
import ssl
from contextlib import closing
from datetime import UTC, datetime, timedelta
from urllib.parse import quote, urlencode

from lab import hubs, page
from lab.browser import Browser
from lab.fleet import CONFIG, Lab, on
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

PACKAGES = {"lab-tool": Kind.PLAIN, "lab-docs": Kind.PLAIN}
HOSTILE = "<img src=x onerror=window.evil=1 data-evil>\"'></script></title></textarea>`{{7*7}}`&amp;" + "W" * 60
VIEWS = ["", "updates", "history", "report"]


def scenario(lab: Lab) -> None:
    [node] = lab.boot(["web-1"], members=0, with_workloads=False)
    lab.offer("1.0", PACKAGES)
    lab.install([node], ["lockkeeper", *PACKAGES])
    hubs.install(node, lab.deb)
    closed = f'[[window]]\nstart = "{(datetime.now(UTC).hour + 6) % 24}:00"\nlength = "2h"\n'
    node.write(CONFIG, hubs.SHORT_TIMES)
    hubs.run(node, "init", "--join", "--address", node.address)
    node.write("/etc/lockkeeper/conf.d/99-closed.toml", closed)
    node.run("systemctl", "reload", "lockkeeperd")
    lab.offer("2.0", PACKAGES)
    node.look()
    alice, bob = hubs.run(node, "grant", "admin", "alice"), hubs.run(node, "grant", "viewer", "bob")
    hub = HubClient(lab, node, re.search(r"Password: (\S+)", alice)[1])
    with closing(Browser(lab.net, lab.dir / "browser")) as browser:
        browser.call("Emulation.setScriptExecutionDisabled", value=True)
        url = page.log_in(browser, bob)
        a_viewer_changes_nothing(browser, url, node)
        url = page.log_in(browser, alice)
        forged_requests_change_nothing(browser, url, node)
        halts_by_keyboard_and_resumes(browser, url, node)
        quarantines_and_lifts(browser, url, node)
        installs_and_reboots(browser, url, node)
        acts_on_one_machine(lab, browser, url, node)
        freezes_and_thaws(browser, url, node)
        frees_a_slot(browser, url, node, hub)
        everything_is_in_the_history(browser, url)
        browser.call("Emulation.setScriptExecutionDisabled", value=False)
        times_are_in_the_readers_zone(browser, url)
        hostile_text_stays_text(browser, url, node, hub)
        page.kept_to_itself(browser, node.address)
        logins_end(browser, url, node, alice)


class HubClient:
    """Plays other machines, with an administrator's token."""

    def __init__(self, lab: Lab, node: Node, token: str) -> None:
        self._lab, self._node, self._token = lab, node, token
        self._tls = ssl.create_default_context(cadata=node.read("/etc/lockkeeper-hub/tls.crt"))

    def post(self, path: str, document: dict) -> None:
        body = json.dumps(document).encode()
        status, answer = self._lab.net.http(self._node.address, 3333, f"/v1/{path}", body, 20, self._tls, self._token)
        assert status == 200, (path, answer)

    def change(self, group: str, operation: dict, by: str = "an admin") -> None:
        self.post("group", {"client_params": {"id": "-", "group": group}, "change": {"op": operation, "by": by, "reason": by}})


def halts(node: Node) -> list[str]:
    lock = node.status()["locks"][0]
    return [halt["reason"] for halt in [lock["halt"], *lock["more_halts"]] if halt]


def confirm(browser: Browser, reason: str = "") -> None:
    assert browser.texts("h1")[0].endswith("?"), browser.texts("main")
    browser.fill(reason=reason)
    browser.click("main button")
    assert browser.texts("#notice"), browser.texts("main")


def submit(browser: Browser, action: str, **fields: str) -> str:
    """Sends a form of our own from the open page, and returns the heading of the answer."""
    inputs = "".join(f'<input name="{name}" value="{value}">' for name, value in fields.items())
    browser.value(f"document.body.innerHTML = {json.dumps(f'<form method=post action={action}>{inputs}<button>')}")
    browser.click("button")
    return browser.texts("h1")[0]


def form_field(browser: Browser, name: str) -> str:
    return browser.value(f"document.querySelector('[name={name}]').value")


def a_viewer_changes_nothing(browser: Browser, url: str, node: Node) -> None:
    for view in VIEWS:
        browser.open(url + view)
        assert not browser.texts("[href^=action], [action=action]"), view
    token = form_field(browser, "token")
    browser.open(f"{url}action?do=halt")
    assert browser.texts("h1") == ["Not allowed"]
    assert submit(browser, "action", do="halt", reason="by a viewer", token=token) == "Not allowed"
    assert not halts(node)
    browser.press("Log out")


def forged_requests_change_nothing(browser: Browser, url: str, node: Node) -> None:
    """Each differs in one thing from a request that works."""
    browser.open(f"{url}action?do=halt")
    fields = {"do": "halt", "reason": "forged", "seen": form_field(browser, "seen"), "token": form_field(browser, "token")}
    for token in ("", "0" * len(fields["token"])):
        assert submit(browser, "action", **fields | {"token": token}) == "Not allowed"
    browser.open(f"{url}action?{urlencode(fields)}")
    assert browser.texts("h1") == ["Halt the fleet?"]
    browser.open("data:text/html,another site")
    assert submit(browser, f"{url}action", **fields) == "Not allowed"
    assert not halts(node)
    browser.open(url)
    assert submit(browser, "action", **fields) == "Fleet of 1 machine" and halts(node) == ["forged"]
    node.rebootctl("resume")


def halts_by_keyboard_and_resumes(browser: Browser, url: str, node: Node) -> None:
    def tab_to(condition: str) -> None:
        until(condition, lambda: browser.key("Tab") or browser.value(f"document.activeElement.{condition}"), 20, 0)

    browser.open(url)
    tab_to("innerText == 'Halt…'")
    browser.key("Enter", loads_page=True)
    tab_to("name == 'reason'")
    browser.call("Input.insertText", text="a sale")
    browser.key("Enter", loads_page=True)
    assert halts(node) == ["a sale"] and browser.texts("main")[0].count("a sale") == 1, browser.texts("main")
    browser.press("Resume")
    # A halt that she has not read must not be lifted.
    node.rebootctl("halt", "--reason", "a migration")
    browser.click("main button")
    assert "has changed" in browser.texts("[role=alert]")[0] and len(halts(node)) == len(browser.texts("main li")) == 2
    confirm(browser)
    assert not halts(node)


def quarantines_and_lifts(browser: Browser, url: str, node: Node) -> None:
    def staged() -> list[str]:
        node.look()
        return [package["name"] for package in (node.status()["staged"] or {"packages": []})["packages"]]

    for version, expected in [("v2.0", "No machine is offered this version"), ("2 0", "not a valid name or version")]:
        browser.open(f"{url}updates")
        browser.fill(package="lab-docs", version=version)
        browser.click("#quarantine button")
        assert expected in browser.texts("main")[0], browser.texts("main")
    browser.open(f"{url}updates")
    browser.press("Quarantine: lab-docs")
    assert not browser.texts("[role=alert]")
    confirm(browser, "its changelog looks wrong")
    until("the machine skips it", lambda: staged() == ["lab-tool"])
    until("the page says so", lambda: browser.open(f"{url}updates") or "kept back (quarantined): web-1" in browser.texts("#updates")[0])
    browser.press("Lift quarantine: lab-docs")
    confirm(browser)
    until("the machine stages it again", lambda: staged() == ["lab-docs", "lab-tool"])


def installs_and_reboots(browser: Browser, url: str, node: Node) -> None:
    def is_done() -> bool:
        browser.open(url)
        return "1 of 1 done" in browser.texts("#now")[0] and node.phase() == "steady"

    browser.open(f"{url}updates")
    browser.press("Install now: lab-tool")
    confirm(browser)
    until("it is installed", is_done, 120, 1, lambda: browser.texts("main"))
    assert on(node, "2.0", ["lab-tool"]) and on(node, "1.0", ["lab-docs"])

    boot = node.boot_id
    node.script("touch /run/reboot-required")
    node.look()
    until("the page knows", lambda: browser.open(f"{url}?state=reboot") or browser.texts(page.NAMES) == ["web-1"])
    browser.press("Reboot now")
    assert browser.texts("main li")[0] == "web-1" and "installs its staged updates" in browser.texts("main")[0]
    confirm(browser)
    until("it has rebooted", lambda: node.boot_id not in (None, boot) and node.phase() == "steady", 180, 1)
    # The hub has rebooted with it, and still knows the login.
    until("it is done", is_done, 60, 1, lambda: browser.texts("main"))
    assert on(node, "2.0", PACKAGES)


def acts_on_one_machine(lab: Lab, browser: Browser, url: str, node: Node) -> None:
    def offered() -> list[str]:
        browser.open(f"{url}machine?id={node.id}")
        return browser.texts("main .actions a")

    def order(label: str) -> None:
        until(f"the page offers {label}", lambda: f"{label}…" in offered(), 90, 1, offered)
        browser.press(label)
        confirm(browser)
        # Reading the status makes the agent look at the lock before its next poll.
        node.status()

    assert "Update now…" not in offered() and "Forget it…" not in offered()
    lab.offer("3.0", PACKAGES)
    node.look()
    order("Update now")
    until("it is updated", lambda: on(node, "3.0", PACKAGES) and node.phase() == "steady", 120, 1)
    order("Roll back")
    until("it is rolled back", lambda: on(node, "2.0", PACKAGES) and node.phase() == "steady", 120, 1)
    until("there is no second rollback", lambda: offered() == ["Reboot now…"], 30, 1, offered)
    node.rebootctl("halt", "--reason", "a test")
    until("nothing is offered that a halt would stop", lambda: offered() == [], 30, 1, offered)
    node.rebootctl("resume")
    boot = node.boot_id
    order("Reboot now")
    until("it has rebooted", lambda: node.boot_id not in (None, boot) and node.phase() == "steady", 180, 1)


def freezes_and_thaws(browser: Browser, url: str, node: Node) -> None:
    today = datetime.now(UTC).date()
    for first, last, reason in [(today - timedelta(1), today + timedelta(1), "a sale"), (today + timedelta(9), "", "an audit")]:
        browser.open(url)
        browser.fill(**{"from": str(first), "to": str(last)})
        browser.press("Freeze")
        confirm(browser, reason)
    until("the machine is frozen", lambda: "a sale" in node.status()["window"], 90, 1)
    until("the page says so", lambda: browser.open(url) or "frozen" in browser.texts("#groups tbody th")[0], 30, 1)
    browser.press("End the freeze")
    confirm(browser)
    until("the machine is no longer frozen", lambda: "frozen" not in node.status()["window"], 90, 1)
    assert "an audit" in browser.texts("#groups")[0] and "a sale" not in browser.texts("#groups")[0]
    browser.open(f"{url}action?do=freeze&from=2001-01-01")
    assert browser.texts("h1") == ["Not possible"]


def frees_a_slot(browser: Browser, url: str, node: Node, hub: HubClient) -> None:
    """Only that of a machine which seems dead. It also withdraws an order that the machine would never take."""
    record = {"name": "db-1", "phase": "rebooting", "text": "", "service": "down", "report": {"groups": ["db"]}}
    hub.post("node", {"id": "dead", "record": record})
    for machine, group, expected in [("dead", "db", 1), ("busy", "cache", 3600)]:
        since = datetime.now(UTC).isoformat()
        holder = {
            "node": machine,
            "name": machine,
            "nonce": "",
            "boot_id": "",
            "since": since,
            "reason": "a disk",
            "expected_secs": expected,
        }
        hub.change(group, {"lock": holder})
    until("it is overdue", lambda: browser.open(url) or "Not back: dead" in browser.texts(page.INCIDENTS), 60, 1)
    browser.press("Free its slot")
    confirm(browser, "scrapped")
    assert browser.texts("#now tbody th") == ["cache"]
    browser.open(f"{url}action?do=forget&id={node.id}")
    assert browser.texts("h1") == ["Not possible"]
    browser.open(f"{url}action?do=unlock&id=busy")
    assert browser.texts("h1") == ["Not possible"]
    browser.open(f"{url}action?do=install&package=lab-docs&group=db")
    confirm(browser)
    browser.press("Withdraw")
    confirm(browser)
    assert "lab-docs" not in browser.texts("#now")[0]


def everything_is_in_the_history(browser: Browser, url: str) -> None:
    browser.screen(1200, "light", "screen")
    browser.open(f"{url}history")
    rows = [row.split("\t")[2:] for row in browser.texts("tbody tr") if "\talice (on the page)\t" in row]
    for expected in (
        ["halted default", "a sale"], ["resumed default"], ["quarantined lab-docs 2.0"], ["lifted the quarantine of lab-docs 2.0"],
        ["gave an order to default", "install lab-tool"], ["gave an order to default", "reboot"],
        ["freed the slot of dead in db", "scrapped"], ["ended the order to db"],
    ):  # fmt: skip
        assert expected in rows, (expected, browser.texts("tbody tr"))


def times_are_in_the_readers_zone(browser: Browser, url: str) -> None:
    """The offset of this zone is in no other, and has 45 minutes."""
    browser.call("Emulation.setTimezoneOverride", timezoneId="Asia/Kathmandu")
    browser.open(url)
    until("the window is in her zone", lambda: re.search(r"\d\d:45–\d\d:45", browser.texts("#machines")[0]), 20)


def hostile_text_stays_text(browser: Browser, url: str, node: Node, hub: HubClient) -> None:
    """A copy of the real machine has it in every text of its record and its documents."""

    def spoil(value: object, key: str = "") -> object:
        if isinstance(value, dict):
            return {name: spoil(inner, name) for name, inner in value.items()}
        if isinstance(value, list):
            return [spoil(inner, key) for inner in value] or ([HOSTILE] if key in ("cves", "reboot") else [])
        has_fixed_form = key in ("groups", "kind", "outcome", "plan") or re.match(r"\d{4}-\d\d-\d\dT", str(value))
        return HOSTILE if isinstance(value, str) and not has_fixed_form else value

    browser.open(url)
    real = json.loads(browser.value(f"fetch('machine.json?id={node.id}').then(answer => answer.text())"))
    texts = {name: json.dumps(spoil(real[name])) for name in ("pending", "log")}
    record = spoil(real["machine"])
    record["report"] |= {
        "documents": {name: hashlib.sha256(text.encode()).hexdigest()[:32] for name, text in texts.items()},
        "failed_since": datetime.now(UTC).isoformat(), "container_updates": [HOSTILE], "also": [{"code": "disk-full", "text": HOSTILE}],
    }  # fmt: skip
    record["text"] = f"{HOSTILE}: “{HOSTILE}”; log: {HOSTILE}"
    hub.post("node", {"id": HOSTILE[:40], "record": record})
    for text in texts.values():
        hub.post("documents", {"put": {"node": HOSTILE[:40], "text": text}})
    hub.change("default", {"halt": {"halt": {"reason": HOSTILE, "by": HOSTILE, "since": datetime.now(UTC).isoformat()}}}, HOSTILE)
    node.rebootctl("quarantine", "add", "lab-docs=3.0", "--reason", HOSTILE)
    until("it is listed", lambda: browser.open(url) or HOSTILE in browser.texts(page.NAMES))
    word = quote(HOSTILE)
    others = [f"machine?id={quote(HOSTILE[:40])}", f"?search={word}", f"updates?package={word}", "action?do=resume"]
    others += [f"action?do=quarantine&package={word}&version={word}", f"action?do=halt&group={word}x"]
    for number, view in enumerate([*VIEWS, *others]):
        browser.open(url + view)
        assert "<img src=x" in browser.texts("main")[0], view
        assert not browser.value("window.evil || document.querySelector('[data-evil], main img, body script') != null"), view
        page.suits_every_reader(browser, f"hostile-{number}")
        page.is_accessible(browser)


def logins_end(browser: Browser, url: str, node: Node, granted: str) -> None:
    """On the hub, not only in the browser."""
    browser.open(url)
    [cookie] = [one for one in browser.call("Network.getCookies")["cookies"] if one["name"] == "lockkeeper-session"]
    assert cookie["httpOnly"] and cookie["secure"], cookie
    others = browser.call("Network.getCookies", urls=[f"https://{node.address}:8443/", f"https://{node.address}:8443/s-0/"])["cookies"]
    assert "lockkeeper-session" not in [one["name"] for one in others], "another application on the host gets the session"
    browser.open(re.sub(r"s-\w+/$", "history", url))
    until("a bookmark leads to the login", lambda: browser.value("location.href") == f"{url}history" and browser.texts("#login span"), 10)
    browser.press("Log out")
    page.is_accessible(browser)
    browser.call("Network.setCookie", name=cookie["name"], value=cookie["value"], url=url, path=cookie["path"])
    browser.open(url)
    browser.fill(name="alice", password="wrong")
    browser.press("Log in")
    assert browser.texts("[role=alert]") == ["The password is wrong."]
    url = page.log_in(browser, granted)
    hubs.run(node, "revoke", "alice")
    browser.open(url)
    assert browser.texts("h1") == ["Log in"]
