"""A machine of Debian 12 and one of 13 are one fleet: the same package serves both, and they take an update one
after the other.
"""

from lab.fleet import Lab, each, on


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    lab.boot(["lock"], members=1, with_workloads=False, fresh=True)
    nodes = lab.boot(["debian-12"], members=0, with_workloads=False)
    nodes += lab.boot(["debian-13"], members=0, with_workloads=False, suite="trixie")
    lab.offer("1.0", lab.SET)
    lab.install(nodes, ["lockkeeper", *lab.SET])
    each(nodes, lab.configure)
    with lab.observe(nodes) as observer:
        lab.offer("2.0", lab.SET)
        lab.wait_updated(nodes, "2.0", lab.SET, 150)
    observer.check()
    for node in nodes:
        assert on(node, "2.0", lab.SET), node.versions(lab.SET)
        assert observer.boots(node) == 1, f"{node.name} rebooted {observer.boots(node)} times"
    lab.say(f"both run 2.0\n{observer.chart()}")
