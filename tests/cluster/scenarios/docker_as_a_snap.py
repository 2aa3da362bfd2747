"""Docker runs as its snap does on Ubuntu: the unit is snap.docker.dockerd.service and the command is in /snap/bin.
The shipped hook stops its containers before the reboot, and they run again afterwards.
"""

from lab.fleet import Lab
from lab.repo import Kind
from lab.workloads import IMAGE

PACKAGES = {"lab-kernel": Kind.REBOOT}
UNIT = """[Unit]
After=containerd.service
[Service]
Type=notify
ExecStart=/usr/sbin/dockerd
Delegate=yes
KillMode=process
[Install]
WantedBy=multi-user.target
"""
RECORD = "#!/bin/sh -e\ndocker inspect --format '{{.State.Running}}' web > /var/lib/running-before-reboot\n"


def scenario(lab: Lab) -> None:
    lab.prompt_checks()
    [node] = lab.boot(["web-1"], members=1, with_workloads=False, engines=True)
    lab.offer("1.0", PACKAGES)
    lab.install([node], ["lockkeeper", *PACKAGES])
    node.write("/etc/systemd/system/snap.docker.dockerd.service", UNIT)
    node.write("/etc/lockkeeper/hooks.d/pre-reboot/50-record", RECORD, 0o755)
    # The packaged Docker stays installed and stopped, which must not hide the containers of the snap.
    node.script(
        f"""
        systemctl disable --quiet --now docker.service docker.socket
        systemctl enable --quiet --now snap.docker.dockerd.service
        docker import {IMAGE} web >&2
        docker run --detach --name web --network none web /bin/idle >&2
        mkdir -p /snap/bin; mv /usr/bin/docker /snap/bin/
        cd /etc/lockkeeper/hooks.d
        for point in pre-reboot in-service; do ln -s /usr/share/lockkeeper/hooks/stop-containers $point/40-stop; done
        """
    )
    lab.configure(node)
    lab.offer("2.0", PACKAGES)
    lab.wait_updated([node], "2.0", PACKAGES)
    assert node.boots == 2, f"{node.boots} boots"
    assert node.read("/var/lib/running-before-reboot") == "false\n", "the hook did not stop the container"
    assert node.script("/snap/bin/docker ps --format '{{.Names}}'") == "web\n"
