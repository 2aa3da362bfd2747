//! Translates the mail options of unattended-upgrades (`Mail`, `MailReport` and `Sender`) into
//! `[notify]` settings.

use lockkeeper_fleet::messages::mail::{is_safe_mail_address, is_well_formed_mail_address};

use super::{
    options::AptOptions,
    translation::{UnattendedConfigTranslation, toml_array},
};

const MAIL_APT_OPTION: &str = "Unattended-Upgrade::Mail";
const MAIL_REPORT_APT_OPTION: &str = "Unattended-Upgrade::MailReport";
const MAIL_ONLY_ON_ERROR_APT_OPTION: &str = "Unattended-Upgrade::MailOnlyOnError";
const MAIL_SENDER_APT_OPTION: &str = "Unattended-Upgrade::Sender";

/// Translates the mail options. Without `Mail`, the other mail options have no effect.
pub(super) fn translate_mail_options(
    options: &AptOptions,
    translation: &mut UnattendedConfigTranslation,
) {
    let Some(mail) = options.get_str(MAIL_APT_OPTION) else { return };
    let to: Vec<&str> =
        mail.split(',').map(str::trim).filter(|address| !address.is_empty()).collect();
    // The value may be a placeholder such as "your email here".
    if to.is_empty() || !to.iter().copied().all(is_well_formed_mail_address) {
        return translation.leave_out_unknown_value(MAIL_APT_OPTION, mail, "notify.mail_to");
    }
    translation.add_setting("notify.mail_to", toml_array(&to), MAIL_APT_OPTION);
    match options.get_str(MAIL_SENDER_APT_OPTION) {
        Some(from) if is_safe_mail_address(from) => {
            translation.add_string("notify.mail_from", from, MAIL_SENDER_APT_OPTION);
        }
        Some(from) => {
            translation.leave_out_unknown_value(MAIL_SENDER_APT_OPTION, from, "notify.mail_from");
        }
        None => {}
    }
    let option = MAIL_REPORT_APT_OPTION;
    match options.get_str(option) {
        Some("always") => {
            translation.add_setting("notify.digest_always", "true".to_owned(), option);
        }
        Some("on-change") => translation.add_string("notify.digest", "daily", option),
        Some("only-on-error") => translation.add_string("notify.digest", "off", option),
        Some(other) => translation.leave_out_unknown_value(option, other, "notify.digest"),
        None if options.get_bool(MAIL_ONLY_ON_ERROR_APT_OPTION, false) => {
            translation.add_string("notify.digest", "off", MAIL_ONLY_ON_ERROR_APT_OPTION);
        }
        None => {}
    }
}

impl UnattendedConfigTranslation {
    fn leave_out_unknown_value(&mut self, option: &str, value: &str, key: &str) {
        self.leave_out(
            format!("{option} {value:?}"),
            format!("not understood: set {key} yourself"),
        );
    }
}
