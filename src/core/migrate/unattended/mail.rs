//! Translates the mail options of unattended-upgrades (`Mail`, `MailReport` and `Sender`) into
//! `[notify]` settings.

use super::{
    options::Options,
    translation::{Left, Translation, list, quoted},
};
use crate::fleet::messages::mail::is_address;

const MAIL: &str = "Unattended-Upgrade::Mail";
const REPORT: &str = "Unattended-Upgrade::MailReport";
const ONLY_ON_ERROR: &str = "Unattended-Upgrade::MailOnlyOnError";
const SENDER: &str = "Unattended-Upgrade::Sender";

/// Translates the mail options. Without `Mail`, the other mail options have no effect.
pub(super) fn translate(options: &Options, found: &mut Translation) {
    let Some(mail) = options.one(MAIL) else { return };
    let left = |option: &str, value: &str, key: &str| {
        Left::new(format!("{option} {value:?}"), format!("not understood: set {key} yourself"))
    };
    let to: Vec<&str> = mail.split(',').map(str::trim).filter(|one| !one.is_empty()).collect();
    if to.is_empty() || !to.iter().all(|one| is_address(one)) {
        return found.left.push(left(MAIL, mail, "notify.mail_to"));
    }
    found.set("notify.mail_to", list(&to), MAIL);
    match options.one(SENDER) {
        Some(from) if is_address(from) => found.set("notify.mail_from", quoted(from), SENDER),
        Some(from) => found.left.push(left(SENDER, from, "notify.mail_from")),
        None => {}
    }
    match options.one(REPORT) {
        Some("always") => found.set("notify.digest_always", "true".to_owned(), REPORT),
        Some("on-change") => found.set("notify.digest", quoted("daily"), REPORT),
        Some("only-on-error") => found.set("notify.digest", quoted("off"), REPORT),
        Some(other) => found.left.push(left(REPORT, other, "notify.digest")),
        None if options.yes(ONLY_ON_ERROR, false) => {
            found.set("notify.digest", quoted("off"), ONLY_ON_ERROR);
        }
        None => {}
    }
}
