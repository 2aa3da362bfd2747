"""Three servers with Debian's real updates are a busy, a broken (twice) and a calm fleet in turn. Each time, the page and the terminal
give the answer first, and tell a failure once. Leaves the pictures and the agent's replies in build/page.
"""

import json
import re
import time
from contextlib import closing
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

from lab import hubs, page, terminal
from lab.bad_versions import TIMEOUT, WebServers
from lab.browser import Browser
from lab.fleet import Lab, each
from lab.node import Node
from lab.real_packages import Deb, with_other_library
from lab.repo import PORT, Repo
from lab.wait import until

LIBRARIES = (b"libjemalloc.so.2", b"libjemalloc.so.3")
COMMANDS = ["status", "explain", "plan", "log", "log 1", "nodes", "history", "report", "doctor"]
# The methods of org.lockkeeper1.Status whose replies tests/dbus/terminal.rs plays back.
REPLIES = ["Status", "Explain", "Record", "Details", "UpdateLog", "Quarantine", "Fleet"]
# It is daytime in one of them at any hour, so that the window is tonight's.
ZONES = ["Europe/Berlin", "America/New_York", "America/Los_Angeles", "Asia/Tokyo"]
# The nodes run the host's kernel, which would only distract in the README.
DEBIANS_KERNEL = "6.1.0-61-amd64"
REPLACE_TEXT = "void (document.body.innerHTML = document.body.innerHTML.replaceAll(...%s))"


def scenario(lab: Lab) -> None:
    servers = WebServers(lab)
    first, second, third = nodes = servers.nodes
    first.script("apt-get -qy install /root/build/lockkeeper-hub_*.deb", timeout=300)
    [join] = re.findall(r"rebootctl join lockkeeper://\S+", hubs.run(first, "init", "--join", "--address", first.address))
    each([second, third], lambda node: node.script(join))
    zone = next(name for name in ZONES if 8 <= datetime.now(ZoneInfo(name)).hour < 18)
    each(nodes, lambda node: node.script(f"ln -sf /usr/share/zoneinfo/{zone} /etc/localtime"))
    each(nodes, wait_for_tonight)
    with closing(Repo(lab.dir / "security", lab.net, PORT + 1)) as security, closing(Browser(lab.net, lab.dir / "browser")) as browser:
        security.release = lab.repo.release | {"Label": "Debian-Security", "Codename": f"{servers.packages.suite}-security"}
        each(nodes, lambda node: security.trust(node, "security"))
        browser.call("Emulation.setTimezoneOverride", timezoneId=zone)
        url = page.log_in(browser, hubs.run(first, "grant", "admin", "alice"))
        packages = servers.packages
        # The script of ca-certificates would take longer than all others together.
        updates = {name: deb for name, deb in packages.updates.items() if name != "ca-certificates"}
        fixes = {updates[name].file for name in packages.security_updates() & updates.keys()}

        def offer(files: dict[str, Path]) -> None:
            for repo in (lab.repo, security):
                repo.replace_all(file for file in files.values() if (file in fixes) == (repo is security))
                repo.publish()
            each(nodes, lambda node: node.run("rebootctl", "check", timeout=TIMEOUT))

        redis = [updates.get(name, packages.installed[name]) for name in ("redis-server", "redis-tools")]
        bad, fixed = (packages.raised(redis, number) for number in (1, 2))
        faulty = with_other_library(bad["redis-tools"], "/usr/bin/redis-check-rdb", LIBRARIES, lab.dir)
        offer(files_of(updates))
        busy(browser, url, nodes, updates)
        for node in nodes:
            install(node)
        offer(files_of(updates | bad) | {"redis-tools": faulty})
        broken(browser, url, nodes)
        second_bad_night(browser, url, nodes)
        offer(files_of(updates | fixed))
        for node in nodes:
            install(node)
        calm(browser, url, nodes)


def files_of(debs: dict[str, Deb]) -> dict[str, Path]:
    return {name: deb.file for name, deb in debs.items()}


