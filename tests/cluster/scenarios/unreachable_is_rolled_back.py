"""An update after which sshd or nginx runs but no longer serves is rolled back, and a login from outside works again. A
plainly failed service does not wait for the timeout, a restart loop is found in any state, and reasons name the cause.
An nginx that could not start again is neither restarted nor rebooted.
"""

import time

from lab.cases import quick
from lab.fleet import Lab, on
from lab.repo import SERVICE_UNIT, START_SERVICE, Kind
from lab.ssh_server import SshServer
from lab.wait import PATIENCE, always, until

SITE, API, WORKER, LOOP, APP, KERNEL = "lab-site", "lab-api", "lab-worker", "lab-loop", "lab-app", "lab-kernel"
SITE_PORT, API_PORT = 8088, 8090
# The listener starts and passes `sshd -t`. Only the process for a connection fails.
DROPS_CONNECTIONS = 'case " $* " in *" -R "*) exit 255 ;; esac'
SUPERVISED = "[program:night-import]\ncommand=/usr/bin/sleep infinity\nautostart=false\nstartsecs=0\n"
QUEUE = "lab-queue"
QUEUE_WORKER = "#!/bin/sh\nsleep 2\n[ ! -e /run/queue-is-broken ] || exit 1\nwhile sleep 1; do :; done\n"
CERTIFICATE = "/etc/ssl/shop.pem"
ENABLE_TLS = f"""
openssl req -x509 -newkey ed25519 -nodes -subj /CN=shop -keyout /etc/ssl/shop.key -out {CERTIFICATE}
echo 'server {{ listen 443 ssl; ssl_certificate {CERTIFICATE}; ssl_certificate_key /etc/ssl/shop.key; }}' > /etc/nginx/conf.d/tls.conf
systemctl reload nginx
"""
# The services fork after they have bound their ports, so lab-metrics is always first.
START_API = f"""
systemctl daemon-reload
systemctl enable -q {API} lab-metrics
systemctl stop {API}
systemctl restart lab-metrics
systemctl start {API} || true
"""


def scenario(lab: Lab) -> None:
    server = SshServer(lab)
    server.node.write("/etc/supervisor/conf.d/import.conf", SUPERVISED)
    make_site(lab, "1.0", f"{SITE_PORT}")
    make_api(lab, "1.0", metrics_port=API_PORT + 1)
    make_worker(lab, "1.0")
    make_loop(lab, "1.0", f"systemctl daemon-reload\nsystemctl stop {LOOP}")
    lab.repo.package(APP, "1.0", Kind.SERVICE)
    lab.repo.package(KERNEL, "1.0", Kind.REBOOT)
    lab.repo.custom(QUEUE, "1.0", postinst="rm -f /run/queue-is-broken; systemctl restart supervisor")
    server.boot([SITE, API, WORKER, LOOP, APP, KERNEL, QUEUE])
    server.run(
        workloads_lists_the_baseline,
        workloads_names_a_supervised_program,
        doctor_names_an_sshd_that_refuses_the_check,
        young_worker_that_keeps_crashing_is_rolled_back,
        lost_port_is_rolled_back,
        ignored_port_may_close,
        port_holder_is_named,
        false_condition_is_named,
        broken_sshd_is_rolled_back,
        failed_service_fails_fast,
        only_a_new_restart_loop_is_rolled_back,
        nginx_that_cannot_start_keeps_running,
    )


def workloads_lists_the_baseline(server: SshServer) -> None:
    facts = server.facts()
    server.lab.say(f"  {sorted(facts)}")
    expected = {"port 22/tcp", "port 80/tcp", f"port {SITE_PORT}/tcp", "ssh 22", "route ipv4", f"address {server.node.address}"}
    assert expected <= facts, f"not listed: {expected - facts}"
    shown = server.node.rebootctl("workloads").stdout
    assert f"{SITE_PORT}/tcp" in shown, shown


