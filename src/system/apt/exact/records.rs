//! Parses and merges files that many packages share, such as dpkg's status and `/etc/passwd`. They
//! are restored record by record, so that a rollback keeps the records that were added or changed
//! after the update.

use std::collections::{HashMap, HashSet};

use crate::control;

pub(crate) const DPKG_STATUS_PATH: &str = "/var/lib/dpkg/status";
pub(crate) const APT_EXTENDED_STATES_PATH: &str = "/var/lib/apt/extended_states";
pub(crate) const DPKG_DIVERSIONS_PATH: &str = "/var/lib/dpkg/diversions";
pub(crate) const DPKG_STATOVERRIDE_PATH: &str = "/var/lib/dpkg/statoverride";
pub(crate) const ACCOUNT_FILES: [&str; 6] =
    ["/etc/passwd", "/etc/shadow", "/etc/group", "/etc/gshadow", "/etc/subuid", "/etc/subgid"];

/// How a shared file is divided into records, and which part of a record is its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedFileRecordFormat {
    /// Each record is a stanza, keyed by `Package` and `Architecture`.
    Packages,
    /// Each record is a stanza, keyed by `Name`.
    Debconf,
    /// Each record is three lines, keyed by the first line.
    Diversions,
    /// Each record is a line, keyed by the path at its end.
    PathLast,
    /// Each record is a line, keyed by the account name before the first colon.
    Accounts,
    /// Each record is a line, keyed by its entire text.
    Lines,
}

impl SharedFileRecordFormat {
    /// Returns the record format of a shared file, or `None` for any other path.
    pub(crate) fn for_path(path: &str) -> Option<Self> {
        Some(match path {
            DPKG_STATUS_PATH | APT_EXTENDED_STATES_PATH => Self::Packages,
            DPKG_DIVERSIONS_PATH => Self::Diversions,
            DPKG_STATOVERRIDE_PATH | "/var/lib/ucf/hashfile" | "/var/lib/ucf/registry" => {
                Self::PathLast
            }
            "/var/cache/debconf/config.dat"
            | "/var/cache/debconf/passwords.dat"
            | "/var/cache/debconf/templates.dat" => Self::Debconf,
            _ if ACCOUNT_FILES.contains(&path) => Self::Accounts,
            "/var/lib/dpkg/triggers/Lock" | "/var/lib/dpkg/triggers/Unincorp" => return None,
            _ if path.starts_with("/var/lib/dpkg/triggers/") => Self::Lines,
            _ => return None,
        })
    }

    fn is_complete(self, record: &[u8], lines: usize) -> bool {
        match self {
            Self::Packages | Self::Debconf => record.ends_with(b"\n\n"),
            Self::Diversions => lines == 3,
            Self::PathLast | Self::Accounts | Self::Lines => true,
        }
    }

    fn record_name(self, record: &str) -> String {
        let field = |name| control::stanza_field(record, name).unwrap_or_default();
        let line = record.lines().next().unwrap_or_default();
        match self {
            Self::Packages => format!("{}:{}", field("Package"), field("Architecture")),
            Self::Debconf => field("Name").to_owned(),
            Self::Diversions | Self::Lines => line.to_owned(),
            Self::PathLast => line.find(" /").map_or(line, |start| &line[start + 1..]).to_owned(),
            Self::Accounts => line.split(':').next().unwrap_or_default().to_owned(),
        }
    }

    fn terminator(self) -> &'static [u8] {
        if matches!(self, Self::Packages | Self::Debconf) { b"\n\n" } else { b"\n" }
    }
}

/// Identifies a record in a shared file: its name, and the number of earlier records with that
/// name.
pub type RecordKey = (String, usize);

/// The parsed records of one version of a shared file.
#[derive(Debug)]
pub(crate) struct SharedFileRecords<'a> {
    format: SharedFileRecordFormat,
    order: Vec<RecordKey>,
    by_key: HashMap<RecordKey, &'a [u8]>,
}

