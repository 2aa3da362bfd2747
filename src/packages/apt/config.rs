//! What apt is told beside the system's configuration when it works on our own lists.
//!
//! It is a file, since only a file can take a list of the configuration back (`#clear`, apt.conf(5)).

use std::{fmt::Write as _, fs};

use lockkeeper_host::layout::Layout;

use super::{
    AptError,
    config_path::{of_stage, path},
    durable, program,
    targets::Target,
};

/// Takes back what runs before a refresh, and what runs after one.
const NONE_BEFORE: &str = "#clear APT::Update::Pre-Invoke;\n";
const NONE_AFTER: &str = "#clear APT::Update::Post-Invoke;\n\
                          #clear APT::Update::Post-Invoke-Success;\n";

/// Writes both for a system with these sources.
pub(super) async fn write(layout: &Layout, sources: &[Target]) -> Result<(), AptError> {
    durable::write(&of_stage(layout), &[NONE_BEFORE, NONE_AFTER].concat())?;
    let dump = program::program(layout, "apt-config").arg("dump").output().await?;
    durable::write(&path(layout), &text(&dump, sources.iter().any(Target::has_mirrors)))
}

/// Has the hooks before a refresh not run again.
pub(super) fn without_hooks(layout: &Layout) -> Result<(), AptError> {
    let path = path(layout);
    let text = fs::read_to_string(&path).map_err(AptError::io("read", &path))?;
    durable::write(&path, &(text + NONE_BEFORE))
}

fn text(dump: &str, has_mirrors: bool) -> String {
    // They are about the system's lists, which are left alone here, and would write beside them.
    let mut text = NONE_AFTER.to_owned();
    let values = dump.lines().filter_map(|line| {
        let (key, value) = line.split_once(' ')?;
        Some((key, value.strip_prefix('"')?.strip_suffix("\";")?))
    });
    for (key, value) in values {
        if let Some(kind) = key.strip_prefix("Acquire::IndexTargets::")
            && let Some((_, name)) = kind.split_once("::")
            && !name.contains("::")
            && name != "Packages"
        {
            // What other tools have fetched with the lists (apt-file) is nothing to us.
            let _ = writeln!(text, "{key}::DefaultEnabled \"false\";");
        }
        if key == "APT::Default-Release"
            && let Some(with_updates) = with_updates(value)
        {
            let _ = writeln!(text, "{key} \"{with_updates}\";");
        }
    }
    if has_mirrors {
        // apt that tries one server again and again does not come to the next.
        text.push_str("Acquire::Retries \"0\";\n");
    }
    text
}

/// A release, with the archives of its updates: they have names of their own, and who prefers a release
/// would never see one of them. What is no plain name says exactly what it means.
fn with_updates(release: &str) -> Option<String> {
    let is_name = release.starts_with(|first: char| first.is_ascii_alphabetic())
        && release.chars().all(|letter| letter.is_ascii_alphanumeric());
    is_name.then(|| format!("/^{release}(|-security|-updates)$/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUMP: &str = r#"APT "";
APT::Default-Release "bookworm";
APT::Update::Post-Invoke "";
APT::Update::Post-Invoke:: "date > /var/lib/apt-stamp";
Acquire::IndexTargets::deb "";
Acquire::IndexTargets::deb::Packages "";
Acquire::IndexTargets::deb::Packages::Optional "0";
Acquire::IndexTargets::deb::Contents-deb "";
Acquire::IndexTargets::deb::Contents-deb::MetaKey "Contents-$(ARCHITECTURE)";
Acquire::IndexTargets::deb-src::Sources "";
"#;

    #[test]
    fn only_package_lists_are_fetched_and_a_release_has_its_updates() {
        let expected = r#"#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
APT::Default-Release "/^bookworm(|-security|-updates)$/";
Acquire::IndexTargets::deb::Contents-deb::DefaultEnabled "false";
Acquire::IndexTargets::deb-src::Sources::DefaultEnabled "false";
"#;
        assert_eq!(text(DUMP, false), expected);
        assert_eq!(text(DUMP, true), format!("{expected}Acquire::Retries \"0\";\n"));
    }

    #[test]
    fn what_says_exactly_which_archives_are_meant_stays() {
        for exact in ["", "12*", "/^bookworm/", "bookworm-backports", "o=Debian"] {
            assert_eq!(with_updates(exact), None, "{exact}");
        }
    }
}
