//! Restores the files that many packages share: dpkg's databases, debconf's answers, users and groups.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_packages::PackageError;

use super::{
    accounts::{self, UnixAccount},
    changes::FileChange,
    copies,
    database::{self, without_architecture},
    history::RollbackFileHistory,
    manifest::{FileEntries, ManifestFileEntry},
    records::{
        APT_EXTENDED_STATES_PATH, DPKG_DIVERSIONS_PATH, DPKG_STATOVERRIDE_PATH, DPKG_STATUS_PATH,
        RecordKey, SharedFileRecordFormat, SharedFileRecords,
    },
    root::{SystemRoot, ignore_not_found},
    target::PathRestoreDecider,
};

/// Computes the changes that one restore pass makes to shared files.
pub(crate) struct SharedFileMerger<'a> {
    pub root: &'a mut SystemRoot,
    pub rollback_dir: &'a Path,
    pub history: &'a RollbackFileHistory,
    pub targets: &'a PathRestoreDecider<'a>,
    /// The added users that the rollback keeps. `kept_groups` holds the added groups.
    pub kept_users: Vec<UnixAccount>,
    pub kept_groups: Vec<UnixAccount>,
}

impl SharedFileMerger<'_> {
    fn read_current(&mut self, path: &str) -> Result<Vec<u8>, PackageError> {
        self.root.read_file_or_empty(path).map_err(PackageError::io("read", path))
    }

    fn read_saved(&self, files: &FileEntries, path: &str) -> Result<Vec<u8>, PackageError> {
        copies::read_saved_file_copy(self.rollback_dir, files, path)
    }

    /// Finds the added users and groups that are in use, and that the rollback must keep.
    /// lockkeeper's `state_dir` is not searched.
    pub(crate) fn find_used_accounts(&mut self, state_dir: &Path) -> Result<(), PackageError> {
        let mut added = |path: &str| -> Result<Vec<UnixAccount>, PackageError> {
            Ok(accounts::find_added_accounts(
                &self.read_saved(&self.history.before.files, path)?,
                &self.read_current(path)?,
            ))
        };
        let (mut users, mut groups) = (added("/etc/passwd")?, added("/etc/group")?);
        if !users.is_empty() || !groups.is_empty() {
            let overrides =
                self.merged_content(DPKG_STATOVERRIDE_PATH, SharedFileRecordFormat::PathLast)?;
            let overrides = String::from_utf8_lossy(&overrides);
            accounts::retain_used_accounts(
                (self.root.path(), state_dir),
                &overrides,
                &mut users,
                &mut groups,
            );
        }
        (self.kept_users, self.kept_groups) = (users, groups);
        Ok(())
    }

    /// Returns a note for each account that the update has added and the rollback keeps.
    pub fn kept_account_notes(&self) -> Result<Vec<String>, PackageError> {
        let mut notes = Vec::new();
        for (kind, path, kept) in
            [("user", "/etc/passwd", &self.kept_users), ("group", "/etc/group", &self.kept_groups)]
        {
            let after = self.read_saved(&self.history.after.files, path)?;
            let after = SharedFileRecords::parse(SharedFileRecordFormat::Accounts, &after);
            let by_update =
                kept.iter().filter(|account| after.get(&(account.name.clone(), 0)).is_some());
            notes.extend(by_update.map(|account| {
                format!("the new {kind} {} may own files, and stays", account.name)
            }));
        }
        Ok(notes)
    }

    /// Returns the change that restores a shared file, or `None` if the file needs no change.
    pub fn compute_change(
        &mut self,
        path: &str,
        format: SharedFileRecordFormat,
        now: Option<&ManifestFileEntry>,
    ) -> Result<Option<FileChange>, PackageError> {
        let before = self.history.before.files.get(path);
        let exact = FileChange::between(self.root, path, now, before.cloned());
        if exact.is_none() {
            return Ok(None);
        }
        let merged = self.merged_content(path, format)?;
        if merged == self.read_saved(&self.history.before.files, path)?
            && !self.history.has_external_permission_change(path)
        {
            return Ok(exact);
        }
        let current = self.read_current(path)?;
        let lines =
            |content| <[u8]>::split(content, |byte| *byte == b'\n').collect::<BTreeSet<_>>();
        let is_only_reordered =
            || format == SharedFileRecordFormat::Accounts && lines(&merged) == lines(&current);
        if merged == current || is_only_reordered() {
            return Ok(None);
        }
        Ok(now.or(before).map(|entry| FileChange::with_content(path, now, entry.clone(), merged)))
    }

    fn merged_content(
        &mut self,
        path: &str,
        format: SharedFileRecordFormat,
    ) -> Result<Vec<u8>, PackageError> {
        let now = self.read_current(path)?;
        let RollbackFileHistory { before, after, start, .. } = self.history;
        let [before, after, start] =
            [before, after, start].map(|at| self.read_saved(&at.files, path));
        let contents = [before?, after?, start?, now];
        let [before, after, start, now] =
            contents.each_ref().map(|content| SharedFileRecords::parse(format, content));
        let is_known = !self.history.is_changed_during_transaction(path);
        let is_untouched = |key: &RecordKey| is_known && after.get(key) == start.get(key);
        let names = |accounts: &'_ [UnixAccount]| -> BTreeSet<String> {
            accounts.iter().map(|account| account.name.clone()).collect()
        };
        let (users, groups) = (names(&self.kept_users), names(&self.kept_groups));
        let targets = self.targets;
        // Keep the new triggers, diversions and debconf questions of packages that are not rolled
        // back, such as the running kernel.
        let belongs_to_skipped = |key: &RecordKey| {
            let record = String::from_utf8_lossy(now.get(key).unwrap_or_default());
            before.get(key).is_none()
                && record
                    .split([' ', '\n', ',', ':', '/'])
                    .any(|word| targets.is_package_skipped(word))
        };
        let merged = now.merge_with_restored(&before, |key| {
            let package = without_architecture(&key.0);
            match path {
                DPKG_STATUS_PATH => {
                    targets.is_dpkg_record_restored(package)
                        && (targets.is_in_plan(package) || is_untouched(key))
                }
                APT_EXTENDED_STATES_PATH => {
                    !targets.is_package_skipped(package) && is_untouched(key)
                }
                // Keep existing accounts' current passwords, which may have been changed during the
                // installation.
                "/etc/shadow" if before.get(key).is_some() && now.get(key).is_some() => false,
                "/etc/group" | "/etc/gshadow" => !groups.contains(&key.0) && is_untouched(key),
                _ if format == SharedFileRecordFormat::Accounts => {
                    !users.contains(&key.0) && is_untouched(key)
                }
                _ => is_untouched(key) && !belongs_to_skipped(key),
            }
        });
        let has_members = is_known && matches!(path, "/etc/group" | "/etc/gshadow");
        Ok(if has_members {
            accounts::without_added_members(&merged, &before, &after)
        } else {
            merged
        })
    }

    /// Moves diverted files back to their original paths if the rollback removes their diversion,
    /// as `dpkg-divert --rename` would.
    pub(crate) fn revert_diversion_renames(&mut self) -> Result<(), PackageError> {
        let kept = database::parse_diversions(
            &self.merged_content(DPKG_DIVERSIONS_PATH, SharedFileRecordFormat::Diversions)?,
        );
        for (from, diversion) in
            database::parse_diversions(&self.read_current(DPKG_DIVERSIONS_PATH)?)
        {
            if kept.contains_key(&from) {
                continue;
            }
            let (from, to) = (
                self.root.resolve_parent_symlinks(&from),
                self.root.resolve_parent_symlinks(&diversion.to),
            );
            let before = &self.history.before.files;
            let mut move_back = || {
                if before.contains_key(&to) || self.root.read_file_state(&to)?.is_none() {
                    return Ok(());
                }
                // Move the file back only if the original path is missing, or has already been
                // restored with the same content.
                let is_free = match before.get(&from).and_then(|entry| entry.copy.as_ref()) {
                    _ if self.root.read_file_state(&from)?.is_none() => true,
                    Some(copy) => {
                        copies::file_matches_saved_copy(self.root, &from, copy)?
                            && copies::file_matches_saved_copy(self.root, &to, copy)?
                    }
                    None => false,
                };
                if is_free { self.root.rename(&to, &from) } else { Ok(()) }
            };
            ignore_not_found(move_back()).map_err(PackageError::io("restore", &from))?;
        }
        Ok(())
    }
}