impl<'a> SharedFileRecords<'a> {
    pub fn parse(format: SharedFileRecordFormat, content: &'a [u8]) -> Self {
        let mut records = Self { format, order: Vec::new(), by_key: HashMap::new() };
        let mut seen: HashMap<String, usize> = HashMap::new();
        let (mut start, mut end, mut lines) = (0, 0, 0);
        for line in content.split_inclusive(|byte| *byte == b'\n') {
            (end, lines) = (end + line.len(), lines + 1);
            let record = &content[start..end];
            if format.is_complete(record, lines) || end == content.len() {
                let name = format.record_name(&String::from_utf8_lossy(record));
                let count = seen.entry(name.clone()).and_modify(|count| *count += 1).or_default();
                records.order.push((name.clone(), *count));
                records.by_key.insert((name, *count), record);
                (start, lines) = (end, 0);
            }
        }
        records
    }

    pub fn get(&self, key: &RecordKey) -> Option<&'a [u8]> {
        self.by_key.get(key).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&RecordKey, &'a [u8])> {
        self.order.iter().map(|key| (key, self.by_key[key]))
    }

    /// Returns the merged file content. Records whose key `restore` accepts are taken from
    /// `before`, and all others from `self`.
    pub fn merge_with_restored(
        &self,
        before: &Self,
        restore: impl Fn(&RecordKey) -> bool,
    ) -> Vec<u8> {
        let mut merged = Vec::new();
        let mut done = HashSet::new();
        for key in before.order.iter().chain(&self.order).filter(|key| done.insert(*key)) {
            let Some(record) = (if restore(key) { before } else { self }).get(key) else {
                continue;
            };
            // The last record of a file may lack its terminator.
            while !merged.is_empty() && !merged.ends_with(self.format.terminator()) {
                merged.push(b'\n');
            }
            merged.extend_from_slice(record);
        }
        merged
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn only_the_chosen_records_are_restored() {
        for (format, before, now, expected) in [
            (
                SharedFileRecordFormat::Accounts,
                "a:1\nb:1",
                "a:2\nb:2\nx:2\nk:2\n",
                "a:1\nb:1\nk:2\n",
            ),
            (SharedFileRecordFormat::Accounts, "a:1\na:2\nk:1\n", "a:3\n", "a:1\na:2\n"),
            (
                SharedFileRecordFormat::Diversions,
                "/a\n/b\n:\n",
                "k\n/c\np\n/x\n/y\np\n",
                "/a\n/b\n:\nk\n/c\np\n",
            ),
            (
                SharedFileRecordFormat::PathLast,
                "root root 755 /a b\n",
                "root adm 750 /a b\n",
                "root root 755 /a b\n",
            ),
            (
                SharedFileRecordFormat::Debconf,
                "Name: a\n",
                "Name: k\n\nName: a\nValue: 1\n",
                "Name: a\n\nName: k\n\n",
            ),
        ] {
            let parse = |text: &'static str| SharedFileRecords::parse(format, text.as_bytes());
            let merged = parse(now).merge_with_restored(&parse(before), |(name, _)| name != "k");
            assert_eq!(String::from_utf8(merged).unwrap(), expected, "{format:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(42), ..ProptestConfig::default() })]

        #[test]
        fn restoring_everything_gives_the_earlier_bytes(
            format in prop::sample::select(vec![
                SharedFileRecordFormat::Packages, SharedFileRecordFormat::Debconf, SharedFileRecordFormat::Diversions, SharedFileRecordFormat::PathLast, SharedFileRecordFormat::Accounts, SharedFileRecordFormat::Lines,
            ]),
            before in arbitrary_shared_file_content(),
            now in arbitrary_shared_file_content(),
        ) {
            let (earlier, current) = (SharedFileRecords::parse(format, &before), SharedFileRecords::parse(format, &now));
            prop_assert_eq!(current.merge_with_restored(&earlier, |_| true), before.clone());
            prop_assert_eq!(current.merge_with_restored(&current, |_| false), now.clone());
        }
    }

    fn arbitrary_shared_file_content() -> impl Strategy<Value = Vec<u8>> {
        let fragments: Vec<&[u8]> =
            vec![b"\n", b"\n\n", b"Package: ", b"Name: ", b"a", b":", b" /", b"\xff"];
        prop::collection::vec(prop::sample::select(fragments), 0..30)
            .prop_map(|fragments| fragments.concat())
    }
}
