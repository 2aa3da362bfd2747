//! Prints everything that a machine says in a good week and in a bad one. `BLESS=1` writes the transcripts.

use std::{fmt::Write as _, fs, path::PathBuf};

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{
        event::{AdminRequest, Event},
        policy::{Mode, RebootSchedule},
    },
    packages::kept_back::{KeepBackCode, KeepBackReason},
    reboot::stale::ProcessRole::{Member, Program},
};
use lockkeeper_fleet::messages::message::Notification;

use super::{
    host::{MIRROR_IS_DOWN, Offer},
    server::{DAY, HOUR, Server},
};

struct Week {
    server: Server,
    text: String,
    last_digest: Timestamp,
}

impl Week {
    /// It is Monday at noon.
    fn new() -> Self {
        let mut server = Server::new();
        server.mails = Some(Vec::new());
        Self { last_digest: server.now().wall, server, text: String::new() }
    }

    fn write_mail(&mut self, mail: &Notification) {
        writeln!(self.text, "\n--- mail, {}: {}", mail.at.strftime("%a %H:%M"), mail.subject)
            .unwrap();
        for line in &mail.lines {
            writeln!(self.text, "{line}").unwrap();
        }
    }

    /// Lets time pass. There is a digest at 08:00 each day.
    fn pass(&mut self, hours: i64) {
        for _ in 0..hours {
            self.server.pass(HOUR - self.server.now().wall.as_second() % HOUR);
            let (now, mut mails) =
                (self.server.now().wall, self.server.mails.replace(Vec::new()).unwrap());
            if now.as_second() % DAY / HOUR == 8 {
                mails.extend(self.server.digest(std::mem::replace(&mut self.last_digest, now)));
            }
            for mail in &mails {
                self.write_mail(mail);
            }
        }
    }

    fn log_in(&mut self, remark: &str, commands: &[&str]) {
        let (time, line) = (self.server.now().wall.strftime("%a %H:%M"), self.server.login_line());
        assert!(line.trim_end().chars().count() <= 160 && line.lines().count() <= 1, "{line}");
        write!(self.text, "\n=== {time}: {remark}\n{line}").unwrap();
        for command in commands {
            write!(self.text, "\n$ rebootctl {command}\n{}", self.server.show(command)).unwrap();
        }
    }

    fn compare_with(mut self, name: &str, began: Timestamp) {
        self.text.push_str("\n=== A weekly digest would say:\n");
        let digest = self.server.digest(began).unwrap();
        self.write_mail(&digest);
        let words = self.text.split(|letter: char| !letter.is_alphabetic());
        let of_fleets = ["fleet", "group", "machines", "slot"];
        assert_eq!(words.into_iter().find(|word| of_fleets.contains(word)), None, "{}", self.text);
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
            .join("tests/standalone/one_machine")
            .join(name);
        if std::env::var_os("BLESS").is_some() {
            fs::write(&path, &self.text).unwrap();
        }
        assert!(
            fs::read_to_string(path).unwrap() == self.text,
            "BLESS=1 renews {name}:\n{}",
            self.text
        );
    }
}

fn offer(name: &'static str, version: &'static str, cves: &'static [&'static str]) -> Offer {
    Offer { name, version, cves, ..Offer::default() }
}

#[test]
fn a_good_week_reads_as_its_transcript() {
    let mut week = Week::new();
    let began = week.last_digest;
    week.server.policy.reboots = RebootSchedule::Manual;
    let of_openssl = &["CVE-2026-1101", "CVE-2026-1102"];
    let users = vec![("nginx.service", Member), ("session-3.scope", Member)];
    week.server.host.archive = vec![
        Offer { users, ..offer("libssl3", "3.0.17", of_openssl) },
        offer("openssl", "3.0.17", of_openssl),
        offer("tzdata", "2026a", &[]),
    ];
    week.pass(2);
    week.log_in("a fix has appeared", &["status", "explain"]);
    week.pass(19);
    week.log_in("it was installed in the night", &["status", "explain"]);

    let users =
        vec![("dbus.service", Member), ("systemd-logind.service", Member), ("ssh.service", Member)];
    week.server.host.archive = vec![
        offer("linux-image-6.1.0-31-amd64", "6.1.128", &["CVE-2026-2201"]),
        Offer { users, ..offer("dbus", "1.14.12", &[]) },
        offer("vim", "9.0.2", &[]),
    ];
    week.pass(48);
    week.log_in(
        "a new kernel waits, because reboots are left to the administrator",
        &["status", "explain"],
    );
    week.server.send(Event::Admin(AdminRequest::Reboot { now: true }));
    week.pass(1);
    week.log_in("after `rebootctl reboot --now`", &["status"]);
    week.pass(94);
    week.log_in("nothing has happened since", &["status", "log"]);
    assert!(!week.text.contains("needs you"), "{}", week.text);
    week.compare_with("good-week.txt", began);
}

