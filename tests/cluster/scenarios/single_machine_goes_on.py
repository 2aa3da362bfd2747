"""A single machine, set up with `init --yes`, rolls back Debian's runc when it cannot start containers. It says so at login
and in `doctor`, and installs a later update that needs a reboot, as a kernel does, without trying that runc again.
A rollback on request can quarantine that update too.
"""

from lab import workloads
from lab.bad_versions import SHORT_TIMES
from lab.fleet import Lab, on
from lab.real_packages import RealPackages, with_fault
from lab.repo import Kind
from lab.wait import until
from scenarios.engine_faults_are_found import CANNOT_CREATE, START


def scenario(lab: Lab) -> None:
    packages = RealPackages("docker-host", lab.say)
    lab.repo.pose_as_debian(packages.suite)
    node = lab.node("server", "docker-host")
    node.write(workloads.IMAGE, (lab.dir / "web.tar").read_bytes())
    node.write("/etc/lockkeeper/conf.d/50-short.toml", SHORT_TIMES)
    node.start()
    node.wait_up(180)
    lab.offer("1.0", {"lab-kernel": Kind.REBOOT})
    lab.install([node], ["lockkeeper", "lab-kernel"])
    node.script(START)
    node.rebootctl("init", "--yes")
    good = packages.installed["runc"]
    bad = packages.raised([good], 1)["runc"]

    def install(ended: str) -> None:
        before = node.state().get("last")
        lab.publish()
        node.look()
        until("the cycle ends", lambda: node.state().get("last") != before and node.phase() == "steady", 180, 0.5, node.explain)
        assert node.state()["last"]["ended"] == ended, node.explain()
        until("runc is kept back", lambda: "quarantined" in [verdict["code"] for verdict in node.verdicts()], 60, 0.5, node.explain)

    lab.repo.add(with_fault(bad, "/usr/sbin/runc", CANNOT_CREATE, lab.dir))
    install("rolled-back")
    login = node.rebootctl("status", "--brief", check=False).stdout
    assert "runc" in login, login
    doctor = node.rebootctl("doctor", check=False).stdout
    assert "no messages are set up" in doctor and f"runc {bad.version}, quarantined by" in doctor, doctor

    boot = node.boot_id
    lab.repo.package("lab-kernel", "2.0", Kind.REBOOT)
    install("done")
    assert node.boot_id != boot
    assert node.versions(["runc", "lab-kernel"]) == {"runc": good.version, "lab-kernel": "2.0"}
    assert node.read("/var/log/dpkg.log").count(f" {good.version} {bad.version}\n") == 1, "the bad runc was unpacked again"
    node.script("docker run --rm web /bin/busybox true")

    node.rebootctl("rollback", "--yes", "--now", "--quarantine", "it is slow")
    until("the kernel is rolled back", lambda: on(node, "1.0", ["lab-kernel"]) and node.phase() == "steady", 120, 0.5, node.explain)
    listed = node.rebootctl("quarantine").stdout
    assert "lab-kernel 2.0" in listed and "it is slow" in listed, listed
