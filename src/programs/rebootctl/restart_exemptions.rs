//! Finds the administrator's exemptions from service restarts in needrestart's configuration and in
//! `policy-rc.d`, for `rebootctl doctor` and `rebootctl migrate unattended-upgrades`.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use lockkeeper_config::settings::ServiceRestartSettings;
use lockkeeper_core::reboot::stale::StaleRestartMode;
use lockkeeper_doctor::{ForeignRestartExemptions, RestartExemptionFile};

const POLICY_RC_D_PATH: &str = "usr/sbin/policy-rc.d";
const NEEDRESTART_DROP_IN_DIR: &str = "etc/needrestart/conf.d";

/// Returns the exemptions on the system at `root` that lockkeeper would act against.
pub(crate) fn find_restart_exemptions(
    root: &Path,
    services: &ServiceRestartSettings,
) -> ForeignRestartExemptions {
    let mut found = Vec::new();
    if services.restart == StaleRestartMode::Auto && root.join("usr/sbin/needrestart").exists() {
        for file in needrestart_config_files(root) {
            let text = read_file_or_empty(&root.join(&file));
            found.extend(RestartExemptionFile::from_needrestart(&format!("/{file}"), &text));
        }
    }
    let policy = root.join(POLICY_RC_D_PATH);
    if fs::metadata(&policy).is_ok_and(|file| file.permissions().mode() & 0o111 != 0) {
        found.extend(RestartExemptionFile::from_policy_rc(
            &format!("/{POLICY_RC_D_PATH}"),
            &read_file_or_empty(&policy),
        ));
    }
    ForeignRestartExemptions { found, has_own_list: !services.never.is_empty() }
}

/// Returns needrestart's main file and the drop-ins that no package ships, relative to `root`.
fn needrestart_config_files(root: &Path) -> Vec<String> {
    let entries = fs::read_dir(root.join(NEEDRESTART_DROP_IN_DIR)).into_iter().flatten().flatten();
    let mut files: Vec<String> = entries
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "conf"))
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name != "lockkeeper.conf")
        .map(|name| format!("{NEEDRESTART_DROP_IN_DIR}/{name}"))
        .collect();
    if !files.is_empty() {
        // dpkg lists each package's configuration files as ` PATH DIGEST`.
        let status = read_file_or_empty(&root.join("var/lib/dpkg/status"));
        files.retain(|file| !status.contains(&format!("\n /{file} ")));
    }
    files.sort();
    files.push("etc/needrestart/needrestart.conf".to_owned());
    files
}

/// Returns an empty text if the file cannot be read.
fn read_file_or_empty(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_administrators_files_are_reported() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        };
        let files = |restart: StaleRestartMode| -> Vec<String> {
            let services =
                ServiceRestartSettings { restart, never: Vec::new(), by_reboot: Vec::new() };
            find_restart_exemptions(root.path(), &services)
                .found
                .into_iter()
                .map(|found| found.file)
                .collect()
        };
        let exemption = "$nrconf{override_rc}{qr(^postgresql)} = 0;\n";
        write("usr/sbin/needrestart", "");
        write("var/lib/dpkg/status", "Conffiles:\n /etc/needrestart/conf.d/stock.conf 0123\n");
        for name in ["lockkeeper.conf", "stock.conf", "README.needrestart"] {
            write(&format!("{NEEDRESTART_DROP_IN_DIR}/{name}"), exemption);
        }
        assert_eq!(files(StaleRestartMode::Auto), [""; 0]);
        write("etc/needrestart/conf.d/db.conf", exemption);
        write(POLICY_RC_D_PATH, "#!/bin/sh\nexit 101\n");
        assert_eq!(
            files(StaleRestartMode::Auto),
            ["/etc/needrestart/conf.d/db.conf", "/usr/sbin/policy-rc.d"]
        );
        assert_eq!(files(StaleRestartMode::List), ["/usr/sbin/policy-rc.d"]);
    }
}
