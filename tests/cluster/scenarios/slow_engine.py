"""Docker needs minutes to start after the reboot, as it does with many containers. A container that had been stopped,
and that its restart policy starts again, is still stopped before the cycle ends, also if the executor restarts.
"""

from lab.fleet import Lab
from lab.wait import until
from scenarios.workloads_come_back import IDLE, KERNEL, RUN, running

MAY_START = "/run/lab-docker-may-start"
SLOW_START = f"[Service]\nExecStartPre=/bin/sh -c 'until [ -e {MAY_START} ]; do sleep 1; done'\nTimeoutStartSec=infinity\n"


def scenario(lab: Lab) -> None:
    node = lab.single(KERNEL, with_workloads=True)
    node.write("/etc/lockkeeper/conf.d/workloads.toml", '[workloads]\nresurrected = "stop"\n')
    node.script(f"{RUN.format(engine='docker')} --name stopped --restart=always web {IDLE} >&2; docker stop stopped >&2")
    node.write("/etc/systemd/system/docker.service.d/lab.conf", SLOW_START)
    lab.configure(node, verify_timeout="5m")
    lab.offer("2.0", KERNEL)
    until("the health check has begun", lambda: node.phase() == "verifying", 600, seen=node.explain)
    node.run("systemctl", "restart", "lockkeeper-executor.service")
    node.run("touch", MAY_START)
    lab.wait_updated([node], "2.0", KERNEL, 400)
    journal = node.journal("-u", "lockkeeper-executor.service")
    assert "cannot determine which stopped containers docker has started again" in journal, journal
    assert "container stopped (docker) had been stopped" in journal and "docker stopped" not in running(node), journal
