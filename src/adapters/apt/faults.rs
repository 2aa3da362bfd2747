//! What went wrong in a transaction, as apt and dpkg say it, and which packages are to blame.

/// What concerns the machine, whichever package met it first.
const OF_THE_MACHINE: &[&str] = &[
    "No space left on device",
    "Read-only file system",
    "Input/output error",
    "Cannot allocate memory",
    "Too many open files",
    "Disk quota exceeded",
];

/// At most this many complaints are quoted, and so many lines of what a script had said before each.
const QUOTED: usize = 4;
/// More letters of a line are not.
const LONGEST: usize = 200;

/// What apt and dpkg complained of: `E:` lines, and dpkg's errors with the line that explains them. A script or a
/// hook of apt's that failed is quoted.
pub(super) fn reasons(log: &str) -> String {
    let mut said: Vec<String> = Vec::new();
    for (at, line) in log.lines().enumerate() {
        let text = if let Some(text) = line.strip_prefix("E: ") {
            let is_of_a_hook = HOOKS.iter().any(|begin| text.starts_with(begin));
            quoting(text, &if is_of_a_hook { quote(log, at) } else { String::new() })
        } else if let Some(text) = line.strip_prefix("dpkg: error ") {
            let why = explanation(log, at);
            format!("{text} {why}").trim_end().to_owned()
        } else {
            continue;
        };
        if !said.contains(&text) {
            said.push(text);
        }
    }
    // That dpkg failed is known.
    said.retain(|text| !text.starts_with("Sub-process "));
    said.truncate(QUOTED);
    said.join("; ")
}

/// How apt begins to say that one of its hooks has failed.
const HOOKS: [&str; 2] = ["Problem executing scripts ", "Failure running script "];

/// The names of the packages that failed by themselves, each with what dpkg said. Nobody is to blame where
/// the machine is, nor for what another package has not done.
pub(super) fn blamed(log: &str) -> Vec<(String, String)> {
    if OF_THE_MACHINE.iter().any(|text| log.contains(text)) {
        return Vec::new();
    }
    let mut blamed: Vec<(String, String)> = Vec::new();
    for (at, line) in log.lines().enumerate() {
        let Some(name) = line.strip_prefix("dpkg: error processing ").and_then(package) else {
            continue;
        };
        let why = explanation(log, at);
        let by_another =
            why.starts_with("dependency problems") || why.starts_with("triggers looping");
        if !by_another && !blamed.iter().any(|(known, _)| known == name) {
            blamed.push((name.to_owned(), why));
        }
    }
    blamed
}

/// `web` of `package web:amd64 (--configure):` and of `archive /stage/web_1.0_all.deb (--unpack):`.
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

/// What stands below the error of dpkg's in this line; and what the script had said, where it was one.
fn explanation(log: &str, at: usize) -> String {
    let below = log.lines().nth(at + 1).filter(|next| next.starts_with(' ')).unwrap_or_default();
    quoting(below.trim(), &if below.contains("script") { quote(log, at) } else { String::new() })
}

fn quoting(text: &str, quote: &str) -> String {
    if quote.is_empty() { text.to_owned() } else { format!("{text}: {quote}") }
}

/// How lines of dpkg's and apt's own begin.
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

/// How apt begins a line for `super::progress`.
const PROGRESS: [&str; 4] = ["dlstatus:", "pmstatus:", "pmerror:", "pmconffile:"];

/// The last lines that others had written before this one.
fn quote(log: &str, at: usize) -> String {
    let before: Vec<&str> = log.lines().take(at).collect();
    let is_own = |line: &&str| OWN.iter().any(|begin| line.starts_with(begin));
    // apt tells how far it is among them.
    let tells = |line: &str| PROGRESS.iter().any(|begin| line.starts_with(begin));
    let counts = |line: &&&str| !line.trim().is_empty() && !tells(line);
    let lines = before.iter().rev().take_while(|line| !is_own(line)).filter(counts);
    let mut last: Vec<String> = lines.take(QUOTED).map(|line| plain(line)).collect();
    last.reverse();
    last.join("; ")
}

/// Without what draws and colours on a terminal.
fn plain(line: &str) -> String {
    let last = line.trim().rsplit('\r').next().unwrap_or_default();
    last.chars().filter(|letter| !letter.is_control()).take(LONGEST).collect()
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
        assert!(reasons(log).ends_with("dependency problems - leaving unconfigured"));
        let refused = "** commit first\nE: Problem executing scripts DPkg::Pre-Invoke 'keeper'\n\
                       E: Sub-process returned an error code\n";
        assert_eq!(
            reasons(refused),
            "Problem executing scripts DPkg::Pre-Invoke 'keeper': ** commit first"
        );
    }
}
