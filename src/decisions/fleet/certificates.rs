//! Warns before a certificate expires on which the lock depends.

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use serde::{Deserialize, Serialize};

const LONGEST_WARNING: SignedDuration = SignedDuration::from_hours(42 * 24);

/// The period in which a certificate is valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateDates {
    /// Says which one it is, and where: `the client certificate /etc/lockkeeper/etcd.crt`.
    pub name: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl CertificateDates {
    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.not_after < now
    }

    /// Warns in the last quarter of the lifetime, because automatic renewals are due when a third is left.
    #[must_use]
    pub fn warning(&self, now: Timestamp) -> Option<String> {
        let Self { name, not_before, not_after } = self;
        if self.has_expired(now) {
            return Some(format!("{name} has expired at {not_after}"));
        }
        let notice = LONGEST_WARNING.min(not_after.duration_since(*not_before) / 4);
        (not_after.duration_since(now) < notice).then(|| format!("{name} expires at {not_after}"))
    }
}

/// Returns one verdict for all `certificates` that need a renewal, the most urgent first.
#[must_use]
pub fn expiry_verdict(mut certificates: Vec<CertificateDates>, now: Timestamp) -> Option<Verdict> {
    certificates.sort_by(|a, b| (a.not_after, &a.name).cmp(&(b.not_after, &b.name)));
    certificates.dedup();
    let warnings: Vec<_> = certificates.iter().filter_map(|one| one.warning(now)).collect();
    (!warnings.is_empty())
        .then(|| Verdict::new(VerdictCode::CertificateExpires, warnings.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_begins_with_the_last_quarter_or_six_weeks_ahead() {
        let day = |days: i64| Timestamp::from_second(days * 86_400).unwrap();
        for (lifetime, last_quiet_day) in [(4, 3), (80, 60), (730, 688), (3650, 3608)] {
            let dates = CertificateDates {
                name: "it".to_owned(),
                not_before: day(0),
                not_after: day(lifetime),
            };
            assert_eq!(expiry_verdict(vec![dates.clone()], day(last_quiet_day)), None);
            assert!(
                dates.warning(day(last_quiet_day + 1)).unwrap().starts_with("it expires at 19")
            );
            assert!(dates.warning(day(lifetime + 1)).unwrap().starts_with("it has expired at 19"));
        }
    }
}
