//! Translates the mail options of unattended-upgrades (`Mail`, `MailReport` and `Sender`) into
//! `[notify]` settings.

use lockkeeper_fleet::messages::mail::is_safe_mail_address;

use super::{
    options::AptOptions,
    translation::{UnattendedConfigTranslation, UnmigratedOption, toml_array, toml_string},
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
    let unsupported = |option: &str, value: &str, key: &str| {
        UnmigratedOption::new(
            format!("{option} {value:?}"),
            format!("not understood: set {key} yourself"),
        )
    };
    let to: Vec<&str> =
        mail.split(',').map(str::trim).filter(|address| !address.is_empty()).collect();
    // Words without angle brackets are a placeholder such as "your email here".
    let is_address = |text: &&str| {
        is_safe_mail_address(text) && (text.contains('<') || !text.contains(char::is_whitespace))
    };
    if to.is_empty() || !to.iter().all(is_address) {
        return translation.unmigrated.push(unsupported(MAIL_APT_OPTION, mail, "notify.mail_to"));
    }
    translation.add_setting("notify.mail_to", toml_array(&to), MAIL_APT_OPTION);
    match options.get_str(MAIL_SENDER_APT_OPTION) {
        Some(from) if is_safe_mail_address(from) => {
            translation.add_setting("notify.mail_from", toml_string(from), MAIL_SENDER_APT_OPTION);
        }
        Some(from) => translation.unmigrated.push(unsupported(
            MAIL_SENDER_APT_OPTION,
            from,
            "notify.mail_from",
        )),
        None => {}
    }
    match options.get_str(MAIL_REPORT_APT_OPTION) {
        Some("always") => {
            translation.add_setting(
                "notify.digest_always",
                "true".to_owned(),
                MAIL_REPORT_APT_OPTION,
            );
        }
        Some("on-change") => {
            translation.add_setting("notify.digest", toml_string("daily"), MAIL_REPORT_APT_OPTION);
        }
        Some("only-on-error") => {
            translation.add_setting("notify.digest", toml_string("off"), MAIL_REPORT_APT_OPTION);
        }
        Some(other) => {
            translation.unmigrated.push(unsupported(
                MAIL_REPORT_APT_OPTION,
                other,
                "notify.digest",
            ));
        }
        None if options.get_bool(MAIL_ONLY_ON_ERROR_APT_OPTION, false) => {
            translation.add_setting(
                "notify.digest",
                toml_string("off"),
                MAIL_ONLY_ON_ERROR_APT_OPTION,
            );
        }
        None => {}
    }
}
