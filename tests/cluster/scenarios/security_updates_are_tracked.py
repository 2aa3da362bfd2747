"""Two servers report to a hub without taking part in its lock. One installs Debian's real security updates, and its log
names their CVEs. The other only looks: a search for one of the CVEs finds it, and it is a problem until it is patched.
"""

import csv
import gzip
import json
import re
import tempfile
from contextlib import closing
from pathlib import Path

from lab import host, manual, page
from lab.browser import Browser
from lab.fleet import Lab
from lab.monitoring import Inbox
from lab.node import Node
from lab.real_packages import Deb, RealPackages
from lab.server import Server
from lab.wait import until

TOKEN = "a-token-for-agents-and-viewers"
HUB = """
listen = "0.0.0.0:3333"
store = "embedded"
auth.token_file = "/etc/lockkeeper-hub/token"
view = { listen = "0.0.0.0:3334", token_file = "/etc/lockkeeper-hub/viewers" }
notify = { fleet_name = "shop", webhook_url_file = "/etc/lockkeeper-hub/webhook" }
"""
REPORT = "/etc/lockkeeper/conf.d/report.toml"
AGENT = 'fleet.security_limit = "1s"\nfleet_lock.token_file = "/etc/lockkeeper/token"\n'
# The hub reads all records this often while its lock does not change.
MESSAGE_TIMEOUT = 330


@manual.types_its_pages
def scenario(lab: Lab) -> None:
    patched, looking = servers = [Server(lab, "web-server", name) for name in ("web-1", "web-2")]
    hub = patched.node
    fixes = {name: cves for name, deb in patched.packages.updates.items() if (cves := fixed_cves(patched.packages, deb))}
    assert fixes, "Debian has no security update for this base; after a point release, try again in a few weeks"
    package = min(fixes, key=lambda name: (name != "libssl3", name))
    cve, updates = max(fixes[package]), patched.packages.updates_of([package])
    lab.say(f"{package} fixes {len(fixes[package])} CVEs, among them {cve}")
    examples = {"hub.example.com": hub.address, "CVE-2026-12345": cve, "libssl3": package, "openssl": package}
    audit = manual.Page(hub, "docs/audit.md", examples)

    with closing(Inbox(lab.net)) as inbox, closing(Browser(lab.net, lab.dir / "browser")) as browser:
        start_hub(lab, hub)
        for server in servers:
            server.offer(updates)
            manual.Page(server.node, "docs/audit.md", examples).follow("Looking before updating")
            server.node.write("/etc/lockkeeper/token", TOKEN)
            server.node.write("/etc/lockkeeper/conf.d/lab.toml", AGENT)
            server.node.enter("systemctl", "reload", "lockkeeperd")
            server.stage()
        until("both wait for the fix", lambda: machines_waiting_for(hub, cve) == ["web-1", "web-2"])

        update(patched)
        [entry] = json.loads(hub.rebootctl("log", "--json", "--package", package).stdout)["entries"]
        [logged] = entry["packages"]
        assert (entry["outcome"], logged["security"], set(logged["cves"])) == ("done", True, fixes[package]), entry
        assert (logged["from"], logged["to"]) == (patched.packages.installed[package].version, updates[package].version)
        until("only one waits for the fix", lambda: machines_waiting_for(hub, cve) == ["web-2"])
        assert cve in audit.follow("A machine's log")
        assert logged["from"] in audit.follow("Which machines have it?")
        found = json.loads(hub.rebootctl("nodes", "--package", package, "--json").stdout).values()
        assert {machine["name"]: machine["found"].split()[1] for machine in found} == {"web-1": logged["to"], "web-2": logged["from"]}
        assert "2 machines, 1 with security updates waiting" in audit.follow("The patch report")
        report = {row["name"]: row for row in csv.DictReader(hub.rebootctl("report", "--csv").stdout.splitlines())}
        assert int(report["web-1"]["max_time_to_patch_secs"]) > 0 and int(report["web-2"]["security_pending"]) > 0, report
        assert "Security updates overdue" in hub.rebootctl("doctor", check=False).stdout
        assert looking.node.versions([package]) == {package: logged["from"]}

        url = f"http://viewer:{TOKEN}-view@{hub.address}:3334/"
        look_at_pages(browser, url, cve)
        [opened, *_] = until("the problem is sent", lambda: inbox.messages("security-overdue"), MESSAGE_TIMEOUT, 1)
        assert opened["subject"].startswith("shop: Security updates overdue: web-"), opened

        update(looking)
        until("the page is clear", lambda: browser.open(url) or browser.texts(page.INCIDENTS) == ["Nothing needs attention"], 30, 1)
        [closed] = until("its end is sent", lambda: inbox.messages("resolved"), MESSAGE_TIMEOUT, 1)
        assert (closed["problem_id"], closed["status"]) == (opened["problem_id"], "closed"), closed
        page.kept_to_itself(browser, hub.address)


def fixed_cves(packages: RealPackages, deb: Deb) -> set[str]:
    """The CVE ids in the update's changelog, above the entry of the installed version."""
    if deb.name not in packages.installed:
        return set()
    with tempfile.TemporaryDirectory() as tree:
        host.command("dpkg-deb", "--extract", deb.file, tree)
        file = Path(tree, "usr/share/doc", deb.name, "changelog.Debian.gz")
        if not file.exists() or not file.resolve().is_relative_to(tree):
            return set()
        newer, installed, _ = gzip.decompress(file.read_bytes()).decode().partition(f" ({packages.installed[deb.name].version}) ")
    return set(re.findall(r"CVE-\d{4}-\d{4,}", newer)) if installed else set()


def start_hub(lab: Lab, node: Node) -> None:
    manual.give(node, lab.deb)
    node.script("dpkg --install /root/build/lockkeeper-hub_*.deb")
    for name, text in {"hub.toml": HUB, "token": TOKEN, "viewers": f"{TOKEN}-view", "webhook": f"{Inbox.url}/hooks/1"}.items():
        node.write(f"/etc/lockkeeper-hub/{name}", text)
    node.script("systemctl enable lockkeeper-hub; systemctl restart lockkeeper-hub")


def update(server: Server) -> None:
    server.node.write(REPORT, server.node.read(REPORT).replace('"off"', '"reboot"'))
    server.update()


def machines_waiting_for(node: Node, cve: str) -> list[str] | None:
    """`None` while the search cannot judge every machine."""
    search = node.rebootctl("nodes", "--cve", cve, "--json", check=False)
    return sorted(machine["name"] for machine in json.loads(search.stdout).values()) if search.returncode == 0 else None


def look_at_pages(browser: Browser, url: str, cve: str) -> None:
    browser.open(url)
    assert browser.texts(page.INCIDENTS) == ["Security updates overdue: web-2"]
    browser.fill(search=cve)
    browser.click("button")
    assert browser.texts(page.NAMES) == ["web-2"]
    page.suits_every_reader(browser, "search")
    browser.open(url)
    browser.click(f"{page.NAMES} a")
    assert cve in browser.texts("#updates")[0]
    browser.picture(page.PICTURES / "updates.png")
    browser.open(f"{url}report")
    assert browser.texts("tbody tr > :first-child") == ["web-1", "web-2"]
    browser.picture(page.PICTURES / "report.png")
