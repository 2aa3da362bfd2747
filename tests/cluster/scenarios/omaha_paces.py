"""A server of the Omaha protocol says which release of a signed channel nodes take next, and when: nothing before it
offers one, one node after the other then, and it hears of each update from the download to the end. A release that
fails on a node is told as failed and undone.
"""

from lab import machine_state
from lab.fleet import Lab, on
from lab.node import Node
from lab.omaha import APP, URL, Omaha
from lab.repo import Kind
from lab.wait import until

from .channel_is_followed import CONFIG, ROOT, SERVE, SITE, admin, release, runs, verdict

SET = {"lab-tool": Kind.PLAIN, "lab-app": Kind.SERVICE, "lab-kernel": Kind.REBOOT}
BAD = SET | {"lab-app": Kind.BAD_SERVICE}
PACED = f'omaha_url = "{URL}"\nomaha_app = "{APP}"\n'
# A slot may be given back once or twice before it is used.
PUT_OFF = "3/9"
DONE = ["13/1", "14/1", "800/1", "3/2"]


def scenario(lab: Lab) -> None:
    omaha = Omaha(lab.net)
    try:
        paced(lab, omaha)
    finally:
        omaha.close()


def paced(lab: Lab, omaha: Omaha) -> None:
    nodes = lab.boot(["web-1", "web-2"], members=1, with_workloads=False)
    origin, alpha = lab.boot(["origin", "alpha-1"], members=0, with_workloads=False)
    lab.offer("1.0", SET)
    lab.install([*nodes, alpha], ["lockkeeper", *SET])
    lab.install([origin])
    lab.configure(origin, strategy="off")
    origin.write("/etc/nginx/conf.d/site.conf", SITE)
    origin.script(SERVE)
    admin(origin, "init")
    admin(origin, "publish", "/srv/www/channel")
    for node, channel in [(node, "stable") for node in nodes] + [(alpha, "alpha")]:
        node.write(ROOT, origin.path("/root/fleet/public/metadata/1.root.json").read_text(encoding="utf-8"))
        config = CONFIG.format(channel=channel, origin=origin.address, mirror=origin.address)
        node.write("/etc/lockkeeper/conf.d/channel.toml", config + (PACED if channel == "stable" else ""))
        lab.configure(node, strategy="off" if node is alpha else "etcd-lock", verify_timeout="15s")

    lab.offer("2.0", SET)
    release(lab, origin, alpha, "1.0.0", "2.0", packages=SET)
    promote(origin, "1.0.0")
    held = f"1.0.0 is not currently allowed for this machine by {URL}"
    for node in nodes:
        until(f"{node.name} waits for the server", lambda n=node: held in (verdict(n, "release-held") or ""), 60, 0.3)
    assert all(on(node, "1.0", SET) for node in nodes) and omaha.heard == [], omaha.heard

    omaha.package = "1.0.0"
    busy = "the limit of concurrent updates is reached"
    until("one of them is held back", lambda: any(busy in (verdict(node, "release-held") or "") for node in nodes), 90, 0.2)
    lab.wait_updated(nodes, "2.0", SET, 240)
    runs(nodes, "1.0.0")
    until("the server knows", lambda: set(omaha.status.values()) == {"complete"}, 30, 0.3, lambda: str(omaha.heard))
    heard = [(name, event) for name, event in omaha.heard if event != PUT_OFF]
    first, last = heard[0][0], heard[-1][0]
    assert heard == [(first, event) for event in DONE] + [(last, event) for event in DONE], omaha.heard
    lab.say(f"{first} and then {last}: {', '.join(DONE)}")

    before = {node.name: machine_state.capture(node) for node in nodes}
    omaha.heard.clear()
    lab.offer("3.0", BAD)
    release(lab, origin, alpha, "2.0.0", "3.0", packages=SET)
    promote(origin, "2.0.0")
    omaha.package = "2.0.0"
    undone = until("it is undone on one", lambda: next((node for node, event in omaha.heard if event == "3/0/44"), None), 240, 0.3)
    before[undone].assert_restored()
    events = [event for event in omaha.events(undone) if event != PUT_OFF]
    assert events[:5] == ["13/1", "14/1", "800/1", "3/0/1", "3/0/44"], omaha.heard
    lab.say(f"{undone}: {', '.join(events[:5])}")
    assert omaha.complaints == [], omaha.complaints


def promote(origin: Node, name: str) -> None:
    """Has the release in stable as well."""
    admin(origin, "promote", name, "--from", "alpha", "--to", "stable")
    admin(origin, "publish", "/srv/www/channel")
