"""Two years of one channel, with a release each month and signatures that last for seconds. Two publishers and a timer share it,
the archive keeps only the newest versions, and one machine is off all the time. A laptop is lost, everything is restored
from a backup, the publishers fall ill, and releases are recalled. In the end every machine runs the newest release, whole.
"""

import json
import tempfile
from pathlib import Path

from lab.fleet import Lab, each
from lab.node import Node
from lab.repo import download, field, repacked
from lab.wait import until

# Debian's packages, raised in version each month.
PACKAGES = ["lzip", "tree"]
DATABASE = "hello"
PUBLISHERS = ["/srv/server", "/srv/laptop", "/srv/desktop"]
# The first is the timer's, which discards what is not published there.
SERVER, LAPTOP, DESKTOP = PUBLISHERS
WWW = "/srv/www/channel"
URL = "http://127.0.0.1/channel"
TIMER = "lockkeeper-channel-refresh@srv-server"
SLICE = "system.slice/system-lockkeeper\\x2dchannel\\x2drefresh.slice"
LIFETIMES = ["--valid-for=online=60s", "--valid-for=release=150s", "--valid-for=root=1800s"]
SITE = "server { listen 80 default_server; root /srv/www; location ~ \\.deb$ { limit_rate %s; } }\n"
FOLLOW = '[channel]\nname = "stable"\nurls = ["http://{address}/channel"]\n'
DAILY = "[Timer]\nOnCalendar=\nOnActiveSec=1s\nOnUnitInactiveSec=8s\nRandomizedDelaySec=0\nAccuracySec=1s\n"
REFRESH = f"""[Unit]
StartLimitIntervalSec=0
[Service]
ExecStartPre=/usr/bin/rebootctl channel -C %f pull {URL}
ExecStart=/usr/bin/rebootctl channel -C %f publish {WWW}
"""


class Company:
    """The machines, and the publishers' directories on `www`, which is also the machine that releases are made from."""

    def __init__(self, lab: Lab, scratch: Path) -> None:
        self.lab, self.scratch = lab, scratch
        self.www, self.web, self.db, self.off = lab.boot(["www", "web-1", "db-1", "off-1"], members=1, with_workloads=False)
        self.awake = [self.web, self.db]
        self.originals = {name: download(scratch / name, name) for name in [*PACKAGES, DATABASE]}
        self.month, self.channel = 0, "stable"
        self.versions: dict[str, dict[str, str]] = {}
        self.next_month()

    def next_month(self) -> None:
        """The archive replaces all packages with newer ones."""
        self.month += 1
        self.in_archive = {name: f"{field(deb, 'Version')}+lab{self.month}" for name, deb in self.originals.items()}
        self.debs = [repacked(deb, self.in_archive[name], self.scratch) for name, deb in self.originals.items()]
        self.lab.repo.replace_all(self.debs)
        self.lab.publish()

    def channel_command(self, directory: str, *args: str) -> str:
        return self.www.run("rebootctl", "channel", "-C", directory, *args).stdout

    def change(self, directory: str, *args: str) -> str:
        """Pulls, makes a change and publishes it; again if the timer has published in between."""
        for _ in range(5):
            self.channel_command(directory, "pull", URL)
            said = self.channel_command(directory, *args)
            published = self.www.run("rebootctl", "channel", "-C", directory, "publish", WWW, check=False)
            if published.returncode == 0:
                return said
            assert "changes that are missing from this directory" in published.stderr, published
        raise AssertionError("the timer always came first")

    def release(self, version: str = "", options: tuple[str, ...] = ("--keep-packages",)) -> str:
        """One of the publishers releases what the archive has now. Returns the version."""
        version = version or f"{2027 + (self.month - 1) // 12}.{(self.month - 1) % 12 + 1}.0"
        self.www.script("apt-get -q --error-on=any update >&2; apt-get -qy upgrade >&2; rebootctl channel set > /srv/set.json")
        self.versions[version] = self.in_archive
        self.change(LAPTOP if self.month % 2 else DESKTOP, "add", version, "--to", self.channel, "--set", "/srv/set.json", *options)
        return version

    def monthly_release(self) -> str:
        self.next_month()
        return self.release()

    def has_packages_of(self, node: Node, version: str) -> bool:
        return node.versions(PACKAGES) == {name: self.versions[version][name] for name in PACKAGES}

    def wait_until_running(self, version: str, nodes: list[Node] | None = None) -> None:
        for node in nodes or self.awake:
            expect(node, "release", f"release {version} of stable runs here")
            assert self.has_packages_of(node, version), node.versions(PACKAGES)
        self.lab.say(f"month {self.month}: {version} runs")

    def timer(self, verb: str) -> None:
        self.www.run("systemctl", verb, f"{TIMER}.timer")
        until("the timer's service has ended", lambda: not self.www.processes(f"{TIMER}.service", SLICE), 30)

    def serve(self, rate: str) -> None:
        self.www.write("/etc/nginx/conf.d/site.conf", SITE % rate)
        self.www.script("rm -f /etc/nginx/sites-enabled/default; systemctl unmask --quiet nginx; systemctl reload-or-restart nginx")


