//! Minimal glob matching for names in the configuration. The only wildcard is `*`.

/// Returns whether `name` matches any of `globs`, in which `*` matches any text.
#[must_use]
pub fn matches_any_glob(globs: &[String], name: &str) -> bool {
    globs.iter().any(|glob| matches_glob(glob, name))
}

/// Returns whether `name` matches `glob`, in which `*` matches any text.
#[must_use]
pub fn matches_glob(glob: &str, name: &str) -> bool {
    let Some((head, rest)) = glob.split_once('*') else { return glob == name };
    let Some(tail) = name.strip_prefix(head) else { return false };
    (0..=tail.len()).filter(|i| tail.is_char_boundary(*i)).any(|i| matches_glob(rest, &tail[i..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_matches_any_text() {
        for (glob, name, expected) in [
            ("web.service", "web.service", true),
            ("web.service", "web-service", false),
            ("web*.service", "web.service", true),
            ("web*.service", "web-2.service", true),
            ("web*.service", "web-2.socket", false),
            ("*", "", true),
            ("*a*b", "xaybzb", true),
            ("a*b", "ab c", false),
            ("*é", "café", true),
        ] {
            assert_eq!(matches_glob(glob, name), expected, "{glob} {name}");
        }
    }
}
