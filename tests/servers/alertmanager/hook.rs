//! The hook's silence, from the drain to its end.

use std::{fs, process::Command};

use super::fixtures::{Alertmanager, Machine, SHIPPED, free_address, wait_until};
use crate::{
    ports::closed_port_url,
    tls_etcd::{CertificateAuthority, VALID_YEAR},
};

/// The bcrypt hash of `s3cret`.
const PASSWORD_HASH: &str = "$2b$04$abcdefghijklmnopqrstuuLZYjhNQAOdpbzt4WxWlUHjv1wsyH5DG";

#[test]
fn one_silence_lasts_from_the_drain_until_shortly_after_the_return() {
    let server = Alertmanager::start();
    let machine = Machine::new("web-1", &server.url);
    machine.run(&["pre-lock"]);
    assert!(server.active_silences().is_empty());
    machine.run(&["pre-apply", "pre-apply"]);
    assert_eq!(server.minutes_left(), [30]);
    machine.configure(&server.url, "ALERTMANAGER_LIMIT=3600");
    machine.run(&["pre-reboot"]);
    assert_eq!(server.minutes_left(), [60]);
    machine.run(&["in-service"]);
    assert_eq!(server.minutes_left(), [5]);
    // The point is repeated while another hook fails, which must not prolong the silence.
    let before = server.active_silences();
    machine.run(&["in-service"]);
    assert_eq!(server.active_silences(), before);
    assert!(!machine.state_file("").exists() && machine.warning().is_none());
}

#[test]
fn a_silence_that_has_reached_its_limit_returns_only_for_a_reboot() {
    let server = Alertmanager::start();
    let machine = Machine::new("web-1", &server.url);
    machine.configure(&server.url, "ALERTMANAGER_LIMIT=2");
    machine.run(&["pre-apply"]);
    wait_until("the silence ends", || server.active_silences().is_empty());
    machine.run(&["in-service"]);
    assert!(server.active_silences().is_empty() && machine.warning().is_none());
    machine.configure(&server.url, "");
    machine.run(&["pre-reboot"]);
    assert_eq!(server.minutes_left(), [30]);
}

#[test]
fn only_this_machines_names_match_and_as_plain_text() {
    let server = Alertmanager::start();
    let machine = Machine::new("we\"b\\1", &server.url);
    let names = r#"web-1 web-1.example.com 192.0.2.1 2001:db8::1 a+(b|"c\*"#;
    let more = format!("ALERTMANAGER_NAMES='{names}'\nALERTMANAGER_LABELS='instance node'");
    machine.configure(&server.url, &more);
    let own = [
        "192.0.2.1:9100",
        "2001:db8::1",
        "WEB-1",
        "[2001:db8::1]:9100",
        r#"a+(b|"c\*"#,
        "https://web-1.example.com/health",
        "web-1:9100",
    ];
    let others = [
        "192.0.2.10:9100",
        "2001:db8::1:9100",
        "https://db-1/web-1",
        "old-web-1",
        "web-1-example.com",
        "web-1.example.org",
        "web-10:9100",
    ];
    for instance in own.iter().chain(&others) {
        server.fire("Down", "instance", instance);
    }
    server.fire("NotReady", "node", "web-1");
    server.fire("Slow", "service", "web-1");
    machine.run(&["pre-apply", "pre-reboot"]);
    assert_eq!(server.silenced("instance"), own);
    assert_eq!(server.silenced("node"), ["web-1"]);
    assert!(server.silenced("service").is_empty());
    assert_eq!(server.minutes_left(), [30, 30]);
}

#[test]
fn settings_may_have_commas_and_the_line_ends_of_windows() {
    let server = Alertmanager::start();
    let machine = Machine::new("web-1", &server.url);
    machine.configure(&server.url, "\r\nALERTMANAGER_NAMES=shop,blog\r\n\r");
    for instance in ["blog:9100", "shop:9100"] {
        server.fire("Down", "instance", instance);
    }
    machine.run(&["pre-apply"]);
    assert_eq!(server.silenced("instance"), ["blog:9100", "shop:9100"]);
    machine.configure(&server.url, "ALERTMANAGER_NAMES=shop");
    machine.run(&["in-service", "pre-apply"]);
    assert_eq!(server.silenced("instance"), ["shop:9100"], "the last silence is still active");
}

