//! Parses Debian control data: stanzas of `Field: value` lines.

pub use lockkeeper_releases::package_index::stanza_field;

/// Returns the `Package`, `Architecture` and `Version` fields of a stanza, if it has all three.
#[must_use]
pub fn stanza_name_arch_version(stanza: &str) -> Option<(&str, &str, &str)> {
    Some((
        stanza_field(stanza, "Package")?,
        stanza_field(stanza, "Architecture")?,
        stanza_field(stanza, "Version")?,
    ))
}

/// Returns the stanza's `Installed-Size` converted from KiB to bytes, or 0 if the field is missing.
#[must_use]
pub(crate) fn stanza_installed_bytes(stanza: &str) -> u64 {
    let kib = stanza_field(stanza, "Installed-Size").and_then(|size| size.parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

/// Returns the package names in a dependency field such as `alpha (<< 1.1), beta:any | gamma`.
pub fn dependency_package_names(relation: &str) -> impl Iterator<Item = &str> {
    let words = relation.split([',', '|']).filter_map(|part| part.split_whitespace().next());
    words.map(|word| word.split([':', '(', '[']).next().unwrap_or(word))
}

/// Splits control data, such as the output of `apt-cache show`, into stanzas.
pub(crate) fn stanzas(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n\n").filter(|stanza| !stanza.trim().is_empty())
}

/// Finds a repository's stanza for a name, architecture and version in the output of `apt-cache
/// show`. Stanzas without a digest are ignored, because they come from dpkg's status. Returns
/// `None` if repositories have different files for the version, because it is then unknown which
/// one is meant.
#[must_use]
pub(crate) fn find_repository_stanza<'a>(
    wanted: (&str, &str, &str),
    show_output: &'a str,
) -> Option<&'a str> {
    let digest = |stanza: &str| stanza_field(stanza, "SHA256").map(str::to_ascii_lowercase);
    let mut found = stanzas(show_output).filter(|stanza| {
        stanza_name_arch_version(stanza) == Some(wanted) && digest(stanza).is_some()
    });
    let stanza = found.next()?;
    if found.any(|other| digest(other) != digest(stanza)) { None } else { Some(stanza) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_APT_CACHE_SHOW_OUTPUT: &str = "\
Package: alpha
Architecture: all
Version: 1.1
Installed-Size: 10
Description: test
 Version: not a field, it is indented

Package: beta
Architecture: amd64
Version: 1:1.1
";

    #[test]
    fn stanzas_are_split_and_continuation_lines_are_not_fields() {
        let found: Vec<_> =
            stanzas(SAMPLE_APT_CACHE_SHOW_OUTPUT).filter_map(stanza_name_arch_version).collect();
        assert_eq!(found, [("alpha", "all", "1.1"), ("beta", "amd64", "1:1.1")]);
    }

    #[test]
    fn relation_names_ignore_versions_and_architectures() {
        let relation = "alpha (<< 1.1), beta:any |gamma(>= 2) ,\n delta [amd64]";
        assert_eq!(
            dependency_package_names(relation).collect::<Vec<_>>(),
            ["alpha", "beta", "gamma", "delta"]
        );
        assert_eq!(dependency_package_names("\n").count(), 0);
    }

    #[test]
    fn installed_size_is_in_bytes_and_defaults_to_zero() {
        let sizes: Vec<_> =
            stanzas(SAMPLE_APT_CACHE_SHOW_OUTPUT).map(stanza_installed_bytes).collect();
        assert_eq!(sizes, [10 * 1024, 0]);
    }
}
