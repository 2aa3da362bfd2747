"""The forecast of a rolling update of ten machines is right in order, and in time within the margin of docs/fleet.md."""

from lab.fleet import Lab, each
from scenarios import fleet_is_seen as story


def scenario(lab: Lab) -> None:
    lab.boot(["lock"], members=1, with_workloads=False, fresh=True)
    webs = lab.boot([f"web-{n}" for n in range(1, 11)], members=0, with_workloads=False)
    lab.offer("1.0", story.SET)
    lab.install(webs, ["lockkeeper", *story.SET])
    each(webs, lambda node: node.write(story.MORE, story.QUICK))
    each(webs, lambda node: lab.configure(node, interval="1h"))
    story.all_queue(lab, webs)
    for ahead, off in story.the_update_goes_as_forecast(lab, webs):
        lab.say(f"forecast {ahead:.0f} s ahead, off by {off:+.0f} s")
        assert abs(off) <= 10 + ahead / 2
