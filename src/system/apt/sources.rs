//! Adds extra repositories, such as those of a channel's release, to the system's apt sources, and
//! summarizes apt's error output.

use std::{fs, io};

use lockkeeper_host::{command::CommandOutput, layout::SystemPathLayout};
use lockkeeper_packages::durable;

use super::{AptError, program};

/// At most this many sources are named in an error; the rest are counted.
const MAX_SOURCES_NAMED_IN_ERROR: usize = 3;

/// Adds sources.list lines to a private copy of the system's sources, replacing the lines of the
/// previous call. If several sources have a version, apt takes it from `preferred`.
pub async fn set_extra_sources(
    layout: &SystemPathLayout,
    preferred: Option<String>,
    archives: &[String],
) -> Result<(), AptError> {
    let private_copy = layout.channel_sources_list_path();
    durable::remove_file_or_dir(&private_copy)?;
    if archives.is_empty() && preferred.is_none() {
        return Ok(());
    }
    let [file] = program::query_apt_config_paths(layout, ["Dir::Etc::SourceList/f"]).await?;
    let mut text = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(AptError::io("read", file))?,
    };
    text.insert_str(0, &preferred.unwrap_or_default());
    for archive in archives {
        text.push('\n');
        text.push_str(archive);
    }
    text.push('\n');
    durable::create_dir(layout.state_dir())?;
    // A source's URL may contain a password. apt reads the file as root, and only its download
    // helpers drop privileges.
    durable::write_root_only_file(&private_copy, &text)
}

/// Summarizes apt's errors in one line that names each failing source once, with apt's reason.
#[must_use]
pub fn summarize_apt_errors(stderr: &str) -> String {
    let mut errors: Vec<String> = Vec::new();
    for line in stderr.lines().filter_map(|line| line.strip_prefix("E: ")) {
        let text = shorten_apt_source_error(line, stderr);
        if !errors.contains(&text) {
            errors.push(text);
        }
    }
    // Prefer specific errors: general ones such as "Some index files failed" add no information.
    if !errors.iter().all(|text| is_generic_apt_error(text)) {
        errors.retain(|text| !is_generic_apt_error(text));
    }
    join_first_errors(errors).unwrap_or_else(|| "apt gave no reason".to_owned())
}

/// Joins the first errors, and counts the others. Returns `None` if there are none.
pub(crate) fn join_first_errors(mut errors: Vec<String>) -> Option<String> {
    let more = errors.len().saturating_sub(MAX_SOURCES_NAMED_IN_ERROR);
    errors.truncate(MAX_SOURCES_NAMED_IN_ERROR);
    errors.extend((more > 0).then(|| format!("and {more} more")));
    (!errors.is_empty()).then(|| errors.join("; "))
}

/// Explains why apt cannot resolve an upgrade, with the unmet dependencies or with a command that
/// removes the damaged package.
#[must_use]
pub fn explain_resolver_failure(done: &CommandOutput) -> String {
    let summary = summarize_apt_errors(done.error_output());
    let unmet = unmet_dependencies(&done.stdout).take(MAX_SOURCES_NAMED_IN_ERROR);
    let unmet: Vec<String> = unmet.map(|line| line.replace(" : ", ": ")).collect();
    if !unmet.is_empty() {
        return format!("{}: {summary}", unmet.join("; "));
    }
    let damaged =
        summary.strip_prefix("The package ").and_then(|rest| rest.split_once(" needs to be rein"));
    match damaged {
        Some((name, _)) => {
            format!("{summary} `dpkg --purge --force-remove-reinstreq {name}` removes it")
        }
        None => summary,
    }
}

