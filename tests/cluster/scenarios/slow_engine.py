"""Docker needs minutes to start after the reboot, as it does with many containers. A container that had been stopped,
and that its restart policy starts again, is still stopped before the cycle ends.
"""

from lab.fleet import Lab
from scenarios.workloads_come_back import IDLE, KERNEL, RUN, running

# Longer than the executor's first two requests wait.
DELAY = 100


def scenario(lab: Lab) -> None:
    node = lab.single(KERNEL, with_workloads=True)
    node.write("/etc/lockkeeper/conf.d/workloads.toml", '[workloads]\nresurrected = "stop"\n')
    node.script(f"{RUN.format(engine='docker')} --name stopped --restart=always web {IDLE} >&2; docker stop stopped >&2")
    node.write("/etc/systemd/system/docker.service.d/lab.conf", f"[Service]\nExecStartPre=/bin/sleep {DELAY}\nTimeoutStartSec=5min\n")
    lab.configure(node, verify_timeout="5m")
    lab.offer("2.0", KERNEL)
    lab.wait_updated([node], "2.0", KERNEL, 400)
    journal = node.journal("-u", "lockkeeper-executor.service")
    assert "cannot determine which stopped containers docker has started again" in journal, journal
    assert "container stopped (docker) had been stopped" in journal and "docker stopped" not in running(node), journal
