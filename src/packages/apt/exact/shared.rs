//! Restores the files that many packages share: dpkg's databases, debconf's answers, users and groups.

use std::{collections::BTreeSet, path::Path};

use super::{
    accounts::{self, Account},
    changes::Change,
    copies,
    database::{self, without_architecture},
    history::History,
    manifest::{Entry, Files},
    records::{DIVERSIONS, Format, Key, MARKS, OVERRIDES, Records, STATUS},
    root::{Root, unless_absent},
    target::Targets,
};
use crate::PackageError;

/// Computes the changes that one restore pass makes to shared files.
pub(crate) struct Merger<'a> {
    pub root: &'a mut Root,
    pub back: &'a Path,
    pub history: &'a History,
    pub targets: &'a Targets<'a>,
    /// The added users that the rollback keeps. `kept_groups` holds the added groups.
    pub users: Vec<Account>,
    pub groups: Vec<Account>,
}

impl Merger<'_> {
    fn read_now(&mut self, path: &str) -> Result<Vec<u8>, PackageError> {
        self.root.read(path).map_err(PackageError::io("read", path))
    }

    fn read_saved(&self, files: &Files, path: &str) -> Result<Vec<u8>, PackageError> {
        copies::read(self.back, files, path)
    }

    /// Finds the added users and groups that are in use, and that the rollback must keep.
    /// lockkeeper's `state_dir` is not searched.
    pub(crate) fn find_used_accounts(&mut self, own: &Path) -> Result<(), PackageError> {
        let mut added = |path: &str| -> Result<Vec<Account>, PackageError> {
            Ok(accounts::added(
                &self.read_saved(&self.history.before.files, path)?,
                &self.read_now(path)?,
            ))
        };
        let (mut users, mut groups) = (added("/etc/passwd")?, added("/etc/group")?);
        if !users.is_empty() || !groups.is_empty() {
            let overrides = self.merged(OVERRIDES, Format::PathLast)?;
            let overrides = String::from_utf8_lossy(&overrides);
            accounts::retain_used((self.root.path(), own), &overrides, &mut users, &mut groups);
        }
        (self.users, self.groups) = (users, groups);
        Ok(())
    }

    /// Returns a note for each account that the update has added and the rollback keeps.
    pub fn notes(&self) -> Result<Vec<String>, PackageError> {
        let mut notes = Vec::new();
        for (kind, path, staying) in
            [("user", "/etc/passwd", &self.users), ("group", "/etc/group", &self.groups)]
        {
            let after = self.read_saved(&self.history.after.files, path)?;
            let after = Records::parse(Format::Accounts, &after);
            let by_update =
                staying.iter().filter(|account| after.get(&(account.name.clone(), 0)).is_some());
            notes.extend(by_update.map(|account| {
                format!("the new {kind} {} may own files, and stays", account.name)
            }));
        }
        Ok(notes)
    }

    /// Returns the change that restores a shared file, or `None` if the file needs no change.
    pub fn change(
        &mut self,
        path: &str,
        format: Format,
        now: Option<&Entry>,
    ) -> Result<Option<Change>, PackageError> {
        let before = self.history.before.files.get(path);
        let exact = Change::between(self.root, path, now, before.cloned());
        if exact.is_none() {
            return Ok(None);
        }
        let merged = self.merged(path, format)?;
        if merged == self.read_saved(&self.history.before.files, path)?
            && !self.history.has_foreign_access(path)
        {
            return Ok(exact);
        }
        if merged == self.read_now(path)? {
            return Ok(None);
        }
        Ok(now.or(before).map(|entry| Change::with_content(path, now, entry.clone(), merged)))
    }

    fn merged(&mut self, path: &str, format: Format) -> Result<Vec<u8>, PackageError> {
        let now = self.read_now(path)?;
        let History { before, after, start, .. } = self.history;
        let [before, after, start] =
            [before, after, start].map(|at| self.read_saved(&at.files, path));
        let contents = [before?, after?, start?, now];
        let [before, after, start, now] =
            contents.each_ref().map(|content| Records::parse(format, content));
        let is_known = !self.history.is_changed_during_interruption(path);
        let is_untouched = |key: &Key| is_known && after.get(key) == start.get(key);
        let names = |accounts: &'_ [Account]| -> BTreeSet<String> {
            accounts.iter().map(|account| account.name.clone()).collect()
        };
        let (users, groups) = (names(&self.users), names(&self.groups));
        let targets = self.targets;
        // Keep the new triggers, diversions and debconf questions of packages that are not rolled
        // back, such as the running kernel.
        let is_of_skipped = |key: &Key| {
            let record = String::from_utf8_lossy(now.get(key).unwrap_or_default());
            before.get(key).is_none()
                && record.split([' ', '\n', ',', ':', '/']).any(|word| targets.is_skipped(word))
        };
        Ok(now.merge(&before, |key| {
            let package = without_architecture(&key.0);
            match path {
                STATUS => {
                    targets.is_record_restored(package)
                        && (targets.is_in_plan(package) || is_untouched(key))
                }
                MARKS => !targets.is_skipped(package) && is_untouched(key),
                // Keep existing accounts' current passwords, which may have been changed during the
                // installation.
                "/etc/shadow" if before.get(key).is_some() && now.get(key).is_some() => false,
                "/etc/group" | "/etc/gshadow" => !groups.contains(&key.0) && is_untouched(key),
                _ if format == Format::Accounts => !users.contains(&key.0) && is_untouched(key),
                _ => is_untouched(key) && !is_of_skipped(key),
            }
        }))
    }

    /// Moves diverted files back to their original paths if the rollback removes their diversion,
    /// as `dpkg-divert --rename` would.
    pub(crate) fn undo_renames(&mut self) -> Result<(), PackageError> {
        let staying = database::diversions(&self.merged(DIVERSIONS, Format::Diversions)?);
        for (from, diversion) in database::diversions(&self.read_now(DIVERSIONS)?) {
            if staying.contains_key(&from) {
                continue;
            }
            let (from, to) =
                (self.root.resolve_directory(&from), self.root.resolve_directory(&diversion.to));
            let before = &self.history.before.files;
            let mut undo = || {
                if before.contains_key(&to) || self.root.entry(&to)?.is_none() {
                    return Ok(());
                }
                // Move the file back only if the original path is missing, or has already been
                // restored with the same content.
                let is_free = match before.get(&from).and_then(|entry| entry.copy.as_ref()) {
                    _ if self.root.entry(&from)?.is_none() => true,
                    Some(copy) => {
                        copies::is_copy_of(self.root, &from, copy)?
                            && copies::is_copy_of(self.root, &to, copy)?
                    }
                    None => false,
                };
                if is_free { self.root.rename(&to, &from) } else { Ok(()) }
            };
            unless_absent(undo()).map_err(PackageError::io("restore", &from))?;
        }
        Ok(())
    }
}