def wait_for_tonight(node: Node) -> None:
    node.write("/etc/lockkeeper/conf.d/99-tonight.toml", '[[window]]\nstart = "03:00"\nlength = "2h"\n')
    node.script("rebootctl config check; systemctl restart lockkeeperd")


def install(node: Node) -> None:
    """With the steps on a terminal, until the machine is back from its reboot."""
    boot = node.boot_id
    shown = terminal.run(node, "apply --wait", TIMEOUT)
    assert re.search(r"● installing +\S*\[#*-*\] +\d+ %", shown), shown
    assert "✓ done, and healthy" in terminal.without_colour(shown) or until("it reboots", lambda: node.boot_id != boot)
    until(f"{node.name} is done", lambda: node.explain()["verdict"]["code"] == "up-to-date", TIMEOUT, 1, node.explain)


def look(browser: Browser, url: str, node: Node, state: str) -> dict[str, str]:
    """Checks and saves each view of the page and of the terminal. Returns the terminal's, and leaves the first page open."""
    outputs = {command: terminal.run(node, command) for command in COMMANDS}
    terminal.picture(browser, outputs, page.PICTURES / f"{state}-terminal.png")
    terminal.picture(browser, {command: outputs[command] for command in ("status", "nodes")}, page.PICTURES / f"{state}-status.png")
    shown = {command: terminal.without_colour(output) for command, output in outputs.items()}
    assert all(len(line) <= terminal.COLUMNS or line.startswith("  $") for text in shown.values() for line in text.splitlines()), shown
    record_replies(node, page.PICTURES / f"{state}.json")
    for view in ("updates", "history", "report", f"machine?id={node.status()['node']}", ""):
        browser.open(url + view)
        page.is_accessible(browser)
        page.suits_every_reader(browser, f"{state}-{view.partition('?')[0] or 'fleet'}")
    return shown


def record_replies(node: Node, file: Path) -> None:
    def call(interface: str, *words: str) -> dict:
        target = ["org.lockkeeper1", "/org/lockkeeper1", f"org.lockkeeper1.{interface}"]
        return json.loads(json.loads(node.run("busctl", "--json=short", "call", *target, *words).stdout)["data"][0])

    replies = {method: call("Status", method) for method in REPLIES} | {"History": call("Status", "History", "s", "")}
    logs = [machine["report"]["documents"]["log"] for machine in replies["Fleet"]["machines"].values()]
    replies["Documents"] = call("Control", "Documents", "s", json.dumps(logs))
    zone = node.script("readlink /etc/localtime").strip().partition("zoneinfo/")[2]
    file.write_text(json.dumps({"now": int(time.time()), "zone": zone, "replies": replies}, ensure_ascii=False) + "\n", encoding="utf-8")


def totals(browser: Browser, url: str) -> list[int]:
    """Patched, with security updates, to reboot, failed, silent."""
    browser.open(url)
    return [int(text) for text in browser.texts("#totals b")]


def busy(browser: Browser, url: str, nodes: list[Node], updates: dict[str, Deb]) -> None:
    until("all wait", lambda: totals(browser, url) == [0, 3, 0, 0, 0], 60, 1, lambda: browser.texts("main"))
    shown = look(browser, url, nodes[0], "busy")
    assert shown["status"].startswith("web-1  ● waiting for its window\n") and "tonight 03:00–05:00" in shown["status"], shown
    assert f"{len(updates)} staged" in shown["status"] and "security updates are staged" in nodes[0].rebootctl("status", "--brief").stdout
    assert len(browser.texts("#timeline .lane .expected")) == 3 and browser.texts("#timeline .lane .window")
    browser.press("Updates")
    assert {text.split()[0] for text in browser.texts("#updates tbody th")} == {deb.source for deb in updates.values()}
    cve = browser.texts("#updates a.word")[0]
    browser.press(cve)
    assert browser.texts(page.NAMES) == ["web-1", "web-2", "web-3"]
    kernel = nodes[0].script("uname -r").strip()
    for word, count in [("WEB-2", 1), ("nginx", 3), (kernel, 3), ("no-such-package", 0)]:
        browser.fill(search=word)
        browser.press("Search")
        assert len(browser.texts(page.NAMES)) == count, word


