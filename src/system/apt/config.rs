//! Writes the apt configuration that overrides the system's while apt works on lockkeeper's private
//! lists.
//!
//! Command-line options are not enough, because only a file can clear a list setting (`#clear` in
//! apt.conf(5)).

use std::{fmt::Write as _, fs};

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::durable;

use super::{
    AptError,
    config_path::{private_lists_apt_config_path, staged_repo_apt_config_path},
    index_targets::IndexTarget,
    program,
};

/// apt.conf directives that disable the hooks before and after `apt-get update`.
const CLEAR_PRE_UPDATE_HOOKS: &str = "#clear APT::Update::Pre-Invoke;\n";
const CLEAR_POST_UPDATE_HOOKS: &str = "#clear APT::Update::Post-Invoke;\n\
                          #clear APT::Update::Post-Invoke-Success;\n";

/// Writes the two apt configuration files: for the private lists with these `sources`, and for
/// stages.
pub(super) async fn write_apt_config_files(
    layout: &SystemPathLayout,
    sources: &[IndexTarget],
) -> Result<(), AptError> {
    durable::write_world_readable_file(
        &staged_repo_apt_config_path(layout),
        &[CLEAR_PRE_UPDATE_HOOKS, CLEAR_POST_UPDATE_HOOKS].concat(),
    )?;
    let dump = program::noninteractive_command(layout, "apt-config").arg("dump").output().await?;
    durable::write_world_readable_file(
        &private_lists_apt_config_path(layout),
        &render_apt_config(&dump, sources.iter().any(IndexTarget::has_mirrors)),
    )
}

/// Disables the `APT::Update::Pre-Invoke` hooks for the remaining attempts of this refresh.
pub(super) fn disable_pre_update_hooks(layout: &SystemPathLayout) -> Result<(), AptError> {
    let path = private_lists_apt_config_path(layout);
    let text = fs::read_to_string(&path).map_err(AptError::io("read", &path))?;
    durable::write_world_readable_file(&path, &(text + CLEAR_PRE_UPDATE_HOOKS))
}

fn render_apt_config(dump: &str, has_mirrors: bool) -> String {
    // The hooks after `apt-get update` are meant for the system's lists, which we do not refresh,
    // and would write files next to them.
    let mut text = CLEAR_POST_UPDATE_HOOKS.to_owned();
    // apt can hang for good when it delays the retry of one download among several (Launchpad bug 2003851).
    text.push_str("Acquire::Retries::Delay \"false\";\n");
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
            // Skip the additional indexes that other tools, such as apt-file, download with the
            // package lists.
            let _ = writeln!(text, "{key}::DefaultEnabled \"false\";");
        }
        if key == "APT::Default-Release"
            && let Some(pattern) = widen_default_release_pattern(value)
        {
            let _ = writeln!(text, "{key} \"{pattern}\";");
        }
    }
    if has_mirrors {
        // With retries, apt keeps trying one mirror and never moves on to the next.
        text.push_str("Acquire::Retries \"0\";\n");
    }
    text
}

/// Extends an `APT::Default-Release` name to a pattern that also matches its `-security` and
/// `-updates` suites, whose packages apt would otherwise never select. Returns `None` for anything
/// but a plain name, because such a value already says exactly which suites are meant.
fn widen_default_release_pattern(release: &str) -> Option<String> {
    let is_name = release.starts_with(|first: char| first.is_ascii_alphabetic())
        && release.chars().all(|letter| letter.is_ascii_alphanumeric());
    is_name.then(|| format!("/^{release}(|-security|-updates)$/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_APT_CONFIG_DUMP: &str = r#"APT "";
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
    fn config_fetches_only_package_lists_and_extends_the_default_release() {
        let expected = r#"#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
Acquire::Retries::Delay "false";
APT::Default-Release "/^bookworm(|-security|-updates)$/";
Acquire::IndexTargets::deb::Contents-deb::DefaultEnabled "false";
Acquire::IndexTargets::deb-src::Sources::DefaultEnabled "false";
"#;
        assert_eq!(render_apt_config(SAMPLE_APT_CONFIG_DUMP, false), expected);
        assert_eq!(
            render_apt_config(SAMPLE_APT_CONFIG_DUMP, true),
            format!("{expected}Acquire::Retries \"0\";\n")
        );
    }

    #[test]
    fn default_release_that_is_not_a_plain_name_is_unchanged() {
        for exact in ["", "12*", "/^bookworm/", "bookworm-backports", "o=Debian"] {
            assert_eq!(widen_default_release_pattern(exact), None, "{exact}");
        }
    }
}
