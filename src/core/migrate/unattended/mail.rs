//! Translates the mail options of unattended-upgrades (`Mail`, `MailReport` and `Sender`) into
//! `[notify]` settings.

use super::{
    options::AptOptions,
    translation::{UnattendedTranslation, UnmigratedOption, toml_array, toml_string},
};
use crate::fleet::messages::mail::is_address;

const MAIL: &str = "Unattended-Upgrade::Mail";
const MAIL_REPORT: &str = "Unattended-Upgrade::MailReport";
const ONLY_ON_ERROR: &str = "Unattended-Upgrade::MailOnlyOnError";
const SENDER: &str = "Unattended-Upgrade::Sender";

/// Translates the mail options. Without `Mail`, the other mail options have no effect.
pub(super) fn translate(options: &AptOptions, translation: &mut UnattendedTranslation) {
    let Some(mail) = options.get_str(MAIL) else { return };
    let unsupported = |option: &str, value: &str, key: &str| {
        UnmigratedOption::new(
            format!("{option} {value:?}"),
            format!("not understood: set {key} yourself"),
        )
    };
    let to: Vec<&str> =
        mail.split(',').map(str::trim).filter(|address| !address.is_empty()).collect();
    if to.is_empty() || !to.iter().all(|address| is_address(address)) {
        return translation.unmigrated.push(unsupported(MAIL, mail, "notify.mail_to"));
    }
    translation.add_setting("notify.mail_to", toml_array(&to), MAIL);
    match options.get_str(SENDER) {
        Some(from) if is_address(from) => {
            translation.add_setting("notify.mail_from", toml_string(from), SENDER);
        }
        Some(from) => translation.unmigrated.push(unsupported(SENDER, from, "notify.mail_from")),
        None => {}
    }
    match options.get_str(MAIL_REPORT) {
        Some("always") => {
            translation.add_setting("notify.digest_always", "true".to_owned(), MAIL_REPORT);
        }
        Some("on-change") => {
            translation.add_setting("notify.digest", toml_string("daily"), MAIL_REPORT);
        }
        Some("only-on-error") => {
            translation.add_setting("notify.digest", toml_string("off"), MAIL_REPORT);
        }
        Some(other) => {
            translation.unmigrated.push(unsupported(MAIL_REPORT, other, "notify.digest"));
        }
        None if options.get_bool(ONLY_ON_ERROR, false) => {
            translation.add_setting("notify.digest", toml_string("off"), ONLY_ON_ERROR);
        }
        None => {}
    }
}
