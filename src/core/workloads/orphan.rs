//! Containers that no boot brings back: each shares the network, or something else, of one that was replaced
//! since. They run for as long as they are not stopped, and their engine cannot start them again.

use super::{record::Record, restore_policy::Restore};

/// As long as the id of a container; an engine remembers one even where it was told a name.
const ID: usize = 64;

impl Record {
    /// The record, in which no update is blamed for these: they are started, and need not be back.
    #[must_use]
    pub fn lenient_to_orphans(mut self) -> Self {
        let ids: Vec<String> = self.containers.iter().map(|own| own.id.clone()).collect();
        for own in &mut self.containers {
            if own.restore == Restore::Required && strangers(&own.joins, &ids).next().is_some() {
                own.restore = Restore::BestEffort;
            }
        }
        self
    }
}

/// The containers that somebody shares a namespace with, and that are not among `ids`. Namespaces go by id, volumes
/// and links by name.
pub fn strangers<'a>(joins: &'a [String], ids: &'a [String]) -> impl Iterator<Item = &'a String> {
    let is_id = |text: &&String| text.len() == ID && text.bytes().all(|b| b.is_ascii_hexdigit());
    joins.iter().filter(is_id).filter(|id| !ids.contains(id))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::workloads::{
        container::{Container, testing::running},
        record::Units,
    };

    #[test]
    fn only_who_shares_what_is_gone_need_not_be_back() {
        let (there, gone) = ("a".repeat(ID), "b".repeat(ID));
        let joins =
            |name: &str, joins: &str| Container { joins: vec![joins.to_owned()], ..running(name) };
        let all = [
            Container { id: there.clone(), ..running("vpn") },
            joins("torrent", &there),
            joins("orphan", &gone),
            joins("with-volumes", "data"),
        ];
        let record = Record::of(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &all);
        let containers = record.lenient_to_orphans().containers;
        let lenient = containers.iter().filter(|own| own.restore == Restore::BestEffort);
        assert_eq!(lenient.map(|own| own.name.as_str()).collect::<Vec<_>>(), ["orphan"]);
    }
}
