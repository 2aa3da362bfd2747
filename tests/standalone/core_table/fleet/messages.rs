//! Tests which notifications are sent, and that untrusted names in them cannot inject headers or
//! markup.

use jiff::{civil::time, tz::TimeZone};
use lockkeeper_config::notify::WebhookFormat;
use lockkeeper_core::cycle::{
    recovery::WayOut,
    verdict::{Verdict, VerdictCode},
};
use lockkeeper_fleet::{
    forecast::DAY,
    incidents::find_incidents,
    messages::{
        digest::{DigestCycles, DigestSchedule},
        mail::format_mail,
        message::Notification,
        outbox::{
            DeliveryFault, Destination, NotificationOutbox, NotificationPolicy, NotifyTransport,
        },
        webhook,
    },
    overview::Fleet,
    problems::Severity,
    record::FinishedCycle,
};
use lockkeeper_migrate::unattended::{UpgradeTimer, translate_unattended_options};
use serde_json::Value;
use support::builders::{NOON, wall};

use super::{
    builders::{add_machine, halt, holder, web_group},
    incidents::{after_rollback, recovery, waits},
};

const ALERTS_ONLY: NotificationPolicy =
    NotificationPolicy { unchecked_after: Some(DAY), digest: None };
const NO_SUBJECTS: [&str; 0] = [];

fn mail() -> Destination {
    Destination::only(NotifyTransport::Mail)
}

/// Receives only critical problems, and accepts nothing.
fn pager() -> Destination {
    Destination {
        transport: NotifyTransport::Webhook,
        name: Some("pager".into()),
        min_severity: Severity::Critical,
    }
}

/// Returns the mails that are delivered `hours` after noon. The outbox is serialized and reloaded
/// first, as in a restart of the sender. Webhook notifications are never delivered.
fn delivered(
    outbox: &mut NotificationOutbox,
    fleet: &Fleet,
    policy: NotificationPolicy,
    hours: i64,
) -> Vec<Notification> {
    *outbox = serde_json::from_str(&serde_json::to_string(outbox).unwrap()).unwrap();
    let (destinations, now) =
        ([mail(), Destination::only(NotifyTransport::Webhook), pager()], wall(NOON + hours * 3600));
    outbox.queue_incidents(
        fleet,
        &find_incidents(fleet, now, policy.unchecked_after),
        &destinations,
        now,
    );
    if let Some(since) = outbox.digest_due_since(policy, now, &TimeZone::UTC) {
        outbox.queue_digest(fleet, &DigestCycles::new(fleet, since, now), policy, &destinations);
    }
    let mails: Vec<_> = outbox.queued(&mail()).cloned().collect();
    for _ in &mails {
        outbox.mark_delivered(&mail(), 0);
    }
    mails
}

fn delivered_subjects(
    outbox: &mut NotificationOutbox,
    fleet: &Fleet,
    policy: NotificationPolicy,
    hours: i64,
) -> Vec<String> {
    delivered(outbox, fleet, policy, hours).into_iter().map(|mail| mail.subject).collect()
}

fn json_body(message: &Notification) -> Value {
    let body = webhook::render_webhook_body(WebhookFormat::Json.template(), message, "", "");
    serde_json::from_str(&body.unwrap()).unwrap()
}

#[test]
fn an_incident_opens_and_closes_under_one_id_at_each_receiver_that_wants_it() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    add_machine(fleet, "a", |report| report.failed_since = Some(wall(NOON)));
    web_group(fleet).slots.halt = Some(halt("a", NOON));
    let mut all = delivered(outbox, fleet, ALERTS_ONLY, 0);
    web_group(fleet).slots.halt = None;
    all.extend(delivered(outbox, fleet, ALERTS_ONLY, 1));
    assert_eq!(outbox.alarm(), "Down after a failure: a", "a resume repairs nothing");
    add_machine(fleet, "a", |_| ());
    all.extend(delivered(outbox, fleet, ALERTS_ONLY, 2));
    let fields = |message| {
        ["problem_id", "status", "severity", "subject"]
            .map(|field| json_body(message)[field].as_str().unwrap().to_owned())
    };
    assert_eq!(
        all.iter().map(fields).collect::<Vec<_>>(),
        [
            ["down/a", "open", "critical", "A cycle failed on a, which is out of service"],
            ["down/a", "closed", "info", "Back: a"],
        ]
    );
    assert_eq!(
        outbox.queued(&pager()).map(|message| &*message.event).collect::<Vec<_>>(),
        ["down", "back"]
    );
    let ids: std::collections::BTreeSet<_> =
        all.iter().map(Notification::deduplication_id).collect();
    assert_eq!((ids.len(), outbox.alarm()), (2, ""));
}

