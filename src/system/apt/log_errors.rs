//! Extracts the errors from the log of a failed apt or dpkg run, and finds the packages that caused
//! them.

use std::collections::BTreeSet;

use lockkeeper_core::{cycle::failure_reason, disturbance::DisturbanceKind, reason::Reason};
use lockkeeper_host::error_quote;
use lockkeeper_packages::quarantine::BlamedPackages;

/// How many bytes of a failure reason may be used for errors quoted from the log.
const MAX_ERROR_SUMMARY_BYTES: usize = 400;

/// Summarizes the first errors in a log: apt's `E:` lines, and dpkg's errors with their
/// explanation. The output of a failed maintainer script or apt hook is quoted. Packages that only
/// wait for a failed dependency are omitted.
pub(super) fn summarize_apt_log_errors(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    let (mut errors, mut consequences, mut packages) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (index, line) in lines.iter().enumerate() {
        // "Sub-process … returned an error code" only repeats dpkg's error.
        if let Some(text) =
            line.strip_prefix("E: ").filter(|text| !text.starts_with("Sub-process "))
        {
            let is_of_a_hook = HOOK_ERROR_PREFIXES.iter().any(|begin| text.starts_with(begin));
            let output = is_of_a_hook.then(|| quote_script_output(&lines[..index]));
            errors.push(Reason::from(text).quoting(&output.unwrap_or_default()));
        } else if let Some(text) = line.strip_prefix("dpkg: error ") {
            // The directory of an archive would push the error out of a short message.
            let archive =
                text.strip_prefix("processing archive ").and_then(|path| path.rsplit_once('/'));
            let subject =
                archive.map_or(text.to_owned(), |(_, file)| format!("processing archive {file}"));
            let why = explain_dpkg_error(&lines, index);
            let sentence = why.after(if why.is_empty() {
                subject.trim_end().to_owned()
            } else {
                format!("{subject} ")
            });
            if DpkgError::parse(&why.summary()) == DpkgError::FollowOn {
                consequences.push(sentence);
            } else if text
                .strip_prefix("processing ")
                .and_then(parse_package_name)
                .is_none_or(|name| packages.insert(name))
            {
                errors.push(sentence);
            }
        }
    }
    failure_reason::join_sentences_within_limit(
        if errors.is_empty() { &consequences } else { &errors },
        MAX_ERROR_SUMMARY_BYTES,
    )
}

/// What dpkg says of a package that it could not process. The strongest evidence against the version is last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DpkgError {
    /// The package only waits for another one.
    FollowOn,
    /// dpkg could not write the files, or could not get rid of the installed version.
    Obstacle,
    Killed,
    Package,
}

/// The errors of dpkg's own system calls that no package can cause.
const SYSTEM_ERRORS: [&str; 7] = [
    "No space left on device",
    "Disk quota exceeded",
    "Read-only file system",
    "Input/output error",
    "Operation not permitted",
    "Cannot allocate memory",
    "Too many open files",
];
const KILLED_BY_SIGNAL: [&str; 2] = ["killed by signal (Terminated)", "killed by signal (Killed)"];

impl DpkgError {
    /// `explanation` is dpkg's own line, without the output of any script.
    fn parse(explanation: &str) -> Self {
        let says = |words: &[&str]| words.iter().any(|word| explanation.contains(word));
        if ["dependency problems", "triggers looping"]
            .iter()
            .any(|start| explanation.starts_with(start))
        {
            Self::FollowOn
        } else if says(&KILLED_BY_SIGNAL) {
            Self::Killed
        } else if says(&SYSTEM_ERRORS) || says(&["pre-removal script", "prerm maintainer script"]) {
            Self::Obstacle
        } else {
            Self::Package
        }
    }
}

/// Returns whether a maintainer script was ended with kill(1), as administrators do when it hangs.
pub(super) fn script_was_killed(log: &str) -> bool {
    log.lines().any(|line| line.contains("script") && DpkgError::parse(line) == DpkgError::Killed)
}

