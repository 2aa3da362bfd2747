//! The state of a prepared rollback, and queries for the work that it has left.

use lockkeeper_core::packages::plan::{PackageChange, Plan};

use crate::{
    apt::{
        exact::Staying,
        installed::{self, Installed},
        locks::DailyLock,
        repository::Repository,
    },
    log::Log,
    way_back::{How, WayBack},
};

/// A rollback that is ready to run: the saved packages are verified, and other package managers are
/// locked out.
#[derive(Debug)]
pub struct Ready {
    pub(super) plan: Plan,
    pub(super) back: WayBack,
    pub(super) earlier: Repository,
    pub(super) staying: Staying,
    pub(super) log: Log,
    /// The guard for apt's daily lock. It is `None` in a preview, which takes no lock.
    pub(super) _lock: Option<DailyLock>,
}

/// A package that the plan has added and the rollback removes, with its entry in dpkg's database.
pub(super) struct Going<'a> {
    pub(super) package: &'a PackageChange,
    pub(super) have: &'a Installed,
}

impl Ready {
    /// Returns the previous package versions that are not fully installed yet.
    pub(super) fn open(&self, have: &[Installed]) -> Vec<&PackageChange> {
        self.earlier.packages().iter().filter(|wanted| !installed::is_done(have, wanted)).collect()
    }

    /// Returns the packages that the plan has removed, and that are not reinstalled yet.
    pub(super) fn removed(&self, have: &[Installed]) -> Vec<&PackageChange> {
        let was = |p: &&&PackageChange| self.back.removed.iter().any(|r| r.name == p.name);
        self.open(have).iter().filter(was).copied().collect()
    }

    /// Returns the packages that the plan has added, and that the rollback has yet to remove.
    pub(super) fn going<'a>(&'a self, have: &'a [Installed]) -> Vec<Going<'a>> {
        let pairs = self.plan.packages.iter().zip(&self.back.packages);
        let going = pairs.filter_map(|(package, earlier)| {
            let How::Remove { .. } = earlier.how else { return None };
            let have = installed::find(have, package)?;
            let gone = matches!(have.status.as_str(), "not-installed" | "config-files");
            (!gone && !self.staying.contains(&package.name)).then_some(Going { package, have })
        });
        going.collect()
    }
}