#[test]
fn a_bad_night_sends_a_message_when_it_begins_gets_worse_and_is_over() {
    let (fleet, outbox) = (&mut after_rollback(), &mut NotificationOutbox::default());
    let mut sent = |fleet: &Fleet| {
        let describe = |mail: Notification| {
            format!(
                "{} {}",
                mail.event,
                mail.problem.unwrap().id.replace(&super::at_a_glance::nginx_entry().id, "E")
            )
        };
        delivered(outbox, fleet, ALERTS_ONLY, 0)
            .into_iter()
            .map(describe)
            .collect::<Vec<_>>()
            .join(", ")
    };
    add_machine(fleet, "a", |report| report.recovery = recovery(WayOut::Itself, true));
    assert_eq!(sent(fleet), "", "the rollback is under way");
    add_machine(fleet, "a", waits);
    assert_eq!(sent(fleet), "quarantined quarantined/E");
    add_machine(fleet, "c", waits);
    assert_eq!(sent(fleet), "");
    add_machine(fleet, "a", |report| {
        (report.failed_since, report.recovery) = (Some(wall(NOON)), recovery(WayOut::Repair, true));
    });
    web_group(fleet).slots.halt = Some(halt("a", NOON));
    assert_eq!(sent(fleet), "down quarantined/E");
    web_group(fleet).slots.holders.push(holder("a", true));
    assert_eq!(sent(fleet), "");
    fleet.groups.clear();
    add_machine(fleet, "a", waits);
    assert_eq!([sent(fleet), sent(fleet)], ["back quarantined/E", ""]);
    fleet.quarantine.entries.clear();
    fleet.machines.clear();
    assert_eq!(sent(fleet), "");
}

#[test]
fn a_machine_is_announced_before_it_is_forgotten() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    add_machine(fleet, "a", |report| report.staged.security = 2);
    let mut after = |days: u64| {
        fleet.machines.get_mut("a").unwrap().silent_secs = Some(days * 86_400);
        delivered(outbox, fleet, ALERTS_ONLY, 0)
            .into_iter()
            .map(|mail| mail.lines[0].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!([after(1).len(), after(22).len()], [1, 0]);
    assert!(after(23)[0].contains("it is forgotten, with its 2 open security updates"));
    fleet.machines.clear();
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 0), ["Forgotten: a"]);
}

#[test]
fn problems_that_an_earlier_version_has_reported_are_not_repeated() {
    let stored = serde_json::json!({"schema": 1, "reported": {
        "missing": {"a": "a"}, "halts": {"web": wall(NOON)}, "unchecked": ["b"], "stalled": [],
    }});
    let (fleet, outbox) = (&mut Fleet::default(), &mut serde_json::from_value(stored).unwrap());
    add_machine(fleet, "b", |_| ());
    web_group(fleet).slots.holders.push(holder("a", true));
    web_group(fleet).slots.halt = Some(halt("a", NOON));
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 30), NO_SUBJECTS);
    web_group(fleet).slots.holders.clear();
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 31), ["No longer overdue: a"]);
}

#[test]
fn a_refused_opening_is_not_delivered_after_its_closing() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    web_group(fleet).slots.holders.push(holder("a", true));
    delivered(outbox, fleet, ALERTS_ONLY, 0);
    outbox.mark_failed(&pager(), 0, (DeliveryFault::BadContent, "400".into()), wall(NOON));
    assert!(outbox.queued(&pager()).next().unwrap().lines[1].contains("shortened"));
    assert!(outbox.delivery_problems()[0].contains("webhook pager"));
    fleet.groups.clear();
    delivered(outbox, fleet, ALERTS_ONLY, 1);
    outbox.mark_delivered(&pager(), 1);
    assert_eq!((outbox.queued(&pager()).count(), outbox.delivery_problems().len()), (0, 0));
}