def expect(node: Node, code: str, text: str = "", timeout: float = 120) -> None:
    """Waits for a verdict that contains the text."""

    def found() -> bool:
        return any(verdict["code"] == code and text in verdict["text"] for verdict in node.verdicts())

    until(f"{node.name} says {code}: {text}", found, timeout, 0.5, lambda: str(node.verdicts()))


def is_in_trouble(node: Node) -> bool:
    """Whether `explain` and `doctor` both deny that all is well."""
    return node.explain()["verdict"]["code"] != "up-to-date" and node.rebootctl("doctor", check=False).returncode == 6


def scenario(lab: Lab) -> None:
    with tempfile.TemporaryDirectory(dir=lab.dir) as scratch:
        company = Company(lab, Path(scratch))
        found_the_channel(company)
        for story in (
            another_kind_of_machine,
            interrupted_download,
            recall_with_going_back,
            recall_without_going_back,
            lost_laptop,
            illness,
            restored_backup,
            mistyped_version,
            release_that_the_archive_drops,
        ):
            story(company)
            lab.say(f"passed: {story.__name__}")
            company.change(DESKTOP, "prune", "--keep", "3")
        company.change(LAPTOP, "renew-root")
        company.change(DESKTOP, "rename", "stable", "production")
        company.channel = "production"
        while company.month < 24:
            newest = company.monthly_release()
        the_end(company, newest)


def found_the_channel(company: Company) -> None:
    lab, www, followers = company.lab, company.www, [*company.awake, company.off]
    lab.install([www, *followers], PACKAGES)
    lab.install([company.db], [DATABASE])
    company.serve("0")
    www.script(f"mkdir -p {' '.join(PUBLISHERS)}")
    company.channel_command(SERVER, "init", "stable", *LIFETIMES)
    company.channel_command(SERVER, "publish", WWW)
    hand_out_keys(company, SERVER)
    www.write(f"/etc/systemd/system/{TIMER}.timer.d/lab.conf", DAILY)
    www.write(f"/etc/systemd/system/{TIMER}.service.d/lab.conf", REFRESH)
    www.script(f"systemctl daemon-reload; systemctl enable --now {TIMER}.timer")
    # The publishers update this machine by hand.
    www.write("/etc/lockkeeper/conf.d/frozen.toml", '[[freeze]]\nfrom = "2020-01-01"\nto = "2099-01-01"\nreason = "by hand"\n')
    lab.configure(www)
    for node in followers:
        node.write("/etc/lockkeeper/channel.root.json", www.read(f"{WWW}/metadata/1.root.json") or "")
        node.write("/etc/lockkeeper/conf.d/channel.toml", FOLLOW.format(address=www.address))
    first = company.release()
    each(followers, lambda node: lab.configure(node, group=node.name))
    company.wait_until_running(first, followers)
    company.off.power_cut()


def hand_out_keys(company: Company, source: str) -> None:
    for directory in {*PUBLISHERS, "/srv/key-backup"} - {source}:
        company.www.script(f"mkdir -p {directory}; cp -a {source}/keys {directory}/")


def another_kind_of_machine(company: Company) -> None:
    company.wait_until_running(company.monthly_release())
    expect(company.db, "not-in-release", f"1 of them with updates (0 security): {DATABASE}")
    company.lab.install([company.www], [DATABASE])
    company.wait_until_running(company.monthly_release())
    assert company.db.versions([DATABASE]) == {DATABASE: company.in_archive[DATABASE]}
    shown = company.www.rebootctl("channel", "-C", SERVER, "show").stdout
    assert "2 machines run 2027.3.0: db-1, web-1" in shown, shown
    assert "stable 2027.3.0" in company.www.rebootctl("nodes").stdout


def interrupted_download(company: Company) -> None:
    company.serve("4k")
    version, spool = company.monthly_release(), company.web.path("/var/lib/lockkeeper/channel/spool/packages")
    until("web-1 is downloading", lambda: any(file.stat().st_size for file in spool.glob("*.deb")), 60, 0.1)
    company.web.script("systemctl stop lockkeeperd")
    company.serve("0")
    company.web.script("systemctl start lockkeeperd")
    company.wait_until_running(version)
    log = (company.www.read("/var/log/nginx/access.log") or "").splitlines()
    assert any(line.startswith(f"{company.web.address} ") and '.deb HTTP/1.1" 206' in line for line in log), log


