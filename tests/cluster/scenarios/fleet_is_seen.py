"""A fleet set up as docs/fleet.md, messages.md and metrics.md say: machines update in the forecast order; one that does not
come back causes exactly one message within a minute; the page, `rebootctl nodes` and Prometheus agree.
"""

import json
import re
from contextlib import closing
from datetime import UTC, datetime

from lab import manual, monitoring, page
from lab.browser import Browser
from lab.fleet import CONFIG, Lab, each
from lab.monitoring import Inbox
from lab.node import Node
from lab.repo import Kind
from lab.wait import until

SET = {"lab-tool": Kind.PLAIN}
EXPECTED = 60
QUICK = 'drain.wait = "0s"\nverify.settle = "0s"\nverify.grace = "0s"\n'
MORE = "/etc/lockkeeper/conf.d/more.toml"
TEXTFILE = "/var/lib/prometheus/node-exporter/lockkeeper.prom"


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    ops, lost, *webs = nodes = lab.boot(["ops", "db-1", *(f"web-{n}" for n in range(1, 6))], members=1, with_workloads=False)
    lab.offer("1.0", SET)
    lab.install(nodes, ["lockkeeper", *SET])
    manual.give(ops, lab.deb)
    ops.script("apt-get -q install /root/build/lockkeeper-hub_*.deb")
    token = typed(ops, "fleet", "The page")[0].split()[0]
    typed(webs[-1], "metrics", "Each machine")
    with closing(Inbox(lab.net)) as inbox, monitoring.prometheus(lab, ops, token, webs[-1]):
        overdue = the_sender_is_lost(lab, lost)
        each(webs, lambda node: node.write(MORE, QUICK))
        each(webs, lambda node: lab.configure(node, interval="1h"))
        each(webs, lambda node: typed(node, "messages", "A webhook"))
        assert len(inbox.messages("test")) == len(webs) + 1
        one_machine_sends_for_itself(ops, inbox)
        all_queue(lab, webs)
        assert "group default is halted" in typed(webs[0], "fleet", "The forecast")[0]
        [message] = until("db-1 is reported", lambda: inbox.messages("not-back"), 2 * EXPECTED)
        assert message["subject"] == "Not back: db-1" and f"rebootctl forget {lost.id}" in message["body"], message
        assert 0 <= message["arrived"] - overdue < 60, message["arrived"] - overdue
        lab.say(f"reported {message['arrived'] - overdue:.0f} s after it was overdue")
        monitoring.dashboard_has_data(lab.net)
        until("its alert is raised", lambda: monitoring.query(lab.net, 'ALERTS{alertname="LockkeeperMachineNotBack",name="db-1"}'))
        for name in set(re.findall(r"lockkeeper_\w+", (monitoring.SHIPPED / "alerts.yml").read_text())):
            until(f"{name}, which a rule uses, is exported", lambda n=name: monitoring.query(lab.net, n), 30, 0.5)
        the_update_goes_as_forecast(lab, webs)
        with closing(Browser(lab.net, lab.dir / "browser")) as browser:
            url = f"http://viewer:{token.replace('/', '%2F')}@{ops.address}:3334/"
            the_page_agrees_with_rebootctl(lab, browser, url, webs)
            it_comes_back(browser, lost, webs[0], inbox)
            ops.enter("systemctl", "stop", "lockkeeper-hub")
            until("the page says that it is old", lambda: "out of date" in browser.texts("#stale")[0])
            page.kept_to_itself(browser, ops.address)
        assert [len(inbox.messages(event)) for event in ("not-back", "back")] == [1, 1], inbox.taken


def typed(node: Node, document: str, section: str) -> list[str]:
    return manual.follow(node, manual.section(f"docs/{document}.md", section), {"https://example.com": Inbox.url})


def said(node: Node, *args: str) -> dict:
    return json.loads(node.rebootctl(*args, "--json").stdout)


def seconds(time: str) -> float:
    return datetime.fromisoformat(time).timestamp()


def the_sender_is_lost(lab: Lab, node: Node) -> float:
    """The worst case: it is alone in its group, and the one elected to send. Returns when it will be overdue."""
    node.write(MORE, f'lock.expected = "{EXPECTED}s"\ndrain.wait = "1h"\n')
    lab.configure(node, group="db", interval="1h")
    typed(node, "messages", "A webhook")
    until("it is elected", lambda: list(lab.etcd.keys("/sender").values()) == [node.name])
    node.rebootctl("reboot", "--now")
    until("it drains", lambda: said(node, "nodes").get(node.id, {}).get("phase") == "draining")
    node.power_cut()
    node.write(MORE, QUICK)
    return seconds(lab.etcd.slots("db")["holders"][0]["since"]) + EXPECTED


def one_machine_sends_for_itself(node: Node, inbox: Inbox) -> None:
    """Through a real setgid sendmail. Afterwards it joins the fleet as a client of the hub."""
    assert "no notification target" in node.rebootctl("notify", "--test", check=False).stderr
    node.write(CONFIG, 'strategy = "reboot"\nnotify.mail_to = "root"\n')
    node.enter("systemctl", "restart", "lockkeeperd")
    assert "sendmail is missing" in node.rebootctl("notify", "--test", check=False).stdout
    monitoring.unpack(node, "dma")
    node.script("install -d -m 2770 -g mail /var/spool/dma")
    assert typed(node, "messages", "Mail") == ["mail: sent\n"]
    typed(node, "messages", "A dead man's switch")
    until("the switch is pinged", lambda: any(path == "/ping/secret" for _, path, _ in inbox.taken))
    node.rebootctl("lock", "--expected", "1s")
    until("its late slot is mailed", lambda: "Subject: [lockkeeper] Not back: ops" in (node.read("/var/mail/root") or ""))
    node.rebootctl("unlock")
    node.write("/root/hub.toml", 'notify.mail_to = "root"\n')
    node.enter("/usr/libexec/lockkeeper/lockkeeper-hub", "--config", "/root/hub.toml", "--notify-test")
    node.write(CONFIG, 'strategy = "fleet-lock"\nfleet_lock.url = "http://127.0.0.1:3333"\nlock.group = "tools"\npackages.origins = "all"\n')
    node.enter("systemctl", "restart", "lockkeeperd")
    node.rebootctl("check")


