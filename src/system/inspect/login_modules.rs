//! Finds the modules of PAM and NSS that cannot be loaded. sshd sends its banner without them, but nobody can log in.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use lockkeeper_host::{command::HostCommand, config_lines::read_lines_without_comments};

use crate::loader::{library_dirs, preload_error};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);
const PAM_FILES: [&str; 6] = [
    "etc/pam.d/sshd",
    "etc/pam.d/sudo",
    "etc/pam.d/login",
    "etc/pam.d/common-auth",
    "etc/pam.d/common-account",
    "etc/pam.d/common-session",
];

/// Returns the loader's error for each such module that logins need, and the accounts that are unknown.
pub async fn find_broken_modules(root: &Path) -> BTreeMap<String, String> {
    let mut names = needed_pam_modules(&read_lines_without_comments(root, &PAM_FILES));
    names.extend(needed_nss_modules(&read_lines_without_comments(root, &["etc/nsswitch.conf"])));
    let (dirs, mut broken) = (library_dirs(root), BTreeMap::new());
    for name in names {
        let error = match dirs.iter().map(|dir| dir.join(&name)).find(|file| file.exists()) {
            Some(file) => preload_error(&file).await,
            None => Some("it is not installed".to_owned()),
        };
        broken.extend(error.map(|error| (name.trim_start_matches("security/").to_owned(), error)));
    }
    broken.extend(find_homes_without_account(root).await);
    broken
}

/// A directory service may stop resolving its users although its module loads. That shows without a password.
async fn find_homes_without_account(root: &Path) -> Vec<(String, String)> {
    let find = HostCommand::new("find").arg(root.join("home")).args([
        "-mindepth",
        "1",
        "-maxdepth",
        "1",
        "-nouser",
    ]);
    let homes = find.with_timeout(LOOKUP_TIMEOUT).output().await.unwrap_or_default();
    homes
        .lines()
        .map(|home| (format!("the account of {home}"), "no user has its id".to_owned()))
        .collect()
}

/// Leaves out the modules whose absence a login survives (pam.conf(5)).
fn needed_pam_modules(lines: &[String]) -> BTreeSet<String> {
    let module = |line: &String| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_optional = line.starts_with('-')
            || matches!(words.get(1), Some(&"optional"))
            || line.contains("module_unknown=ignore");
        let name = words.iter().find(|word| Path::new(word).extension() == Some("so".as_ref()))?;
        (!is_optional).then(|| Path::new("security").join(name).to_string_lossy().into_owned())
    };
    lines.iter().filter_map(module).collect()
}

/// The C library has `files` and `compat` built in, or comes with them.
fn needed_nss_modules(lines: &[String]) -> BTreeSet<String> {
    let databases = lines.iter().filter_map(|line| line.split_once(':'));
    let accounts = databases.filter(|(name, _)| ["passwd", "group", "shadow"].contains(name));
    let services = accounts.flat_map(|(_, services)| services.split_whitespace());
    let is_module = |word: &&str| !word.contains('=') && !["files", "compat"].contains(word);
    services.filter(is_module).map(|service| format!("libnss_{service}.so.2")).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn only_needed_modules_that_cannot_be_loaded_are_reported() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, content: &[u8]| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        let mut real = library_dirs(Path::new("/")).into_iter();
        let good = real.find_map(|dir| fs::read(dir.join("security/pam_permit.so")).ok()).unwrap();
        let mut unlinked = good.clone();
        let at = good.windows(9).position(|name| name == b"libpam.so").unwrap();
        unlinked[at + 3] = b'x';
        write("usr/lib/security/pam_good.so", &good);
        write("usr/lib/security/pam_unlinked.so", &unlinked);
        write("usr/lib/security/pam_damaged.so", b"text");
        let stack = "auth [success=1 default=ignore] pam_good.so nullok\nauth requisite pam_unlinked.so\n\
            account required pam_damaged.so\nsession required pam_gone.so\nsession optional pam_a.so\n\
            session [module_unknown=ignore] pam_b.so\n# auth required pam_c.so\n-auth sufficient pam_d.so\n@include common-auth\n";
        write("etc/pam.d/sshd", stack.as_bytes());
        write("etc/nsswitch.conf", b"passwd: files [NOTFOUND=return] sss\nhosts: mdns\n");
        let broken = find_broken_modules(root.path()).await;
        assert_eq!(
            Vec::from_iter(broken.keys()),
            ["libnss_sss.so.2", "pam_damaged.so", "pam_gone.so", "pam_unlinked.so"]
        );
        assert!(broken["pam_unlinked.so"].contains("libxam.so"), "{broken:?}");
    }
}
