//! Translates the package archives that unattended-upgrades may use (`Origins-Pattern` and the
//! older `Allowed-Origins`) into `packages.origins`.

use super::{
    AptOptions,
    translation::{UnattendedConfigTranslation, toml_array},
};

const ORIGINS_PATTERN_APT_OPTION: &str = "Unattended-Upgrade::Origins-Pattern";
const ALLOWED_ORIGINS_APT_OPTION: &str = "Unattended-Upgrade::Allowed-Origins";

pub(super) fn translate_origin_options(
    options: &AptOptions,
    translation: &mut UnattendedConfigTranslation,
) {
    let mut patterns = Vec::new();
    let mut translate_list = |option: &str, translate: fn(&str) -> Result<String, String>| {
        for text in options.get_list(option).into_iter().filter(|text| !text.is_empty()) {
            match translate(text) {
                Ok(pattern) => patterns.push(pattern),
                Err(why) => {
                    let why = format!("{why}: packages from this archive are not updated");
                    translation.leave_out(format!("{option} {text:?}"), why);
                }
            }
        }
    };
    translate_list(ORIGINS_PATTERN_APT_OPTION, translate_origins_pattern);
    translate_list(ALLOWED_ORIGINS_APT_OPTION, translate_allowed_origin);
    let has_patterns = !options.get_list(ORIGINS_PATTERN_APT_OPTION).is_empty();
    let from = if has_patterns { ORIGINS_PATTERN_APT_OPTION } else { ALLOWED_ORIGINS_APT_OPTION };
    if !patterns.is_empty() {
        return translation.add_setting("packages.origins", toml_array(&patterns), from);
    }
    // Without `packages.origins`, lockkeeper would use the distribution's own archives, which is
    // more than was allowed.
    let why = "it names no archive that lockkeeper can express: set packages.origins";
    translation.block(from.to_owned(), why, "packages.origins");
}

/// Translates an `Origins-Pattern` entry: `origin=Debian,codename=${distro_codename}-updates` →
/// `o=Debian,n=${codename}-updates`.
fn translate_origins_pattern(text: &str) -> Result<String, String> {
    let text = text.replace("\\,", "\0");
    let part = |part: &str| {
        let (key, value) = part.split_once('=').ok_or("it has a part without \"=\"".to_owned())?;
        let key = match key.trim() {
            "o" | "origin" => "o",
            "l" | "label" => "l",
            "a" | "archive" | "suite" => "a",
            "n" | "codename" => "n",
            "c" | "component" => "c",
            "site" => "site",
            other => return Err(format!("the field {other:?} is not supported")),
        };
        Ok(format!("{key}={}", translate_fnmatch(value.trim())?.replace('\0', "\\,")))
    };
    Ok(text.split(',').map(part).collect::<Result<Vec<_>, String>>()?.join(","))
}

/// Translates an `Allowed-Origins` entry, separated by a colon or a space:
/// `Debian:${distro_codename}-security` → `o=Debian,a=${codename}-security`.
fn translate_allowed_origin(text: &str) -> Result<String, String> {
    let parts: Vec<&str> = if text.contains(':') {
        text.split(':').collect()
    } else {
        text.split_whitespace().collect()
    };
    let [origin, suite] = parts[..] else {
        return Err("it does not have the form ORIGIN:ARCHIVE".to_owned());
    };
    let value = |text: &str| {
        Ok::<_, String>(translate_fnmatch(&text.trim().replace("\\,", ","))?.replace(',', "\\,"))
    };
    Ok(format!("o={},a={}", value(origin)?, value(suite)?))
}

/// Translates an fnmatch(3) pattern with the `${…}` variables of unattended-upgrades into a `*`
/// glob with lockkeeper's variables.
fn translate_fnmatch(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(['?', '[', '=', '\\']) {
        return Err(format!("{text:?} cannot be written as a lockkeeper pattern"));
    }
    let text = text.replace("${distro_codename}", "${codename}");
    let rest = text.replace("${codename}", "").replace("${distro_id}", "");
    if rest.contains('$') {
        return Err(format!("{text:?} has a variable that lockkeeper does not support"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::super::testing::translate_apt_option_pairs;

    #[test]
    fn origin_patterns_are_translated_and_unsupported_ones_reported() {
        let list = |name: &'static str, values: &[&'static str]| {
            values.iter().map(|value| (name, *value)).collect::<Vec<_>>()
        };
        let patterns = list(
            "Unattended-Upgrade::Origins-Pattern::",
            &[
                "origin=Debian,codename=${distro_codename},label=Debian",
                "site=*.example.com, o=${distro_id}",
                "origin=Google\\, Inc.,suite=contrib",
                "o=a\\b",
                "o=A,n=${distro_release}",
                "o=$distro_id",
                "x=A",
                "o=A?",
            ],
        );
        let allowed = list(
            "Unattended-Upgrade::Allowed-Origins::",
            &[
                "${distro_id}:${distro_codename}-security",
                "Debian stable",
                "Inc, Ltd:stable",
                "a:b:c",
                "a\\:b:c",
            ],
        );
        let found = translate_apt_option_pairs(&[patterns, allowed].concat());
        assert_eq!(
            found.setting_value("packages.origins"),
            "[\"o=Debian,n=${codename},l=Debian\", \"site=*.example.com,o=${distro_id}\", \
             'o=Google\\, Inc.,a=contrib', \"o=${distro_id},a=${codename}-security\", \
             \"o=Debian,a=stable\", 'o=Inc\\, Ltd,a=stable']"
        );
        let left: Vec<_> =
            found.unmigrated.iter().filter(|l| l.option.contains("rigins")).collect();
        assert_eq!(left.len(), 7, "{left:?}");
        assert!(left.iter().all(|l| l.why.ends_with("are not updated") && !l.blocks));
    }

    #[test]
    fn migration_is_blocked_without_a_usable_origin() {
        for options in [&[][..], &[("Unattended-Upgrade::Origins-Pattern::", "o=A?")]] {
            let found = translate_apt_option_pairs(options);
            assert_eq!(found.setting_value("packages.origins"), "");
            let key = Some("packages.origins".to_owned());
            assert!(found.unmigrated.iter().any(|left| left.blocks && left.key == key));
        }
    }
}