def broken(browser: Browser, url: str, nodes: list[Node]) -> None:
    first, second, _ = nodes
    said = terminal.without_colour(terminal.run(second, "apply --wait", TIMEOUT))
    assert "✗ failed, and rolled back" in said and re.search("│ .*error while loading", said), said
    each(nodes, lambda node: node.run("rebootctl", "check", timeout=TIMEOUT))
    until("all have planned again", lambda: first.explain()["verdict"]["code"] == "quarantined", TIMEOUT, 1, first.explain)
    until("it is rolled back", lambda: totals(browser, url)[3] == 0 and "rolled back" in browser.texts(page.INCIDENTS)[0], 60, 1)
    shown = look(browser, url, second, "broken")
    assert [command for command in COMMANDS if shown[command].count("libjemalloc") > 1] == [], shown
    assert all("libjemalloc" in shown[command] for command in ("status", "explain", "plan", "nodes", "doctor")), shown
    [headline] = browser.texts(page.INCIDENTS)
    assert re.fullmatch(r"redis \S+ failed on web-2, and was rolled back", headline), headline
    assert (
        "error while loading shared libraries" in browser.texts("#attention pre")[0] and browser.texts("main")[0].count("libjemalloc") == 1
    )
    assert browser.texts("#attention")[0].count(" more") <= 1, browser.texts("#attention")
    assert len(browser.texts("#machines a[href='#incident-0']")) == len(nodes)
    assert first.rebootctl("status", "--brief").stdout.count("\n") == 1
    assert totals(browser, url) == [3, 0, 0, 0, 0] and "needs you" not in browser.texts("main")[0], browser.texts("main")
    browser.value(REPLACE_TEXT % json.dumps([first.script("uname -r").strip(), DEBIANS_KERNEL]))
    browser.picture(page.PICTURES / "readme.png")


def second_bad_night(browser: Browser, url: str, nodes: list[Node]) -> None:
    """nginx dies on the machine that has rolled back, and another machine loses its security archives."""
    first, second, third = nodes
    sources = "/etc/apt/sources.list.d"
    second.script("mv /etc/nginx/mime.types /root; systemctl restart nginx || true")
    third.script(f"cp -a {sources} /root; rm {sources}/security.sources; sed -i 's/ fixes$//' {sources}/lab.sources; rebootctl check")
    until(
        "each cause has a card", lambda: browser.open(url) or len(browser.texts(page.INCIDENTS)) == 3, 180, 2, lambda: browser.texts("main")
    )
    shown = look(browser, url, second, "two-nights")
    cards = " ".join(browser.texts(page.INCIDENTS))
    assert all(cards.count(cause) == 1 for cause in ("redis", "nginx", "security fixes: web-3")), cards
    assert "back in service" not in browser.texts("main")[0] and "nginx" in shown["status"], shown
    second.script("mv /root/mime.types /etc/nginx; systemctl restart nginx")
    # It would be lifted after a day.
    until("nginx is back", lambda: "failed-later" not in str(second.verdicts()), 60, 1)
    first.rebootctl("quarantine", "lift", "nginx")
    third.script(f"cp -a /root/sources.list.d/. {sources}")


def calm(browser: Browser, url: str, nodes: list[Node]) -> None:
    def is_calm() -> bool:
        return totals(browser, url) == [3, 0, 0, 0, 0] and browser.texts(page.INCIDENTS) == ["Nothing needs attention"]

    until("all are patched", is_calm, 120, 1, lambda: browser.texts("main"))
    shown = look(browser, url, nodes[1], "calm")
    assert shown["nodes"].startswith("✓ 3 machines: 3 patched\n"), shown