#[test]
fn a_bad_week_reads_as_its_transcript() {
    let mut week = Week::new();
    let began = week.last_digest;
    let bad = Offer { is_bad: true, ..offer("nginx", "1.22.2", &["CVE-2026-3301"]) };
    let users = vec![("cron.service", Program)];
    week.server.host.archive =
        vec![bad, Offer { users, ..offer("zlib1g", "1.2.14", &["CVE-2026-3302"]) }];
    week.pass(21);
    week.log_in("an update of nginx has failed in the night", &["status", "explain"]);
    week.pass(24);
    week.log_in("the other fix is installed, but a job of cron has the old library", &["status"]);

    week.server.host.mirror_error = Some(MIRROR_IS_DOWN.to_owned());
    week.pass(51);
    week.log_in("the mirror has been down for two days", &["status", "explain"]);
    week.server.host.mirror_error = None;
    week.server.host.archive[0] = offer("nginx", "1.22.3", &["CVE-2026-3301"]);
    let kept_back = Some(KeepBackReason::new(KeepBackCode::Held, "it is on hold"));
    week.server
        .host
        .archive
        .push(Offer { kept_back, ..offer("curl", "7.88.2", &["CVE-2026-3303"]) });
    week.server.send(Event::Admin(AdminRequest::Check));
    week.pass(21);
    week.log_in("nginx is repaired, and a forgotten hold keeps a fix back", &["status", "explain"]);
    week.pass(53);
    week.log_in("the job of cron has been running old code for too long", &["status", "log"]);
    week.compare_with("bad-week.txt", began);
}

#[test]
fn a_digest_calls_nothing_fixed_while_it_is_unknown_what_runs() {
    let mut server = Server::new();
    let began = server.now().wall;
    server.host.archive = vec![offer("openssl", "3.0.17", &["CVE-2026-1101"])];
    server.pass(DAY);
    assert!(server.digest(began).unwrap().subject.contains("1 package fixed"));
    server.send(Event::OldCode(None));
    let digest = server.digest(began).unwrap();
    assert!(digest.subject.ends_with(": 1 package updated"), "{digest:?}");
}

#[test]
fn a_digest_advises_no_reboot_that_would_be_refused() {
    let mut server = Server::new();
    let began = server.now().wall;
    server.policy.reboots = RebootSchedule::Manual;
    server.host.archive = vec![offer("dbus", "1.14.12", &[])];
    server.pass(DAY);
    for (mode, is_advised) in [(Mode::Active, true), (Mode::Off, false)] {
        server.policy.mode = mode;
        let text = server.digest(began).unwrap().lines.join("\n");
        assert_eq!(text.contains("rebootctl reboot --now"), is_advised, "{text}");
    }
}

#[test]
fn an_incident_that_needs_nobody_asks_for_no_attention() {
    let mut server = Server::new();
    server.pass(HOUR);
    server.host.is_mirror_slow = true;
    server.send(Event::Admin(AdminRequest::Check));
    server.pass(HOUR / 3);
    let status = server.show("status");
    assert!(status.contains("Nothing to do") && !status.contains("needs attention"), "{status}");
}

#[test]
fn a_login_line_that_cannot_say_what_to_repair_points_to_the_status() {
    let mut server = Server::new();
    server.host.mirror_error = Some("The mirror is down. ".repeat(10));
    server.pass(3 * DAY);
    let line = server.login_line();
    assert!(line.ends_with("… `rebootctl status` has the next step\n"), "{line}");
}
