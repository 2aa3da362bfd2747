//! The journal of who has written which path. It is a text file that only grows, so an interrupted
//! transaction leaves what it knew.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write as _,
    iter,
    path::Path,
};

use crate::exact::{
    paths::{is_path_within_dir, parent_dirs},
    records::ACCOUNT_FILES,
};

/// The most paths of other programs that are recorded. Any user may create more.
const MAX_OTHER_PATHS: usize = 100_000;

/// The program that has written, created or deleted a path, or changed its owner or mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// Only the transaction.
    Transaction,
    /// Another program, and perhaps the transaction too.
    Other,
    /// No write was reported. A write through a memory mapping never is.
    Nobody,
    /// No write was reported, but the journal has a gap.
    Unknown,
}

/// One line of the journal. A *tree* is a directory that was created, deleted or renamed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Record {
    Begin,
    Own(String),
    OwnTree(String),
    Other(String),
    OtherTree(String),
    /// Writes may have been missed.
    Lost,
    End,
}

impl Record {
    fn to_line(&self) -> String {
        match self {
            Self::Begin => "begin\n".to_owned(),
            Self::Own(path) => format!("own {path}\n"),
            Self::OwnTree(path) => format!("own-tree {path}\n"),
            Self::Other(path) => format!("other {path}\n"),
            Self::OtherTree(path) => format!("other-tree {path}\n"),
            Self::Lost => "lost\n".to_owned(),
            Self::End => "end\n".to_owned(),
        }
    }

    /// A line that a power cut has damaged counts as a gap.
    fn from_line(line: &str) -> Self {
        let line = line.strip_suffix('\n').filter(|line| !line.contains(char::is_control));
        match line.map(|line| line.split_once(' ').unwrap_or((line, ""))) {
            Some(("begin", "")) => Self::Begin,
            Some(("own", path)) => Self::Own(path.to_owned()),
            Some(("own-tree", path)) => Self::OwnTree(path.to_owned()),
            Some(("other", path)) => Self::Other(path.to_owned()),
            Some(("other-tree", path)) => Self::OtherTree(path.to_owned()),
            Some(("end", "")) => Self::End,
            _ => Self::Lost,
        }
    }
}

/// The content of a journal.
#[derive(Clone, Debug, Default)]
pub struct Writes {
    own: BTreeSet<String>,
    own_trees: BTreeSet<String>,
    other: BTreeSet<String>,
    other_trees: BTreeSet<String>,
    is_open: bool,
    has_gap: bool,
    /// The gap is not only that of an interruption: other programs' writes may be missing too.
    has_lost_events: bool,
}

impl Writes {
    /// Reads the journal of a transaction that no longer runs. Without one, all writes are unknown.
    pub(crate) fn load(path: &Path) -> Self {
        let text = fs::read(path).unwrap_or_default();
        let mut writes = Self::parse(&String::from_utf8_lossy(&text));
        writes.has_gap |= writes.is_open || text.is_empty();
        writes
    }

    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut writes = Self::default();
        for line in text.split_inclusive('\n') {
            writes.apply(Record::from_line(line));
        }
        writes
    }

    /// Returns whether the record says anything new.
    fn apply(&mut self, record: Record) -> bool {
        match record {
            Record::Begin => self.has_gap |= std::mem::replace(&mut self.is_open, true),
            Record::End => self.is_open = false,
            Record::Lost => {
                self.has_gap = true;
                return !std::mem::replace(&mut self.has_lost_events, true);
            }
            Record::Own(path) => return self.own.insert(path),
            Record::OwnTree(path) => return self.own_trees.insert(path),
            Record::Other(path) => return self.other.insert(path),
            Record::OtherTree(path) => return self.other_trees.insert(path),
        }
        true
    }

    #[must_use]
    pub fn writer_of(&self, path: &str) -> Writer {
        let is_in = |paths: &BTreeSet<String>, trees: &BTreeSet<String>| {
            paths.contains(path)
                || iter::once(path).chain(parent_dirs(path)).any(|path| trees.contains(path))
        };
        // The account files only make sense together. `NAME-` is the backup of `NAME`. A new password
        // changes only `/etc/shadow`, in which a rollback keeps the existing accounts as they are.
        let is_account_file = ACCOUNT_FILES.contains(&path.trim_end_matches('-'));
        let has_other_account_change = is_account_file
            && ACCOUNT_FILES
                .iter()
                .any(|file| *file != "/etc/shadow" && self.other.contains(*file));
        if path == "/etc/shadow" && !has_other_account_change && self.own.contains(path) {
            return Writer::Transaction;
        }
        if is_in(&self.other, &self.other_trees) || has_other_account_change {
            Writer::Other
        } else if is_in(&self.own, &self.own_trees) && !self.has_lost_events {
            Writer::Transaction
        } else if self.has_gap {
            Writer::Unknown
        } else {
            Writer::Nobody
        }
    }

    pub(super) fn has_other_within(&self, top: &str) -> bool {
        let below = self.other.range(top.to_owned()..format!("{top}0"));
        below.into_iter().any(|path| is_path_within_dir(path, top))
    }
}

