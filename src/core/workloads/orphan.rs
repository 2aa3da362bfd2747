//! Handles orphaned containers, which share a namespace with a container that has since been
//! replaced. An orphan keeps running until it is stopped, but its engine cannot start it again, so
//! it does not survive any reboot.

use super::{record::Record, restore_policy::Restore};

/// The length of a full container id. Engines store the id of a shared namespace's owner, even if
/// the user gave a name.
const ID: usize = 64;

impl Record {
    /// Downgrades orphaned containers to best-effort, so that lockkeeper tries to start them but
    /// does not blame the update if that fails.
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

/// Returns the container ids in `joins` that are not in `ids`. Only shared namespaces are
/// referenced by id. Volumes and links are referenced by name and are skipped.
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