def recall_with_going_back(company: Company) -> None:
    good, bad = list(company.versions)[-1], company.monthly_release()
    company.wait_until_running(bad)
    said = company.change(LAPTOP, "recall", bad, "--reason", "it eats disks", "--back-to", good)
    assert f"machines that run {bad} (db-1, web-1) go back to {good}" in said and "from the channel" in said, said
    company.wait_until_running(good)


def recall_without_going_back(company: Company) -> None:
    bad = company.monthly_release()
    company.wait_until_running(bad)
    company.change(DESKTOP, "recall", bad, "--reason", "a wrong banner")
    expect(company.web, "release-recalled", "a wrong banner")
    assert company.has_packages_of(company.web, bad) and is_in_trouble(company.web)
    company.web.script("systemctl restart lockkeeperd")
    assert is_in_trouble(company.web), "a restart does not hide it"
    company.wait_until_running(company.monthly_release())


def lost_laptop(company: Company) -> None:
    company.timer("stop")
    company.www.script(f"rm -r {LAPTOP}; mkdir {LAPTOP}; cp -a /srv/key-backup/keys {LAPTOP}/")
    company.change(LAPTOP, "renew-root", "--replace", "release", "--replace", "online")
    hand_out_keys(company, LAPTOP)
    company.timer("start")
    company.wait_until_running(company.monthly_release())


def illness(company: Company) -> None:
    company.timer("stop")
    company.channel_command(SERVER, "pull", URL)
    for node in (company.web, company.www):
        expect(node, "channel-expires", "the online signature")
    problems = company.db.rebootctl("doctor", check=False).stdout
    assert "Channel must be signed again" in problems and "www" in problems, problems
    expect(company.web, "channel-expired")
    assert is_in_trouble(company.web)
    assert "rebootctl channel refresh" in company.web.rebootctl("status", "--brief").stdout
    company.www.script(f"cd {SERVER}; rebootctl channel refresh; rebootctl channel publish {WWW}")
    until("the step was enough", lambda: "channel-expired" not in str(company.web.verdicts()), 60, 1, company.web.explain)
    company.timer("start")
    company.wait_until_running(company.monthly_release())


def restored_backup(company: Company) -> None:
    company.timer("stop")
    company.change(SERVER, "refresh")
    company.www.script(f"cp -a {SERVER} /srv/backup")
    company.timer("start")
    company.monthly_release()
    company.wait_until_running(company.monthly_release())
    company.timer("stop")
    company.www.script(f"rm -r {SERVER}; mv /srv/backup {SERVER}")
    refused = company.www.run("rebootctl", "channel", "-C", SERVER, "publish", WWW, check=False)
    assert refused.returncode == 1, "the restored directory must not overwrite the published channel"
    company.www.script(f"rm -r {WWW}; cp -a {SERVER}/public {WWW}")
    expect(company.web, "channel-problem")
    assert company.web.explain()["verdict"]["code"] != "up-to-date"
    company.channel_command(SERVER, "refresh", "--renumber")
    company.channel_command(SERVER, "publish", WWW)
    company.timer("start")
    company.wait_until_running(company.monthly_release())


def mistyped_version(company: Company) -> None:
    company.next_month()
    company.wait_until_running(company.release("20280.1.0"))
    company.change(LAPTOP, "recall", "20280.1.0", "--reason", "mistyped")
    company.wait_until_running(company.monthly_release())


def release_that_the_archive_drops(company: Company) -> None:
    before = list(company.versions)[-1]
    company.db.script("systemctl stop lockkeeperd")
    company.next_month()
    version = company.release(options=())
    company.wait_until_running(version, [company.web])
    company.lab.repo.replace_all(company.debs[1:])
    company.lab.publish()
    company.db.script("systemctl start lockkeeperd")
    expect(company.db, "release-incomplete", PACKAGES[0])
    assert company.has_packages_of(company.db, before) and is_in_trouble(company.db)
    company.wait_until_running(company.monthly_release())


def the_end(company: Company, newest: str) -> None:
    company.change(DESKTOP, "prune", "--keep", "3")
    company.next_month()
    company.off.start()
    company.off.wait_up()
    company.wait_until_running(newest, [*company.awake, company.off])
    for node in (*company.awake, company.off):
        expect(node, "channel-renamed", "production")
        until(f"{node.name} is up to date", lambda n=node: n.explain()["verdict"]["code"] == "up-to-date", 60, seen=node.explain)
    releases = json.loads(company.channel_command(SERVER, "show", "--json"))["channels"][0]["releases"]
    assert [release["version"] for release in releases] == ["2028.11.0", newest, "20280.1.0"], releases
    kept = len(releases) * len(company.originals)
    until("the old packages are deleted", lambda: len(list(company.www.path(f"{WWW}/targets").glob("*.deb"))) == kept, 120, 2)