#[test]
fn the_link_survives_a_cut_and_mail_has_an_envelope_sender() {
    let message = Notification::new("halted", wall(NOON), "s", vec!["x".repeat(400); 40]);
    let body = |format: WebhookFormat| -> Value {
        serde_json::from_str(
            &webhook::render_webhook_body(format.template(), &message, "https://hub/", "ops")
                .unwrap(),
        )
        .unwrap()
    };
    let (ntfy, discord) = (body(WebhookFormat::Ntfy), body(WebhookFormat::Discord));
    assert_eq!(ntfy["priority"], 4);
    for text in [&ntfy["message"], &discord["content"]] {
        assert!(text.as_str().unwrap().ends_with("\nhttps://hub/"), "{text}");
    }
    let mail = format_mail(&message, &["root".into()], Some("Ops <ops@example.com>"));
    assert!(
        mail.starts_with("Return-Path: ops@example.com\nFrom: Ops <ops@example.com>\n"),
        "{mail}"
    );
}

#[test]
fn stalled_script_is_reported_once_even_if_the_machine_is_not_overdue() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    add_machine(fleet, "a", |report| {
        report.other_verdicts =
            vec![Verdict::new(VerdictCode::ScriptStalled, "the postinst of db")];
    });
    web_group(fleet).slots.holders.push(holder("a", false));
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 0), ["Script stalled: a"]);
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 1), NO_SUBJECTS);
    assert_eq!(outbox.alarm(), "Script stalled: a");
}

#[test]
fn lost_machine_is_reported_once_and_unlocking_does_not_count_as_recovery() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    add_machine(fleet, "a", |_| ());
    fleet.machines.get_mut("a").unwrap().silent_secs = Some(60);
    for group in ["web", "rack"] {
        fleet.groups.entry(group.into()).or_default().slots.holders.push(holder("a", true));
    }
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 0), ["Not back: a"]);
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 1), NO_SUBJECTS);
    fleet.groups.clear();
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 2), NO_SUBJECTS);
    add_machine(fleet, "a", |_| ());
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 3), ["Back: a"]);
}

#[test]
fn neither_a_cycle_nor_a_short_silence_repeats_a_notification() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    let set_verdict = |fleet: &mut Fleet, code: &str| {
        add_machine(fleet, "a", |report| report.verdict = code.into());
    };
    set_verdict(fleet, "no-room");
    for (name, silent_secs) in [("b", Some(3600)), ("c", None)] {
        add_machine(fleet, name, |_| ());
        fleet.machines.get_mut(name).unwrap().silent_secs = silent_secs;
    }
    assert_eq!(
        delivered_subjects(outbox, fleet, ALERTS_ONLY, 0),
        ["No room for an update: a", "Not reporting: b"]
    );
    fleet.machines.get_mut("c").unwrap().silent_secs = Some(60);
    for code in ["checking", "no-room"] {
        set_verdict(fleet, code);
        assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 1), NO_SUBJECTS, "{code}");
    }
    set_verdict(fleet, "up-to-date");
    assert_eq!(
        delivered_subjects(outbox, fleet, ALERTS_ONLY, 2),
        ["Resolved: No room for an update: a"]
    );
}

#[test]
fn each_cause_sends_one_notification_and_a_backlog_is_merged() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    for n in 10..50 {
        add_machine(fleet, &format!("w{n}"), |_| ());
    }
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 23), NO_SUBJECTS);
    let [unchecked] = &delivered(outbox, fleet, ALERTS_ONLY, 25)[..] else { panic!() };
    assert_eq!(unchecked.subject, "No successful check: w10, w11, w12 and 37 more");
    assert!(
        unchecked.lines[0].ends_with("w17 and 32 more: its sentence") && unchecked.lines.len() == 3,
        "{unchecked:?}"
    );
    for n in 0..210 {
        web_group(fleet).slots.halt = Some(halt("w10", NOON + n));
        assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 26), ["A cycle failed on w10"]);
        assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 26), NO_SUBJECTS);
    }
    let backlog = outbox.queued(&Destination::only(NotifyTransport::Webhook)).next().unwrap();
    assert_eq!((backlog.event.as_str(), backlog.lines.len()), ("backlog", 211 - 199));
    assert!(outbox.alarm().starts_with("Halted: web, by w10\n"));
    web_group(fleet).slots.halt = Some(halt("an admin on w10", NOON));
    delivered(outbox, fleet, ALERTS_ONLY, 27);
    assert!(!outbox.alarm().contains("Halted"));
}

