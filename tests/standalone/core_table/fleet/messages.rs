//! Tests which notifications are sent, and that untrusted names in them cannot inject headers or
//! markup.

use jiff::{civil::time, tz::TimeZone};
use lockkeeper_config::notify::WebhookFormat;
use lockkeeper_core::{
    cycle::verdict::{Verdict, Word},
    fleet::{
        attention::DAY,
        messages::{
            digest::Rhythm,
            mail::mail,
            message::Message,
            news::alarm,
            outbox::{Outbox, Way, Wishes},
            webhook,
        },
        overview::Fleet,
        record::Cycle,
    },
    migrate::unattended::translate,
};
use serde_json::Value;
use support::builders::{NOON, wall};

use super::made::{add, halt, holder, web};

const URGENT: Wishes = Wishes { unchecked_after: Some(DAY), digest: None };
const NONE: [&str; 0] = [];

/// Returns the subjects of the mails that are delivered `hours` after noon. The outbox is
/// serialized and reloaded first, as in a restart of the sender. Webhook notifications are never
/// delivered.
fn sent(outbox: &mut Outbox, fleet: &Fleet, wishes: Wishes, hours: i64) -> Vec<String> {
    *outbox = serde_json::from_str(&serde_json::to_string(outbox).unwrap()).unwrap();
    outbox.fill(
        fleet,
        wishes,
        &[Way::Mail, Way::Webhook],
        wall(NOON + hours * 3600),
        &TimeZone::UTC,
    );
    std::iter::from_fn(|| {
        outbox
            .next(Way::Mail)
            .map(|message| message.subject.clone())
            .inspect(|_| outbox.delivered(Way::Mail))
    })
    .collect()
}

#[test]
fn a_stalled_script_is_reported_once_although_its_machine_is_not_overdue() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut Outbox::default());
    add(fleet, "a", |report| {
        report.also = vec![Verdict::new(Word::ScriptStalled, "the postinst of db")];
    });
    web(fleet).slots.holders.push(holder("a", false));
    assert_eq!(sent(outbox, fleet, URGENT, 0), ["Script stalled: a"]);
    assert_eq!(sent(outbox, fleet, URGENT, 1), NONE);
    assert_eq!(alarm(fleet, wall(NOON), None), "Script stalled: a");
}

#[test]
fn a_lost_machine_is_one_message_and_unlocking_it_does_not_bring_it_back() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut Outbox::default());
    add(fleet, "a", |_| ());
    fleet.machines.get_mut("a").unwrap().silent_secs = Some(60);
    for group in ["web", "rack"] {
        fleet.groups.entry(group.into()).or_default().slots.holders.push(holder("a", true));
    }
    assert_eq!(sent(outbox, fleet, URGENT, 0), ["Not back: a"]);
    assert_eq!(sent(outbox, fleet, URGENT, 100), NONE);
    fleet.groups.clear();
    assert_eq!(sent(outbox, fleet, URGENT, 101), NONE);
    add(fleet, "a", |_| ());
    assert_eq!(sent(outbox, fleet, URGENT, 102), ["Back: a"]);
}

#[test]
fn one_cause_is_one_message_and_a_backlog_is_merged() {
    let (fleet, outbox) = (&mut Fleet::default(), &mut Outbox::default());
    for n in 10..50 {
        add(fleet, &format!("w{n}"), |_| ());
    }
    assert_eq!(sent(outbox, fleet, URGENT, 23), NONE);
    assert_eq!(sent(outbox, fleet, URGENT, 25), ["No successful check: w10, w11, w12 and 37 more"]);
    for n in 0..20 {
        web(fleet).slots.halt = Some(halt("w10", NOON + n));
        assert_eq!(sent(outbox, fleet, URGENT, 26), ["Halted: web"]);
        assert_eq!(sent(outbox, fleet, URGENT, 26), NONE);
    }
    let backlog = outbox.next(Way::Webhook).unwrap();
    assert_eq!((backlog.event.as_str(), backlog.lines.len()), ("backlog", 21 - 9));
    assert_eq!(alarm(fleet, wall(NOON), None), "Halted: web");
    web(fleet).slots.halt = Some(halt("an admin on w10", NOON));
    assert_eq!(alarm(fleet, wall(NOON), None), "");
}

#[test]
fn a_digest_comes_at_its_time_if_there_is_something_to_say() {
    let fleet = &mut Fleet::default();
    for (name, rolled_back) in [("a", false), ("b", false), ("c", true)] {
        add(fleet, name, |r| {
            (r.last_check, r.last_cycle) =
                (None, Some(Cycle { at: wall(NOON + 60), what: "bash".into(), rolled_back }));
        });
    }
    let news = "3 machines: 1 rolled back, 2 updated";
    // `NOON` is on a Wednesday.
    for (weekly, always, hours, expected) in [
        (false, false, 50, vec![(20, news)]),
        (false, true, 50, vec![(20, news), (44, "3 machines: nothing to report")]),
        (true, true, 200, vec![(116, news)]),
    ] {
        let (outbox, wishes) = (
            &mut Outbox::default(),
            Wishes { digest: Some(Rhythm { weekly, at: time(8, 0, 0, 0), always }), ..URGENT },
        );
        let found: Vec<_> = (0..hours)
            .filter_map(|hour| Some((hour, sent(outbox, fleet, wishes, hour).pop()?)))
            .collect();
        assert_eq!(
            found.iter().map(|(hour, subject)| (*hour, subject.as_str())).collect::<Vec<_>>(),
            expected
        );
    }
}

#[test]
fn names_stay_text_on_every_way() {
    let name = "é\",\"x\":1\r\nBcc: x\n```@all <!channel> {{topic}}\x1b";
    let message = Message::new("halted", wall(NOON), name, vec![name.repeat(30); 99]);
    let text = mail(&message, &["root".into()], None);
    let head = text.split_once("\n\n").unwrap().0;
    assert!(head.is_ascii() && !text.contains("\nBcc") && !text.contains(['\r', '\x1b']), "{text}");
    assert!(text.lines().all(|line| line.len() < 998));
    let field = |format: WebhookFormat, pointer: &str| {
        let body: Value =
            serde_json::from_str(&webhook::body(format.template(), &message, "ops").unwrap())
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
    for (template, why) in [
        ("{{body}}", "not JSON"),
        (r#"["{{bod}}"]"#, "use one of"),
        (r#"["{{body"]"#, "without }}"),
    ] {
        assert!(webhook::body(template, &message, "").unwrap_err().to_string().contains(why));
    }
}

#[test]
fn the_mail_of_unattended_upgrades_is_carried_over() {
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
        let found = translate(
            &pairs
                .map(|(name, value)| (format!("Unattended-Upgrade::{name}"), value.to_owned()))
                .collect(),
        );
        let set = found
            .settings
            .iter()
            .filter_map(|one| Some(format!("{}={}", one.key.strip_prefix("notify.")?, one.value)));
        assert_eq!(set.collect::<Vec<_>>().join(" "), expected);
    }
}