/// Extracts the lines such as ` old-app : Depends: libssl1.0.0 but it is not installable` from apt's output.
pub(crate) fn unmet_dependencies(output: &str) -> impl Iterator<Item = String> {
    let lines = output.lines().filter(|line| line.starts_with(' ') && line.contains(" : "));
    lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn is_generic_apt_error(text: &str) -> bool {
    text.starts_with("Some index files failed") || text == "The list of sources could not be read."
}

/// Shortens one of apt's `E:` lines to `source: reason` if it is about a source.
fn shorten_apt_source_error(line: &str, stderr: &str) -> String {
    if let Some(rest) = line.strip_prefix("Failed to fetch ") {
        let (uri, reason) = rest.split_once("  ").unwrap_or((rest, "cannot be fetched"));
        let reason = reason.split(" [IP: ").next().unwrap_or(reason);
        // apt appends the headers of a proxy's refusal, with two spaces for each line break.
        let reason = match reason.split_once("  ") {
            Some((status, _)) if status.contains("HTTP/1.") => status,
            _ => reason,
        };
        return format!("{}: {}", strip_release_file(uri), reason.trim().trim_end_matches(':'));
    }
    if let Some((source, rest)) =
        line.strip_prefix("The repository '").and_then(|r| r.split_once('\''))
    {
        let reason = find_signature_error(stderr, source).unwrap_or_else(|| {
            rest.trim_start_matches(" is ").trim().trim_end_matches('.').to_owned()
        });
        return format!("{}: {reason}", strip_release_file(source));
    }
    line.trim().to_owned()
}

/// Extracts the reason from apt's `W: GPG error: SOURCE: reason` (in apt 3, `W: OpenPGP signature
/// verification failed:`).
fn find_signature_error(stderr: &str, source: &str) -> Option<String> {
    let prefix = format!("{source}: ");
    stderr.lines().filter(|line| line.starts_with("W: ")).find_map(|line| {
        let (_, reason) = line.split_once(&prefix)?;
        // apt 3 prints how it called its signature helper before the actual error.
        let reason = reason.rsplit("error message is: ").next().unwrap_or(reason);
        Some(reason.split_whitespace().collect::<Vec<_>>().join(" "))
    })
}

/// Strips the Release file's name from a source such as `http://h/x ./ InRelease` or
/// `http://h/x/./InRelease`.
fn strip_release_file(source: &str) -> &str {
    ["InRelease", "Release"]
        .iter()
        .find_map(|name| source.strip_suffix(name))
        .unwrap_or(source)
        .trim_end()
        .trim_end_matches(['/', '.'])
        .trim_end()
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! update {
        ($name:literal) => {
            summarize_apt_errors(include_str!(concat!(
                "../../../tests/fixtures/apt/",
                $name,
                ".txt"
            )))
        };
    }

    #[test]
    fn each_refresh_failure_names_source_and_reason_on_debian_12() {
        let source = "http://deb.example.com";
        for (found, reason) in [
            (
                update!("debian-12/update-bad-signature"),
                "The following signatures were invalid: BADSIG F1B2325BD0F1D288 T <t@example.com>",
            ),
            (
                update!("debian-12/update-no-key"),
                "The following signatures couldn't be verified because the public key is not \
                 available: NO_PUBKEY F1B2325BD0F1D288",
            ),
            (update!("debian-12/update-not-signed"), "not signed"),
            (update!("debian-12/update-no-release"), "does not have a Release file"),
            (
                update!("debian-12/update-refused"),
                "Could not connect to deb.example.com:80 (192.0.2.7). - connect (111: Connection \
                 refused)",
            ),
        ] {
            assert_eq!(found, format!("{source}: {reason}"));
        }
        assert_eq!(
            update!("debian-12/update-mismatch"),
            "http://deb.example.com/./Packages: File has unexpected size (3189 != 3187). Mirror \
             sync in progress?"
        );
        assert_eq!(
            update!("debian-12/update-proxy-refuses"),
            "https://deb.example.com: Invalid response from proxy: HTTP/1.1 407 Proxy \
             Authentication Required"
        );
        assert_eq!(
            update!("debian-12/update-no-name"),
            "http://nonexistent.invalid: Could not resolve 'nonexistent.invalid'"
        );
        assert_eq!(
            update!("debian-12/update-no-folder"),
            "file:/srv/archive: does not have a Release file"
        );
        assert!(
            update!("debian-12/update-expired").contains("deb.example.com/./InRelease is expired")
        );
        assert_eq!(
            update!("debian-12/update-malformed"),
            "Type 'debx' is not known on line 1 in source list /etc/apt/sources.list"
        );
    }

    #[test]
    fn each_refresh_failure_names_source_and_reason_on_debian_13() {
        let source = "http://deb.example.com";
        for (found, reason) in [
            (
                update!("debian-13/update-bad-signature"),
                "Verifying signature: Message has been manipulated",
            ),
            (
                update!("debian-13/update-no-key"),
                "The signatures couldn't be verified because no keyring is specified",
            ),
            (update!("debian-13/update-not-signed"), "not signed"),
            (update!("debian-13/update-no-release"), "does not have a Release file"),
            (update!("debian-13/update-refused"), "Unable to connect to deb.example.com"),
        ] {
            assert_eq!(found, format!("{source}: {reason}"));
        }
        assert!(
            update!("debian-13/update-mismatch").contains("/Packages: File has unexpected size")
        );
        assert!(
            update!("debian-13/update-expired").contains("deb.example.com/./InRelease is expired")
        );
    }

    #[test]
    fn summary_truncates_many_errors_and_reports_empty_output() {
        let lines: Vec<_> =
            (1..=5).map(|i| format!("E: Failed to fetch http://h{i}/x  gone")).collect();
        let expected = "http://h1/x: gone; http://h2/x: gone; http://h3/x: gone; and 2 more";
        assert_eq!(summarize_apt_errors(&lines.join("\n")), expected);
        assert_eq!(summarize_apt_errors(""), "apt gave no reason");
        let general = "E: Some index files failed to download.";
        assert_eq!(summarize_apt_errors(general), "Some index files failed to download.");
    }
}