#[test]
fn settings_that_the_shell_cannot_run_keep_no_machine_out_of_service() {
    let server = Alertmanager::start();
    let machine = Machine::new("web-1", &server.url);
    machine.run(&["pre-apply"]);
    machine.configure(&server.url, "ALERTMANAGER_AFTER = 600");
    machine.run(&["pre-reboot", "in-service"]);
    assert!(machine.warning().unwrap().contains("cannot read the settings"));
}

#[test]
fn a_failure_ends_the_silence_and_its_rollback_gets_none() {
    let server = Alertmanager::start();
    let machine = Machine::new("web-1", &server.url);
    machine.run(&["pre-apply"]);
    for point in ["on-failure", "pre-reboot", "in-service"] {
        machine.run(&[point]);
        assert!(server.active_silences().is_empty(), "{point}");
    }
    machine.run(&["pre-apply", "pre-reboot", "in-service"]);
    assert_eq!(server.minutes_left(), [5]);
    machine.run(&["on-failure"]);
    assert!(server.active_silences().is_empty(), "a failure after the cycle");
}

#[test]
fn an_end_that_has_not_reached_the_server_is_repeated() {
    let (server, (_socket, closed)) = (Alertmanager::start(), closed_port_url());
    let machine = Machine::new("web-1", &server.url);
    for next_point in ["pre-reboot", "in-service"] {
        machine.run(&["pre-apply"]);
        machine.configure(&closed, "");
        machine.run(&["on-failure"]);
        assert_eq!(server.minutes_left(), [30]);
        machine.configure(&server.url, "");
        machine.run(&[next_point]);
        assert!(server.active_silences().is_empty(), "{next_point}");
    }
}

#[test]
fn a_failure_ends_the_silence_although_no_state_can_be_read_or_written() {
    let server = Alertmanager::start();
    let machine = Machine::new("web-1", &server.url);
    machine.run(&["pre-apply"]);
    fs::remove_dir_all(machine.path("var")).unwrap();
    fs::write(machine.path("var"), "").unwrap();
    machine.run(&["on-failure"]);
    assert!(server.active_silences().is_empty());
}

#[test]
fn the_silences_of_people_and_of_other_machines_stay() {
    let server = Alertmanager::start();
    server.silence_as_admin("web-1");
    Machine::new("web-10", &server.url).run(&["pre-apply"]);
    let before = server.active_silences();
    assert_eq!(before.len(), 2);
    let points = ["check", "pre-apply", "pre-reboot", "in-service", "on-failure"];
    Machine::new("web-1", &server.url).run(&points);
    assert_eq!(server.active_silences(), before);
}

#[test]
fn a_cluster_is_silenced_although_a_member_is_down() {
    let [first, second] = [free_address(), free_address()];
    let members = [(first, second), (second, first)].map(|(own, peer)| {
        let (own, peer) =
            (format!("--cluster.listen-address={own}"), format!("--cluster.peer={peer}"));
        Alertmanager::start_with("http", &[&own, &peer], "")
    });
    let (apart, (_socket, closed)) = (Alertmanager::start(), closed_port_url());
    let urls = format!("{closed} {} {}/ {}", members[0].url, members[1].url, apart.url);
    let machine = Machine::new("web-1", &urls);
    let all = || members.iter().chain([&apart]).map(Alertmanager::minutes_left);
    machine.run(&["pre-lock", "pre-apply"]);
    assert!(all().all(|minutes| minutes.contains(&30)));
    machine.run(&["in-service"]);
    wait_until("all are shortened", || all().all(|left| left.contains(&5) && !left.contains(&30)));
    machine.run(&["on-failure"]);
    wait_until("all have ended", || all().all(|minutes| minutes.is_empty()));
    assert_eq!(machine.warning(), None);
}

