//! Tests which notifications are sent, and that untrusted names in them cannot inject headers or
//! markup.

use jiff::{civil::time, tz::TimeZone};
use lockkeeper_config::notify::WebhookFormat;
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    fleet::{
        attention::DAY,
        messages::{
            alerts::dead_mans_switch_alarm_text,
            digest::DigestSchedule,
            mail::format_mail,
            message::Notification,
            outbox::{NotificationOutbox, NotificationPolicy, NotifyTransport},
            webhook,
        },
        overview::Fleet,
        record::FinishedCycle,
    },
    migrate::unattended::translate_unattended_options,
};
use serde_json::Value;
use support::builders::{NOON, wall};

use super::builders::{add_machine, halt, holder, web_group};

const ALERTS_ONLY: NotificationPolicy =
    NotificationPolicy { unchecked_after: Some(DAY), digest: None };
const NO_SUBJECTS: [&str; 0] = [];

/// Returns the subjects of the mails that are delivered `hours` after noon. The outbox is
/// serialized and reloaded first, as in a restart of the sender. Webhook notifications are never
/// delivered.
fn delivered_subjects(
    outbox: &mut NotificationOutbox,
    fleet: &Fleet,
    policy: NotificationPolicy,
    hours: i64,
) -> Vec<String> {
    *outbox = serde_json::from_str(&serde_json::to_string(outbox).unwrap()).unwrap();
    outbox.queue_due_notifications(
        fleet,
        policy,
        &[NotifyTransport::Mail, NotifyTransport::Webhook],
        wall(NOON + hours * 3600),
        &TimeZone::UTC,
    );
    std::iter::from_fn(|| {
        outbox
            .next_notification(NotifyTransport::Mail)
            .map(|message| message.subject.clone())
            .inspect(|_| outbox.mark_delivered(NotifyTransport::Mail))
    })
    .collect()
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
    assert_eq!(dead_mans_switch_alarm_text(fleet, wall(NOON), None), "Script stalled: a");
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
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 100), NO_SUBJECTS);
    fleet.groups.clear();
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 101), NO_SUBJECTS);
    add_machine(fleet, "a", |_| ());
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 102), ["Back: a"]);
}

#[test]
fn each_cause_sends_one_notification_and_a_backlog_is_merged() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut NotificationOutbox::default());
    for n in 10..50 {
        add_machine(fleet, &format!("w{n}"), |_| ());
    }
    assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 23), NO_SUBJECTS);
    assert_eq!(
        delivered_subjects(outbox, fleet, ALERTS_ONLY, 25),
        ["No successful check: w10, w11, w12 and 37 more"]
    );
    for n in 0..20 {
        web_group(fleet).slots.halt = Some(halt("w10", NOON + n));
        assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 26), ["Halted: web"]);
        assert_eq!(delivered_subjects(outbox, fleet, ALERTS_ONLY, 26), NO_SUBJECTS);
    }
    let backlog = outbox.next_notification(NotifyTransport::Webhook).unwrap();
    assert_eq!((backlog.event.as_str(), backlog.lines.len()), ("backlog", 21 - 9));
    assert_eq!(dead_mans_switch_alarm_text(fleet, wall(NOON), None), "Halted: web");
    web_group(fleet).slots.halt = Some(halt("an admin on w10", NOON));
    assert_eq!(dead_mans_switch_alarm_text(fleet, wall(NOON), None), "");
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
            &webhook::render_webhook_body(format.template(), &message, "ops").unwrap(),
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
            webhook::render_webhook_body(template, &message, "")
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
        );
        let set = found.settings.iter().filter_map(|setting| {
            Some(format!("{}={}", setting.key.strip_prefix("notify.")?, setting.value))
        });
        assert_eq!(set.collect::<Vec<_>>().join(" "), expected);
    }
}
