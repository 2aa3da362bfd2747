//! Exemptions from service restarts that an administrator has configured for other programs, and
//! that lockkeeper does not respect. `doctor` and `migrate unattended-upgrades` report them.

use super::finding::{DoctorFinding, FindingSeverity, warning_finding};

/// A file that keeps another program from restarting services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestartExemptionFile {
    pub file: String,
    /// Says how lockkeeper acts despite the file, and which setting replaces it.
    pub advice: &'static str,
}

impl RestartExemptionFile {
    /// Recognises exemptions in a needrestart configuration file, without running its Perl. The
    /// main file ships with a list of its own, so only separate statements count there.
    #[must_use]
    pub fn from_needrestart(file: &str, text: &str) -> Option<Self> {
        let code: String = non_comment_lines(text).flat_map(str::split_whitespace).collect();
        let code = code.replace(['\'', '"'], "").replace("}->{", "}{");
        let is_main_file = file.ends_with("/needrestart/needrestart.conf");
        let setting = if is_main_file { "{override_rc}{" } else { "{override_rc}" };
        let exempts = |statement: &str| {
            let disables = statement.contains("=0") || statement.contains("=>0");
            (statement.contains(setting) && disables)
                || (statement.contains("{blacklist_rc}") && !statement.ends_with("=[]"))
        };
        let advice = "lockkeeper does not respect needrestart's exemptions when it restarts services \
            after an update: list those services in services.never";
        code.split(';').any(exempts).then(|| Self { file: file.to_owned(), advice })
    }

    /// Recognises a `policy-rc.d` that may forbid an action: any but one that only exits with 0.
    #[must_use]
    pub fn from_policy_rc(file: &str, text: &str) -> Option<Self> {
        let advice = "package scripts respect policy-rc.d, but lockkeeper does not when it restarts or \
            restores services: list those that it must not restart in services.never, and those that it \
            must not start in workloads.ignore";
        non_comment_lines(text)
            .any(|line| line != "exit 0")
            .then(|| Self { file: file.to_owned(), advice })
    }
}

/// Returns the lines of a script that are neither empty nor comments.
fn non_comment_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The foreign restart exemptions of a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignRestartExemptions {
    pub found: Vec<RestartExemptionFile>,
    /// `services.never` is not empty, so the administrator may have carried the exemptions over.
    pub has_own_list: bool,
}

/// `is_enabled` is false while lockkeeper's strategy is "off", so that it restarts nothing.
pub(super) fn diagnose_restart_exemptions(
    exemptions: &ForeignRestartExemptions,
    is_enabled: bool,
) -> Vec<DoctorFinding> {
    let severity = if is_enabled && !exemptions.has_own_list {
        FindingSeverity::Warning
    } else {
        FindingSeverity::Note
    };
    let to_finding = |RestartExemptionFile { file, advice }: &RestartExemptionFile| {
        let edit =
            "editor /etc/lockkeeper/lockkeeper.toml  # in [services]: never = [\"NAME.service\"]";
        let finding = warning_finding("exemptions-ignored", format!("{file}: {advice}"));
        DoctorFinding { severity, ..finding.with_commands([edit.to_owned()]) }
    };
    exemptions.found.iter().map(to_finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needrestart_exemptions_are_distinguished_from_other_settings() {
        let (main, own) = ("/etc/needrestart/needrestart.conf", "/etc/needrestart/conf.d/a.conf");
        let list = "$nrconf{override_rc} = {\n    # DBus\n    qr(^dbus) => 0,\n};\n";
        for (file, text, expected) in [
            (main, list, false),
            (own, list, true),
            (main, "$nrconf{override_rc}{qr(^postgresql)} = 0;", true),
            (main, "$nrconf{'override_rc'}->{qr(^postgresql)} = 0;", true),
            (own, "push @{$nrconf{blacklist_rc}}, qr(^postgresql);", true),
            (own, "$nrconf{blacklist_rc} = [];", false),
            (own, "#$nrconf{blacklist_rc} = [qr(^a)];", false),
            (own, "$nrconf{override_rc}{qr(^docker)} = 1;\n$nrconf{kernelhints} = 0;", false),
        ] {
            assert_eq!(
                RestartExemptionFile::from_needrestart(file, text).is_some(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn policy_that_forbids_is_a_warning_until_services_never_is_set() {
        assert_eq!(RestartExemptionFile::from_policy_rc("/p", "#!/bin/sh\n\nexit 0\n"), None);
        let policy = RestartExemptionFile::from_policy_rc("/p", "#!/bin/sh\nexit 101\n").unwrap();
        for (is_enabled, has_own_list, severity) in [
            (true, false, FindingSeverity::Warning),
            (true, true, FindingSeverity::Note),
            (false, false, FindingSeverity::Note),
        ] {
            let exemptions = ForeignRestartExemptions { found: vec![policy.clone()], has_own_list };
            let findings = diagnose_restart_exemptions(&exemptions, is_enabled);
            assert_eq!(findings[0].severity, severity);
            assert!(findings[0].text.contains("services.never"));
        }
    }
}
