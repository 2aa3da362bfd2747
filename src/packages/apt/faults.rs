//! Extracts the errors from the log of a failed apt or dpkg run, and finds the packages that caused
//! them.

use std::collections::BTreeSet;

use lockkeeper_core::cycle::reason;

/// Errors that are caused by the machine, and not by the package that happened to hit them first.
const OF_THE_MACHINE: &[&str] = &[
    "No space left on device",
    "Read-only file system",
    "Input/output error",
    "Cannot allocate memory",
    "Too many open files",
    "Disk quota exceeded",
];

/// How many bytes of a failure reason may be used for errors quoted from the log.
const ERRORS_BYTES: usize = 400;

/// Summarizes the first errors in a log: apt's `E:` lines, and dpkg's errors with their
/// explanation. The output of a failed maintainer script or apt hook is quoted. Packages that only
/// wait for a failed dependency are omitted.
pub(super) fn reasons(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    let (mut errors, mut consequences, mut packages) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (at, line) in lines.iter().enumerate() {
        // "Sub-process … returned an error code" only repeats dpkg's error.
        if let Some(text) =
            line.strip_prefix("E: ").filter(|text| !text.starts_with("Sub-process "))
        {
            let is_of_a_hook = HOOKS.iter().any(|begin| text.starts_with(begin));
            errors.push(quoting(
                text,
                &if is_of_a_hook { quote(&lines[..at]) } else { String::new() },
            ));
        } else if let Some(text) = line.strip_prefix("dpkg: error ") {
            let why = explanation(&lines, at);
            let sentence = format!("{text} {why}").trim_end().to_owned();
            if is_consequence(&why) {
                consequences.push(sentence);
            } else if text
                .strip_prefix("processing ")
                .and_then(package)
                .is_none_or(|name| packages.insert(name))
            {
                errors.push(sentence);
            }
        }
    }
    reason::list(if errors.is_empty() { &consequences } else { &errors }, ERRORS_BYTES)
}

fn is_consequence(explanation: &str) -> bool {
    explanation.starts_with("dependency problems") || explanation.starts_with("triggers looping")
}

/// Returns whether a maintainer script was ended with kill(1), as administrators do when it hangs.
pub(super) fn script_was_killed(log: &str) -> bool {
    let signals = ["killed by signal (Terminated)", "killed by signal (Killed)"];
    log.lines()
        .any(|line| line.contains("script") && signals.iter().any(|signal| line.contains(signal)))
}

/// Prefixes of the errors with which apt reports a failed hook.
const HOOKS: [&str; 2] = ["Problem executing scripts ", "Failure running script "];

/// Returns the packages that caused their own failure, each with dpkg's explanation. Packages that
/// failed because of a dependency are omitted, and no package is blamed for a machine error such as
/// a full disk.
pub(super) fn blamed(log: &str) -> Vec<(String, String)> {
    if OF_THE_MACHINE.iter().any(|text| log.contains(text)) {
        return Vec::new();
    }
    let mut blamed: Vec<(String, String)> = Vec::new();
    let lines: Vec<&str> = log.lines().collect();
    for (at, line) in lines.iter().enumerate() {
        let Some(name) = line.strip_prefix("dpkg: error processing ").and_then(package) else {
            continue;
        };
        let why = explanation(&lines, at);
        if !is_consequence(&why) && !blamed.iter().any(|(known, _)| known == name) {
            blamed.push((name.to_owned(), why));
        }
    }
    blamed
}

/// Extracts `web` from dpkg's `package web:amd64 (--configure):` or `archive /stage/web_1.0_all.deb
/// (--unpack):`.
fn package(text: &str) -> Option<&str> {
    let (kind, rest) = text.split_once(' ')?;
    let (what, _) = rest.split_once(" (--")?;
    let name = match kind {
        "package" => what.split(':').next()?,
        "archive" => what.rsplit('/').next()?.split('_').next()?,
        _ => return None,
    };
    (!name.is_empty()).then_some(name)
}

/// Returns the explanation below dpkg's error in `lines[index]`. If a maintainer script failed, its
/// output is appended.
fn explanation(lines: &[&str], at: usize) -> String {
    let below = lines.get(at + 1).copied().filter(|next| next.starts_with(' ')).unwrap_or_default();
    quoting(
        below.trim(),
        &if below.contains("script") { quote(&lines[..at]) } else { String::new() },
    )
}

fn quoting(text: &str, quote: &str) -> String {
    if quote.is_empty() { text.to_owned() } else { format!("{text}: {quote}") }
}