#[test]
fn a_password_and_a_ca_come_from_curls_file() {
    let ca = CertificateAuthority::new();
    let issued = ca.issue("alertmanager", &["127.0.0.1"], VALID_YEAR);
    let (cert, key) = (issued.cert.display(), issued.key.display());
    let web = format!(
        "tls_server_config: {{cert_file: {cert}, key_file: {key}}}\n\
         basic_auth_users: {{lockkeeper: '{PASSWORD_HASH}'}}\n"
    );
    fs::write(ca.path("web.yml"), web).unwrap();
    let trust = format!("cacert = \"{}\"\n", ca.cert_file().display());
    let login = format!("{trust}user = \"lockkeeper:s3cret\"\n");
    let web = format!("--web.config.file={}", ca.path("web.yml").display());
    let server = Alertmanager::start_with("https", &["--cluster.listen-address=", &web], &login);
    let machine = Machine::new("web-1", &server.url);
    let file = machine.path("curl.conf");
    machine.configure(&server.url, &format!("ALERTMANAGER_CURL_CONFIG={}", file.display()));
    for (options, expected) in [("s3cret\n", "curl"), (trust.as_str(), "HTTP status 401")] {
        fs::write(&file, options).unwrap();
        let error = machine.try_run("check").unwrap_err();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
    }
    fs::write(&file, login).unwrap();
    machine.run(&["pre-apply"]);
    assert_eq!(server.minutes_left(), [30]);
}

#[test]
fn check_names_each_mistake_in_the_settings() {
    let server = Alertmanager::start();
    let (machine, url) = (Machine::new("web-1", &server.url), server.url.as_str());
    let with_password = url.replace("//", "//me:s3cret@");
    let wrong_path = format!("{url}/typo");
    for (urls, more, expected) in [
        ("", "", "ALERTMANAGER_URLS is not set"),
        (with_password.as_str(), "", "has a password"),
        (wrong_path.as_str(), "", "HTTP status 404"),
        (url, "ALERTMANAGER_LIMIT=30m", "\"30m\""),
        (url, "ALERTMANAGER_CURL_CONFIG=/nowhere", "cannot read /nowhere"),
        (url, "ALERTMANAGER_NAMES=' '", "has no name"),
        (url, "ALERTMANAGER_LABELS=' '", "has no label"),
    ] {
        machine.configure(urls, more);
        let error = machine.try_run("check").unwrap_err();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
    }
}

#[test]
fn a_rollback_does_not_wait_for_alertmanager() {
    let (_socket, closed) = closed_port_url();
    let machine = Machine::new("web-1", &closed);
    for rollback in [false, true] {
        let input = serde_json::to_string_pretty(&serde_json::json!({"rollback": rollback}));
        fs::write(machine.path("input"), input.unwrap()).unwrap();
        assert_eq!(machine.try_run("pre-lock").is_ok(), rollback);
    }
}

/// Returns what `rebootctl hooks` prints for the machine, with the hook enabled.
fn list_hooks(machine: &Machine) -> String {
    let script = format!(
        "umask 022; chmod 755 .; mkdir -p usr/share/lockkeeper/hooks; \
         install -m 755 {SHIPPED}/hooks/alertmanager usr/share/lockkeeper/hooks; \
         $0 hooks --config-root $PWD enable alertmanager && $0 hooks --config-root $PWD"
    );
    let output = Command::new("/bin/sh")
        .args(["-c", &script, env!("CARGO_BIN_EXE_rebootctl")])
        .current_dir(machine.root.path())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains("50-alertmanager"), "{text}");
    text
}

#[test]
fn an_alertmanager_that_is_down_delays_the_update_and_leaves_a_warning() {
    let (_socket, closed) = closed_port_url();
    let machine = Machine::new("web-1", &closed);
    let error = machine.try_run("pre-lock").unwrap_err();
    assert!(error.contains("goes on without that at") && error.contains(&closed), "{error}");
    machine.configure(&closed, "ALERTMANAGER_WAIT=1");
    wait_until("the wait ends", || machine.try_run("pre-lock").is_ok());
    machine.run(&["pre-apply"]);
    let listed = list_hooks(&machine);
    assert!(listed.contains("warning: the hook alertmanager could not create its"), "{listed}");
    machine.run(&["pre-reboot", "in-service"]);

    let server = Alertmanager::start();
    machine.configure(&server.url, "");
    machine.run(&["pre-lock"]);
    assert!(!machine.state_file(".unreachable").exists(), "the next outage is waited for");
    assert!(machine.try_run("check").unwrap().ends_with("names one of: web-1\n"));
    assert!(!list_hooks(&machine).contains("warning"));
}