/// A journal that is being written.
#[derive(Debug)]
pub(super) struct Journal {
    /// `None` after a write has failed. The file then lacks its end, which marks the gap.
    file: Option<File>,
    writes: Writes,
}

impl Journal {
    /// Opens a journal, and continues that of an earlier attempt.
    pub fn open(path: &Path) -> Self {
        let text = fs::read(path).unwrap_or_default();
        let mut file = File::options().create(true).append(true).open(path).ok();
        if text.last().is_some_and(|last| *last != b'\n') {
            file = file.filter(|mut file| file.write_all(b"\0\n").is_ok());
        }
        let mut journal = Self { file, writes: Writes::parse(&String::from_utf8_lossy(&text)) };
        journal.add(Record::Begin);
        journal
    }

    pub fn writes(&self) -> &Writes {
        &self.writes
    }

    pub fn add(&mut self, record: Record) {
        let is_full = self.writes.other.len() + self.writes.other_trees.len() >= MAX_OTHER_PATHS;
        let record = match record {
            Record::Other(path) if is_full && !self.writes.own.contains(&path) => Record::Lost,
            Record::OtherTree(_) if is_full => Record::Lost,
            record => record,
        };
        // Earlier lines must not reach the disk without the one that says they are not all.
        let needs_sync = matches!(record, Record::Begin | Record::End);
        let line = record.to_line();
        if self.writes.apply(record) {
            self.file = self.file.take().filter(|mut file| {
                file.write_all(line.as_bytes()).is_ok() && (!needs_sync || file.sync_data().is_ok())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::{Writer::*, *};
    use crate::exact::paths::percent_encode_bytes;

    #[test]
    fn another_programs_write_counts_more_than_the_transactions() {
        for (text, path, expected) in [
            ("begin\nown /etc/a\nend\n", "/etc/a", Transaction),
            ("begin\nown /etc/a\nend\n", "/etc/a/b", Nobody),
            ("begin\nother /etc/a\nown /etc/a\nend\n", "/etc/a", Other),
            ("begin\nown-tree /etc/a\nend\n", "/etc/a/b", Transaction),
            ("begin\nown-tree /etc/a\nother /etc/a/b\nend\n", "/etc/a/b", Other),
            ("begin\nother-tree /etc/a\nown /etc/a/b\nend\n", "/etc/a/b", Other),
            ("begin\nown /etc/passwd-\nother /etc/group\nend\n", "/etc/passwd-", Other),
            ("begin\nown /etc/group\nother /etc/shadow\nend\n", "/etc/group", Transaction),
            ("begin\nlost\nend\n", "/etc/a", Unknown),
            ("begin\nown /etc/a\nlost\nend\n", "/etc/a", Unknown),
            ("begin\nown /etc/a\nbegin\nend\n", "/etc/a", Transaction),
            ("begin\nown /etc/a\nbegin\nend\n", "/etc/b", Unknown),
            ("begin\nown /etc/a\0\nbegin\nend\n", "/etc/a", Unknown),
        ] {
            assert_eq!(Writes::parse(text).writer_of(path), expected, "{text:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(42), ..ProptestConfig::default() })]

        #[test]
        fn a_journal_that_is_cut_anywhere_invents_no_write(name: Vec<u8>, cut in 0_usize..80) {
            let path = format!("/etc/{}", percent_encode_bytes(&name));
            let records = [Record::Begin, Record::Own(path.clone()), Record::End];
            let text: String = records.iter().map(Record::to_line).collect();
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, &text[..cut.min(text.len())]).unwrap();
            let writes = Writes::load(file.path());
            prop_assert!(writes.own.iter().all(|written| *written == path));
            prop_assert_eq!(writes.has_gap, cut < text.len());
        }
    }
}
