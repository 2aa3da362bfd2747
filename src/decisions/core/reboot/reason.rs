//! The reasons why a machine needs a reboot. State files and JSON store each reason as a sentence,
//! so the wording is part of the stored format, and only this module formats and parses it.

use std::fmt;

use crate::packages::kernel_name::is_kernel_package;

const PACKAGE_REBOOT_REASON_SUFFIX: &str = " asks for a reboot";
const LIVEPATCHED: &str = "Livepatch covers the running kernel";
const SERVICE_REBOOT_REASON_SUFFIX: &str = " still uses files that were replaced";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebootReason<'a> {
    /// The named package requires a reboot.
    Package(&'a str),
    /// The named service uses replaced files and cannot be restarted.
    Service(&'a str),
    /// The next boot will start a different kernel.
    Kernel {
        /// The release of the kernel that the next boot will start.
        next: &'a str,
        /// The new kernel's package version. Set only if the release is the same as the running
        /// kernel's.
        version: Option<&'a str>,
        /// The release or package version of the running kernel.
        running: &'a str,
    },
    /// Accompanies reasons that are all about the kernel, and lets their reboot wait.
    Livepatched,
    /// Any other reboot reason, such as a microcode update.
    Other(&'a str),
}

impl<'a> RebootReason<'a> {
    /// Parses a stored reason sentence. Unrecognised text becomes [`Self::Other`].
    #[must_use]
    pub fn parse(sentence: &'a str) -> Self {
        let package = sentence.strip_suffix(PACKAGE_REBOOT_REASON_SUFFIX).map(Self::Package);
        let service = || sentence.strip_suffix(SERVICE_REBOOT_REASON_SUFFIX).map(Self::Service);
        package.or_else(service).or_else(|| Self::parse_kernel(sentence)).unwrap_or(
            if sentence == LIVEPATCHED { Self::Livepatched } else { Self::Other(sentence) },
        )
    }

    /// Returns whether only a new kernel is meant. Ubuntu's kernels also name `linux-base`.
    #[must_use]
    pub fn is_about_kernel(self) -> bool {
        match self {
            Self::Package(name) => name == "linux-base" || is_kernel_package(name),
            Self::Kernel { .. } | Self::Livepatched => true,
            Self::Service(_) | Self::Other(_) => false,
        }
    }

    fn parse_kernel(sentence: &'a str) -> Option<Self> {
        let inner = sentence.strip_prefix("kernel ")?.strip_suffix(" runs")?;
        let (next, rest) = inner.split_once(" is installed")?;
        let (version, running) = rest.split_once(", ")?;
        Some(Self::Kernel { next, version: version.strip_prefix(" as "), running })
    }
}

/// Names what asks for a reboot, each thing once: `kernel 6.2, dbus`.
#[must_use]
pub fn name_reboot_reasons(reasons: &[String]) -> Vec<String> {
    let reasons = || reasons.iter().map(|reason| RebootReason::parse(reason));
    let has_kernel = reasons().any(|reason| matches!(reason, RebootReason::Kernel { .. }));
    let mut names = Vec::new();
    for reason in reasons() {
        let name = match reason {
            RebootReason::Package(_) if has_kernel && reason.is_about_kernel() => continue,
            RebootReason::Kernel { next, .. } => format!("kernel {next}"),
            RebootReason::Package(name) | RebootReason::Service(name) => {
                name.trim_end_matches(".service").to_owned()
            }
            RebootReason::Livepatched | RebootReason::Other(_) => reason.to_string(),
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

impl fmt::Display for RebootReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Package(name) => write!(f, "{name}{PACKAGE_REBOOT_REASON_SUFFIX}"),
            Self::Service(name) => write!(f, "{name}{SERVICE_REBOOT_REASON_SUFFIX}"),
            Self::Kernel { next, version, running } => {
                let version = version.map_or_default(|version| format!(" as {version}"));
                write!(f, "kernel {next} is installed{version}, {running} runs")
            }
            Self::Livepatched => f.write_str(LIVEPATCHED),
            Self::Other(sentence) => f.write_str(sentence),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_reason_sentences_round_trip() {
        let kernel = |version| RebootReason::Kernel { next: "6.2", version, running: "6.1" };
        for (sentence, reason) in [
            ("dbus asks for a reboot", RebootReason::Package("dbus")),
            ("a.service still uses files that were replaced", RebootReason::Service("a.service")),
            ("kernel 6.2 is installed, 6.1 runs", kernel(None)),
            ("kernel 6.2 is installed as 6.2-3, 6.1 runs", kernel(Some("6.2-3"))),
            ("kernel 6.2 runs", RebootReason::Other("kernel 6.2 runs")),
        ] {
            assert_eq!(RebootReason::parse(sentence), reason);
            assert_eq!(reason.to_string(), sentence);
        }
    }
}