/// Prefixes of the errors with which apt reports a failed hook.
const HOOK_ERROR_PREFIXES: [&str; 2] = ["Problem executing scripts ", "Failure running script "];

/// Returns the packages that dpkg could not process, without those that only wait for another.
pub(super) fn find_failed_packages(log: &str) -> BlamedPackages {
    let (mut names, mut strongest) = (Vec::new(), DpkgError::FollowOn);
    let lines: Vec<&str> = log.lines().collect();
    for (index, line) in lines.iter().enumerate() {
        let Some(name) = line.strip_prefix("dpkg: error processing ").and_then(parse_package_name)
        else {
            continue;
        };
        let error = DpkgError::parse(&explain_dpkg_error(&lines, index).summary());
        if error != DpkgError::FollowOn && !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
            strongest = strongest.max(error);
        }
    }
    let disturbance = match strongest {
        DpkgError::Obstacle => Some(DisturbanceKind::NotStarted),
        DpkgError::Killed => Some(DisturbanceKind::Killed),
        DpkgError::FollowOn | DpkgError::Package => None,
    };
    BlamedPackages { names, disturbance }
}

/// Extracts `web` from dpkg's `package web:amd64 (--configure):` or `archive /stage/web_1.0_all.deb
/// (--unpack):`.
fn parse_package_name(text: &str) -> Option<&str> {
    let (kind, rest) = text.split_once(' ')?;
    let (subject, _) = rest.split_once(" (--")?;
    let name = match kind {
        "package" => subject.split(':').next()?,
        "archive" => subject.rsplit('/').next()?.split('_').next()?,
        _ => return None,
    };
    (!name.is_empty()).then_some(name)
}

/// Returns the explanation below dpkg's error in `lines[index]`. If a maintainer script failed, its
/// output is appended.
fn explain_dpkg_error(lines: &[&str], index: usize) -> Reason {
    let below =
        lines.get(index + 1).copied().filter(|next| next.starts_with(' ')).unwrap_or_default();
    let output = below.contains("script").then(|| quote_script_output(&lines[..index]));
    Reason::from(below.trim()).quoting(&output.unwrap_or_default())
}

/// Prefixes of the log lines that dpkg and apt print themselves, as opposed to the output of
/// scripts.
const APT_AND_DPKG_PREFIXES: [&str; 12] = [
    "(Reading database",
    "Selecting previously",
    "Preparing to unpack",
    "Unpacking ",
    "Setting up ",
    "Processing triggers for",
    "Removing ",
    "Purging configuration files",
    "Errors were encountered",
    "dpkg: ",
    "E: ",
    "W: ",
];

/// Prefixes of apt's progress lines, which `lockkeeper_packages::progress` parses.
const PROGRESS_PREFIXES: [&str; 4] = ["dlstatus:", "pmstatus:", "pmerror:", "pmconffile:"];