def all_queue(lab: Lab, webs: list[Node]) -> None:
    """One machine learns how long an update takes. Then all queue for the next one, behind a halt."""
    until("all have checked", lambda: len(said(webs[0], "nodes", "--group", "default", "--verdict", "up-to-date")) == len(webs))
    lab.offer("1.1", SET)
    webs[0].look()
    lab.wait_updated(webs[:1], "1.1", SET)
    webs[0].rebootctl("halt", "--reason", "a release")
    lab.offer("2.0", SET)
    each(webs, Node.look)
    until("all queue", lambda: len(lab.etcd.group("default")[1]) == len(webs))


def the_update_goes_as_forecast(lab: Lab, webs: list[Node]) -> list[tuple[float, float]]:
    """In order. Returns for each machine how far ahead it was forecast, and by how much that was off."""
    webs[0].rebootctl("resume")
    forecast = said(webs[0], "forecast")
    until("all are updated", lab.at_rest, 120, 0.5)
    began = [entry for entry in said(webs[0], "history") if entry["what"] == "locked"][-len(webs):]
    assert [outage["name"] for outage in forecast["outages"]] == [entry["name"] for entry in began]
    starts = [seconds(outage["from"]) for outage in forecast["outages"]]
    return [(start - seconds(forecast["at"]), seconds(entry["at"]) - start) for start, entry in zip(starts, began)]


def the_page_agrees_with_rebootctl(lab: Lab, browser: Browser, url: str, webs: list[Node]) -> None:
    """Without JavaScript, while three machines wait for a window."""
    lab.offer("2.1", SET)
    for node in webs[1:4]:
        node.write(MORE, f'[[window]]\nstart = "{(datetime.now(UTC).hour + 6) % 24}:00"\nlength = "2h"\n')
    each(webs[1:4], lambda node: node.script("systemctl reload lockkeeperd; rebootctl check"))
    assert "has not reported for" in typed(webs[0], "fleet", "On the command line")[0]
    until("three wait", lambda: len(said(webs[0], "nodes", "--verdict", "window-closed")) == 3)
    until("the file has the metrics", lambda: webs[-1].rebootctl("metrics").stdout == webs[-1].enter("cat", TEXTFILE).stdout)
    browser.call("Emulation.setScriptExecutionDisabled", value=True)
    browser.screen(1200)

    def agree(*args: str) -> bool:
        listed = said(webs[0], "nodes", *args).values()
        rows = zip(browser.texts(page.NAMES), browser.texts("#machines tbody tr > :nth-child(3)"))
        return [row for row in rows if row[0] != "db-1"] == [(one["name"], f"{count} other" if (count := one["report"]["staged"]["all"]) else "none") for one in listed if one["name"] != "db-1"]

    until("both say the same", lambda: browser.open(url) or agree(), 20, seen=lambda: browser.texts("#machines tr"))
    assert browser.texts(page.NAMES) == ["db-1", "ops", *(node.name for node in webs)]
    assert browser.texts(page.INCIDENTS) == ["Not back: db-1"]
    assert sorted(browser.texts("#timeline .lane:has(.expected) a")) == ["web-2", "web-3", "web-4"]
    page.suits_every_reader(browser, "fleet")
    browser.click("a[href*='sort=staged']")
    assert agree("--sort", "staged") and browser.texts(page.NAMES)[0] == "web-2"
    browser.open(f"{url}?sort=staged&verdict=window-closed")
    assert agree("--sort", "staged", "--verdict", "window-closed")
    browser.fill(search="B-3")
    browser.click("button")
    assert browser.texts(page.NAMES) == ["web-3"]
    browser.click(f"{page.NAMES} a")
    assert browser.texts("#history td:nth-child(3)") == ["released its slot in default", "took a slot in default"]
    page.suits_every_reader(browser, "machine")
    browser.call("Emulation.setScriptExecutionDisabled", value=False)
    browser.open(url)


def it_comes_back(browser: Browser, lost: Node, other: Node, inbox: Inbox) -> None:
    """While the webhook is down, and another machine is renamed. The page and `--watch` follow by themselves."""
    browser.value("document.querySelector('[name=search]').value = 'half typed'")
    other.enter("systemd-run", "--property=StandardOutput=file:/root/watched", "rebootctl", "nodes", "--watch", "--json")
    until("the list is printed", lambda: other.read("/root/watched"))
    other.enter("hostname", "shop-1")
    inbox.status = 503
    lost.start()
    until("doctor knows", lambda: "notify-failed" in other.rebootctl("doctor", check=False).stdout, 60, 1)
    inbox.status = 200
    [message] = until("it is reported back", lambda: inbox.messages("back"))
    assert message["subject"] == "Back: db-1", message
    until("the page follows", lambda: "shop-1" in browser.texts(page.NAMES) and "Not back: db-1" not in browser.texts(page.INCIDENTS))
    assert browser.value("document.querySelector('[name=search]').value") == "half typed"
    until("the list follows", lambda: "shop-1" in other.read("/root/watched").rpartition("\n")[0])
    names = [json.loads(line)[other.id]["name"] for line in other.read("/root/watched").split("\n")[:-1]]
    assert (names[0], names[-1]) == ("web-1", "shop-1"), names