def workloads_names_a_supervised_program(server: SshServer) -> None:
    node = server.node
    until("Supervisor listens", lambda: node.enter("test", "-S", "/run/supervisor.sock", check=False).returncode == 0, 20)
    node.run("supervisorctl", "start", "night-import")
    shown = node.rebootctl("workloads", check=False).stdout
    node.run("supervisorctl", "stop", "night-import")
    assert "night-import" in shown, shown


def doctor_names_an_sshd_that_refuses_the_check(server: SshServer) -> None:
    node, warning = server.node, "ssh 22 does not greet"
    try:
        node.script("echo 'ALL: ALL' > /etc/hosts.deny")
        assert warning in node.rebootctl("doctor", check=False).stdout
        node.script("echo 'sshd: localhost' > /etc/hosts.allow")
        assert warning not in node.rebootctl("doctor", check=False).stdout and "ssh 22" in server.facts()
    finally:
        node.script("rm -f /etc/hosts.deny /etc/hosts.allow")


def young_worker_that_keeps_crashing_is_rolled_back(server: SshServer) -> None:
    node, config, verify = server.node, "/etc/supervisor/conf.d/queue.conf", quick(15, settle=2)
    node.write("/usr/local/bin/queue", QUEUE_WORKER, 0o755)
    node.write(config, "[program:queue]\ncommand=/usr/local/bin/queue\nautorestart=true\nstopasgroup=true\n")
    server.configure(verify)
    node.script("systemctl restart supervisor")
    try:
        until("the baseline has the worker", lambda: "program root /usr/local/bin/queue" in server.facts(), 10, 1)
        server.lab.repo.custom(QUEUE, "2.0", postinst="touch /run/queue-is-broken; systemctl restart supervisor")
        assert "program root /usr/local/bin/queue" in (reason := server.update("rolled-back", verify)), reason
    finally:
        node.script(f"rm {config}; systemctl restart supervisor")


def lost_port_is_rolled_back(server: SshServer) -> None:
    lab, node = server.lab, server.node
    make_site(lab, "2.0", "unix:/run/site.sock")
    reason = server.update("rolled-back")
    assert on(node, "1.0", [SITE]) and lab.net.answers(node.address, SITE_PORT), node.versions([SITE])
    assert f"port {SITE_PORT}/tcp is no longer open (nginx.service listened on it)" in reason, reason


def ignored_port_may_close(server: SshServer) -> None:
    lab, node = server.lab, server.node
    assert lab.net.answers(node.address, SITE_PORT), "the port is closed already"
    make_site(lab, "3.0", "unix:/run/site.sock")
    server.update("done", f'{quick()}ignore = ["port {SITE_PORT}/*"]')
    assert on(node, "3.0", [SITE]) and not lab.net.answers(node.address, SITE_PORT), node.versions([SITE])


def port_holder_is_named(server: SshServer) -> None:
    make_api(server.lab, "2.0", metrics_port=API_PORT)
    reason = server.update("rolled-back")
    assert f"lab-metrics.service now holds its port {API_PORT}/tcp" in reason, reason


def false_condition_is_named(server: SshServer) -> None:
    make_worker(server.lab, "2.0", "[Unit]\nConditionPathExists=/etc/lab-worker.conf\n")
    reason = server.update("rolled-back")
    assert "ConditionPathExists=/etc/lab-worker.conf" in reason, reason


def broken_sshd_is_rolled_back(server: SshServer) -> None:
    """After the reboot no unit has failed: only a connection shows the fault."""
    before = server.node.versions(["openssh-server"])
    server.offer_openssh(1, DROPS_CONNECTIONS)
    server.lab.repo.package(KERNEL, "2.0", Kind.REBOOT)
    reason = server.update("rolled-back", quick(10), 120)
    assert server.node.versions(["openssh-server"]) == before, server.node.versions(["openssh-server"])
    server.assert_login_works()
    assert "sshd no longer answers on port 22" in reason, reason