/// Returns the error message of the script or hook whose output is at the end of `lines`.
fn quote_script_output(lines: &[&str]) -> String {
    let starts_with =
        |line: &str, starts: &[&str]| starts.iter().any(|start| line.starts_with(start));
    let start = lines
        .iter()
        .rposition(|line| starts_with(line, &APT_AND_DPKG_PREFIXES))
        .map_or(0, |index| index + 1);
    let output =
        lines[start..].iter().copied().filter(|line| !starts_with(line, &PROGRESS_PREFIXES));
    error_quote::extract_error_from_output(&output.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILING_POSTINST_LOG: &str =
        include_str!("../../../tests/fixtures/apt/debian-12/failing-postinst.txt");

    #[test]
    fn summary_has_apt_and_dpkg_errors_with_their_explanations() {
        assert_eq!(
            summarize_apt_log_errors(FAILING_POSTINST_LOG),
            "processing package alpha (--configure): installed alpha package post-installation \
             script subprocess returned error exit status 1"
        );
        assert_eq!(summarize_apt_log_errors("Setting up x ...\n"), "");
    }

    #[test]
    fn failed_package_is_blamed_but_its_dependents_are_not() {
        assert_eq!(find_failed_packages(FAILING_POSTINST_LOG).names, ["alpha"]);
        let more = "dpkg: error processing package beta:amd64 (--configure):\n \
                    dependency problems - leaving unconfigured\n\
                    dpkg: error processing archive /st/debs/gamma_1%3a2_all.deb (--unpack):\n \
                    new gamma package pre-installation script subprocess returned error exit status 3\n";
        assert_eq!(
            find_failed_packages(&format!("{FAILING_POSTINST_LOG}{more}{FAILING_POSTINST_LOG}"))
                .names,
            ["alpha", "gamma"]
        );
    }

    #[test]
    fn nginx_is_quoted_once_with_its_own_error() {
        let log = include_str!("../../../tests/fixtures/apt/debian-12/nginx-postinst.txt");
        let why = "installed nginx package post-installation script subprocess returned error exit status 1: \
                   “[emerg] unknown directive \"ssl_strict\" in /etc/nginx/conf.d/hardening.conf:1”";
        assert_eq!(
            summarize_apt_log_errors(log),
            format!("processing package nginx (--configure): {why}")
        );
        assert_eq!(find_failed_packages(log).names, ["nginx"]);
    }

    #[test]
    fn only_dpkgs_own_words_show_a_kill_or_an_obstacle() {
        use DisturbanceKind::{Killed, NotStarted};
        let error = |name: &str, why: &str| {
            format!("dpkg: error processing package {name} (--unpack):\n {why}\n")
        };
        let script = |how: &str| {
            error("a", &format!("installed a package post-installation script subprocess {how}"))
        };
        let full =
            error("b", "cannot copy extracted data: failed to write (No space left on device)");
        let failed = script("returned error exit status 1");
        for (log, expected) in [
            (full.clone(), Some(NotStarted)),
            (
                error("a", "unable to make backup link of './a': Operation not permitted"),
                Some(NotStarted),
            ),
            (
                error("a", "new a package pre-removal script subprocess returned error"),
                Some(NotStarted),
            ),
            (script("was killed by signal (Killed)"), Some(Killed)),
            (script("was killed by signal (Segmentation fault)"), None),
            (error("a", "trying to overwrite '/a', which is also in package b 1"), None),
            (format!("cp: No space left on device\n{failed}"), None),
            (format!("{full}{failed}"), None),
        ] {
            assert_eq!(find_failed_packages(&log).disturbance, expected, "{log}");
        }
    }

    #[test]
    fn an_error_without_a_package_blames_none() {
        let locked = "dpkg: error: dpkg frontend lock was locked by another process\n";
        let nameless = "dpkg: error processing \ndpkg: error processing package (--\n";
        for log in [locked, nameless] {
            assert_eq!(find_failed_packages(log).names, [""; 0], "{log}");
        }
    }

    #[test]
    fn only_script_and_hook_output_is_quoted() {
        let log = "Setting up linux-image-99 (1) ...\npmstatus:linux-image-99:50.0:Configuring\n\
                   one\ntwo\r\x1b[1mthree\n\n  four\nfive\nrun-parts: dkms exited with return code 11\n\
                   pmerror:linux-image-99:50.0:failed\n\
                   dpkg: error processing package linux-image-99 (--configure):\n \
                   installed linux-image-99 package post-installation script subprocess returned error exit status 1\n\
                   dpkg: dependency problems prevent configuration of meta:\n meta depends on linux-image-99; however:\n\
                   dpkg: error processing package meta (--configure):\n dependency problems - leaving unconfigured\n";
        let expected =
            "exit status 1: “[1mthree; four; five; run-parts: dkms exited with return code 11”";
        let summary = summarize_apt_log_errors(log);
        assert!(summary.contains(expected), "{summary}");
        assert!(!summary.contains("dependency problems"), "{summary}");
        let refused = "** commit first\nE: Problem executing scripts DPkg::Pre-Invoke 'keeper'\n\
                       E: Sub-process returned an error code\n";
        assert_eq!(
            summarize_apt_log_errors(refused),
            "Problem executing scripts DPkg::Pre-Invoke 'keeper': “** commit first”"
        );
    }
}