/// Prefixes of the log lines that dpkg and apt print themselves, as opposed to the output of
/// scripts.
const OWN: [&str; 12] = [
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

/// Prefixes of apt's progress lines, which `super::progress` parses.
const PROGRESS: [&str; 4] = ["dlstatus:", "pmstatus:", "pmerror:", "pmconffile:"];

/// Returns the error message of the script or hook whose output is at the end of `lines`.
fn quote(lines: &[&str]) -> String {
    let starts_with =
        |line: &str, starts: &[&str]| starts.iter().any(|start| line.starts_with(start));
    let start = lines.iter().rposition(|line| starts_with(line, &OWN)).map_or(0, |own| own + 1);
    let output = lines[start..].iter().copied().filter(|line| !starts_with(line, &PROGRESS));
    reason::quote(&output.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILING: &str =
        include_str!("../../../tests/fixtures/apt/debian-12/failing-postinst.txt");

    fn names(log: &str) -> Vec<String> {
        blamed(log).into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn the_reasons_are_apts_and_dpkgs_errors_with_their_explanations() {
        assert_eq!(
            reasons(FAILING),
            "processing package alpha (--configure): installed alpha package post-installation \
             script subprocess returned error exit status 1"
        );
        assert_eq!(reasons("Setting up x ...\n"), "");
    }

    #[test]
    fn who_fails_by_himself_is_to_blame_and_who_needs_him_is_not() {
        let why = "installed alpha package post-installation script subprocess returned error exit status 1";
        assert_eq!(blamed(FAILING), [("alpha".to_owned(), why.to_owned())]);
        let more = "dpkg: error processing package beta:amd64 (--configure):\n \
                    dependency problems - leaving unconfigured\n\
                    dpkg: error processing archive /st/debs/gamma_1%3a2_all.deb (--unpack):\n \
                    new gamma package pre-installation script subprocess returned error exit status 3\n";
        assert_eq!(names(&format!("{FAILING}{more}{FAILING}")), ["alpha", "gamma"]);
    }

    #[test]
    fn nginx_is_quoted_once_with_its_own_error() {
        let log = include_str!("../../../tests/fixtures/apt/debian-12/nginx-postinst.txt");
        let why = "installed nginx package post-installation script subprocess returned error exit status 1: \
                   [emerg] unknown directive \"ssl_strict\" in /etc/nginx/conf.d/hardening.conf:1";
        assert_eq!(reasons(log), format!("processing package nginx (--configure): {why}"));
        assert_eq!(blamed(log), [("nginx".to_owned(), why.to_owned())]);
    }

    #[test]
    fn a_full_disk_is_no_packages_fault() {
        let log = "dpkg: error processing archive /st/a_2_all.deb (--unpack):\n cannot copy extracted data \
                   for './x' to '/x.dpkg-new': failed to write (No space left on device)\n";
        assert_eq!(names(log), [""; 0]);
        assert_eq!(
            names("dpkg: error: dpkg frontend lock was locked by another process\n"),
            [""; 0]
        );
        assert_eq!(names("dpkg: error processing \ndpkg: error processing package (--\n"), [""; 0]);
    }

    #[test]
    fn what_a_script_or_a_hook_has_said_is_quoted_and_nothing_else() {
        let log = "Setting up linux-image-99 (1) ...\npmstatus:linux-image-99:50.0:Configuring\n\
                   one\ntwo\r\x1b[1mthree\n\n  four\nfive\nrun-parts: dkms exited with return code 11\n\
                   pmerror:linux-image-99:50.0:failed\n\
                   dpkg: error processing package linux-image-99 (--configure):\n \
                   installed linux-image-99 package post-installation script subprocess returned error exit status 1\n\
                   dpkg: dependency problems prevent configuration of meta:\n meta depends on linux-image-99; however:\n\
                   dpkg: error processing package meta (--configure):\n dependency problems - leaving unconfigured\n";
        let said =
            "exit status 1: [1mthree; four; five; run-parts: dkms exited with return code 11";
        assert!(blamed(log)[0].1.ends_with(said), "{:?}", blamed(log));
        assert!(reasons(log).contains(said), "{}", reasons(log));
        assert!(!reasons(log).contains("dependency problems"), "{}", reasons(log));
        let refused = "** commit first\nE: Problem executing scripts DPkg::Pre-Invoke 'keeper'\n\
                       E: Sub-process returned an error code\n";
        assert_eq!(
            reasons(refused),
            "Problem executing scripts DPkg::Pre-Invoke 'keeper': ** commit first"
        );
    }
}