#[test]
fn digest_is_sent_on_schedule_and_skipped_if_empty_unless_configured() {
    let fleet = &mut Fleet::default();
    for (name, rolled_back) in [("a", false), ("b", false), ("c", true)] {
        add_machine(fleet, name, |r| {
            (r.last_check, r.last_cycle) = (
                None,
                Some(FinishedCycle { at: wall(NOON + 60), subject: "bash".into(), rolled_back }),
            );
        });
    }
    let subject_with_updates = "3 machines: 1 rolled back, 2 updated";
    // `NOON` is on a Wednesday.
    for (weekly, always, hours, expected) in [
        (false, false, 50, vec![(20, subject_with_updates)]),
        (false, true, 50, vec![(20, subject_with_updates), (44, "3 machines: nothing to report")]),
        (true, true, 200, vec![(116, subject_with_updates)]),
    ] {
        let (outbox, policy) = (
            &mut NotificationOutbox::default(),
            NotificationPolicy {
                digest: Some(DigestSchedule { weekly, at: time(8, 0, 0, 0), always }),
                ..ALERTS_ONLY
            },
        );
        let found: Vec<_> = (0..hours)
            .filter_map(|hour| Some((hour, delivered_subjects(outbox, fleet, policy, hour).pop()?)))
            .collect();
        assert_eq!(
            found.iter().map(|(hour, subject)| (*hour, subject.as_str())).collect::<Vec<_>>(),
            expected
        );
    }
}

#[test]
fn untrusted_names_are_escaped_for_every_transport() {
    let name = "é\",\"x\":1\r\nBcc: x\n```@all <!channel> {{topic}}\x1b";
    let message = Notification::new("halted", wall(NOON), name, vec![name.repeat(30); 99]);
    let text = format_mail(&message, &["root".into()], None);
    let head = text.split_once("\n\n").unwrap().0;
    assert!(head.is_ascii() && !text.contains("\nBcc") && !text.contains(['\r', '\x1b']), "{text}");
    assert!(text.lines().all(|line| line.len() < 998));
    let field = |format: WebhookFormat, pointer: &str| {
        let body: Value = serde_json::from_str(
            &webhook::render_webhook_body(format.template(), &message, "", "ops").unwrap(),
        )
        .unwrap();
        body.pointer(pointer).unwrap().as_str().unwrap().to_owned()
    };
    assert_eq!(field(WebhookFormat::Ntfy, "/title"), message.subject);
    assert!(field(WebhookFormat::Ntfy, "/message").len() < 4096);
    assert_eq!(
        field(WebhookFormat::Teams, "/attachments/0/content/body/0/inlines/0/text"),
        message.subject
    );
    assert!(field(WebhookFormat::Slack, "/text").contains("&lt;!channel&gt;"));
    for chat in [
        field(WebhookFormat::Json, "/text"),
        field(WebhookFormat::Mattermost, "/text"),
        field(WebhookFormat::Discord, "/content"),
    ] {
        let inside = chat.strip_prefix("```\n").unwrap().strip_suffix("\n```").unwrap();
        assert!(!inside.contains(['`', '<']) && chat.len() < 2000, "{chat}");
    }
    for (template, expected) in [
        ("{{body}}", "not JSON"),
        (r#"["{{bod}}"]"#, "use one of"),
        (r#"["{{body"]"#, "without }}"),
    ] {
        assert!(
            webhook::render_webhook_body(template, &message, "", "")
                .unwrap_err()
                .to_string()
                .contains(expected)
        );
    }
}

#[test]
fn mail_settings_of_unattended_upgrades_are_migrated() {
    for (options, expected) in [
        ("Sender=a@b", ""),
        ("Mail=|command", ""),
        ("Mail=root, a@b;Sender=Ops <c@d>", r#"mail_to=["root", "a@b"] mail_from="Ops <c@d>""#),
        ("Mail=root;MailReport=only-on-error", r#"mail_to=["root"] digest="off""#),
        ("Mail=root;MailOnlyOnError=true", r#"mail_to=["root"] digest="off""#),
        (
            "Mail=root;MailOnlyOnError=true;MailReport=always",
            r#"mail_to=["root"] digest_always=true"#,
        ),
    ] {
        let pairs = options.split(';').filter_map(|option| option.split_once('='));
        let found = translate_unattended_options(
            &pairs
                .map(|(name, value)| (format!("Unattended-Upgrade::{name}"), value.to_owned()))
                .collect(),
            &UpgradeTimer::default(),
        );
        let set = found.settings.iter().filter_map(|setting| {
            Some(format!("{}={}", setting.key.strip_prefix("notify.")?, setting.value))
        });
        assert_eq!(set.collect::<Vec<_>>().join(" "), expected);
    }
}