def failed_service_fails_fast(server: SshServer) -> None:
    """The cycle must end long before `verify.timeout`."""
    server.lab.repo.package(APP, "2.0", Kind.BAD_SERVICE)
    reason = server.update("rolled-back", f'{quick(90)}fail_fast = "3s"', 35)
    assert f"{APP}.service is failed" in reason, reason


def only_a_new_restart_loop_is_rolled_back(server: SshServer) -> None:
    lab, node = server.lab, server.node
    try:
        make_loop(lab, "2.0", f"systemctl start --no-block {LOOP}")
        reason = server.update("rolled-back", quick(settle=2))
        assert f"{LOOP}.service" in reason, reason

        node.run("systemctl", "start", "--no-block", LOOP)
        until("the service loops", lambda: int(node.enter("systemctl", "show", "--property=NRestarts", "--value", LOOP).stdout) > 1)
        make_loop(lab, "3.0", "")
        server.update("done", quick(settle=2))
    finally:
        node.run("systemctl", "stop", LOOP)


def nginx_that_cannot_start_keeps_running(server: SshServer) -> None:
    lab, node = server.lab, server.node
    node.script(ENABLE_TLS)
    until("nginx has loaded the certificate", lambda: lab.net.answers(node.address, 443), 10)
    node.path(CERTIFICATE).unlink()

    def nginx() -> tuple[str | None, str]:
        return node.boot_id, node.enter("systemctl", "show", "--property=MainPID", "--value", "nginx").stdout

    before = nginx()
    lab.repo.add(server.packages.raised([server.packages.installed["zlib1g"]], 1)["zlib1g"].file)
    server.update("done")
    assert nginx() == before and lab.net.answers(node.address, 80), "nginx was restarted"

    def report() -> str | None:
        return next((verdict["text"] for verdict in node.verdicts() if verdict["code"] == "config-test-failed"), None)

    text = until("explain reports the failed test", report, 10, 0.5, node.explain)
    lab.say(f"  {text}")
    assert "nginx.service" in text and f'cannot load certificate "{CERTIFICATE}"' in text, text
    doctor = node.rebootctl("doctor", "--json", check=False)
    assert doctor.returncode == 6 and CERTIFICATE in doctor.stdout, doctor

    request = node.rebootctl("reboot", "--now", check=False)
    lab.say(f"  reboot --now: exit status {request.returncode}: {request.stdout.strip()} {request.stderr.strip()}")
    # A request that is held back has no event to wait for.
    end = time.monotonic() + 8 * PATIENCE
    always("the node does not reboot", lambda: node.boot_id == before[0], lambda: time.monotonic() > end and node.phase() == "steady", 30)
    assert nginx() == before and report(), node.explain()


def make_site(lab: Lab, version: str, listen: str) -> None:
    files = {"/etc/nginx/conf.d/site.conf": f'server {{ listen {listen}; return 200 "shop"; }}\n'}
    lab.repo.configuration(SITE, version, files, "systemctl restart nginx")


def make_api(lab: Lab, version: str, metrics_port: int) -> None:
    files = {
        f"/lib/systemd/system/{name}.service": SERVICE_UNIT.format(name=name, start=f"/usr/bin/busybox httpd -p {port}\nType=forking")
        for name, port in ((API, API_PORT), ("lab-metrics", metrics_port))
    }
    lab.repo.configuration(API, version, files, START_API)


def make_worker(lab: Lab, version: str, more: str = "") -> None:
    unit = SERVICE_UNIT.format(name=WORKER, start="/usr/bin/sleep infinity") + more
    lab.repo.configuration(WORKER, version, {f"/lib/systemd/system/{WORKER}.service": unit}, START_SERVICE.format(name=WORKER))


def make_loop(lab: Lab, version: str, postinst: str) -> None:
    """Its service never becomes active, and waits for its restart too briefly for a poll to see that."""
    unit = SERVICE_UNIT.format(name=LOOP, start="/usr/bin/sleep 0.3\nType=notify\nRestart=always\nRestartSec=1ms")
    lab.repo.configuration(LOOP, version, {f"/lib/systemd/system/{LOOP}.service": unit}, postinst)
