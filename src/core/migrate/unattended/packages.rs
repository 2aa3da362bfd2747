//! Translates `Package-Blacklist` and `Package-Whitelist` of unattended-upgrades into
//! `packages.deny` and `packages.allow`.

use super::{
    AptOptions,
    globs::{GlobConversion, regex_to_globs},
    translation::{UnattendedTranslation, UnmigratedOption, toml_array},
};

const BLACKLIST: &str = "Unattended-Upgrade::Package-Blacklist";
const WHITELIST: &str = "Unattended-Upgrade::Package-Whitelist";
const WHITELIST_STRICT: &str = "Unattended-Upgrade::Package-Whitelist-Strict";

pub(super) fn translate(options: &AptOptions, translation: &mut UnattendedTranslation) {
    translate_blacklist(options, translation);
    translate_whitelist(options, translation);
}

/// Translates `Package-Blacklist`. The result may deny more packages than the original, but never
/// fewer.
fn translate_blacklist(options: &AptOptions, translation: &mut UnattendedTranslation) {
    let mut names = Vec::new();
    for text in options.list(BLACKLIST) {
        let option = format!("{BLACKLIST} {text:?}");
        match regex_to_globs(text) {
            Some(GlobConversion::Exact(globs)) if globs.is_empty() => {
                translation
                    .unmigrated
                    .push(UnmigratedOption::new(option, "it matches no valid package name"));
            }
            Some(GlobConversion::Exact(globs)) => names.extend(globs),
            Some(GlobConversion::Superset(globs)) => {
                let why = format!(
                    "it cannot be expressed exactly with \"*\", so these patterns are denied: {}",
                    toml_array(&globs)
                );
                translation.unmigrated.push(UnmigratedOption::new(option, why));
                names.extend(globs);
            }
            None => {
                let why = "this expression cannot be translated: list the packages that it matches in packages.deny";
                translation.unmigrated.push(UnmigratedOption::blocking(
                    option,
                    why,
                    "packages.deny",
                ));
            }
        }
    }
    if !names.is_empty() {
        translation.add_setting("packages.deny", toml_array(&names), BLACKLIST);
    }
}

/// Translates `Package-Whitelist`. The result never allows more packages than the original. An
/// empty `packages.allow` would allow everything, so that case blocks the migration.
fn translate_whitelist(options: &AptOptions, translation: &mut UnattendedTranslation) {
    let expressions = options.list(WHITELIST);
    let mut names = Vec::new();
    for text in &expressions {
        match regex_to_globs(text) {
            Some(GlobConversion::Exact(globs)) if !globs.is_empty() => names.extend(globs),
            _ => {
                let why = "it cannot be expressed exactly with \"*\", so the packages that it matches are not updated";
                translation
                    .unmigrated
                    .push(UnmigratedOption::new(format!("{WHITELIST} {text:?}"), why));
            }
        }
    }
    if expressions.is_empty() {
        return;
    }
    if names.is_empty() {
        let why =
            "no entry can be translated, so every package would be updated: set packages.allow";
        return translation.unmigrated.push(UnmigratedOption::blocking(
            WHITELIST.to_owned(),
            why,
            "packages.allow",
        ));
    }
    translation.add_setting("packages.allow", toml_array(&names), WHITELIST);
    if options.get_bool(WHITELIST_STRICT, false) {
        translation.add_setting(
            "packages.new_dependencies",
            "\"refuse\"".to_owned(),
            WHITELIST_STRICT,
        );
    } else {
        let why = "only new dependencies of an allowed package are installed with it; an installed dependency is updated \
            only if it is allowed itself";
        translation
            .unmigrated
            .push(UnmigratedOption::new(format!("{WHITELIST_STRICT} \"false\""), why));
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::translate_pairs;

    const DENY: &str = "Unattended-Upgrade::Package-Blacklist::";
    const ALLOW: &str = "Unattended-Upgrade::Package-Whitelist::";
    const STRICT: &str = "Unattended-Upgrade::Package-Whitelist-Strict";

    #[test]
    fn translated_blacklist_never_denies_fewer_packages() {
        let found =
            translate_pairs(&[(DENY, "(lib)?xen"), (DENY, "linux-image-5.10"), (DENY, "Mail")]);
        let names = "[\"libxen*\", \"xen*\", \"linux-image-5*10*\"]";
        assert_eq!(found.setting_value("packages.deny"), names);
        let about: Vec<_> =
            found.unmigrated.iter().filter(|l| l.option.contains("Blacklist")).collect();
        assert!(about[0].why.contains("are denied: [\"linux-image-5*10*\"]"), "{about:?}");
        assert_eq!((about.len(), about[1].why.as_str()), (2, "it matches no valid package name"));
        assert!(!about.iter().any(|left| left.blocks));
        let found = translate_pairs(&[(DENY, "(?!linux)"), (DENY, "a$")]);
        assert!(
            found.unmigrated.iter().any(|l| l.blocks && l.key.as_deref() == Some("packages.deny"))
        );
    }

    #[test]
    fn translated_whitelist_never_allows_more_packages() {
        let found = translate_pairs(&[(ALLOW, "bash$"), (ALLOW, "lib.{2}"), (STRICT, "true")]);
        assert_eq!(found.setting_value("packages.allow"), "[\"bash\"]");
        assert_eq!(found.setting_value("packages.new_dependencies"), "\"refuse\"");
        let lost = found.unmigrated.iter().find(|left| left.option.contains("lib.{2}")).unwrap();
        assert!(lost.why.contains("are not updated") && !lost.blocks);
        let found = translate_pairs(&[(ALLOW, "lib.{2}")]);
        assert_eq!(found.setting_value("packages.allow"), "");
        assert!(
            found.unmigrated.iter().any(|l| l.blocks && l.key.as_deref() == Some("packages.allow"))
        );
        // `Package-Whitelist-Strict` has no effect without a whitelist.
        assert_eq!(
            translate_pairs(&[(STRICT, "true")]).setting_value("packages.new_dependencies"),
            ""
        );
    }
}
