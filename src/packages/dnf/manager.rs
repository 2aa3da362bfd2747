//! Implements [`PackageManager`] for dnf and rpm by delegating to the other modules of this
//! backend.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use lockkeeper_core::{
    packages::plan::{PackageChange, Plan, PlanId},
    workloads::health::Evidence,
};
use lockkeeper_host::layout::Layout;

use super::{installed, news, reboot, resolve, stage, transaction};
use crate::{
    Answer, Condition, Expected, News, PackageError, PackageManager, Resolved, Wanted,
    condition::at_work,
    database::Database,
    plans::{Outcome, Way},
};

/// The [`PackageManager`] for systems that use dnf and rpm.
#[derive(Debug)]
pub struct Dnf<'l> {
    layout: &'l Layout,
}

impl<'l> Dnf<'l> {
    #[must_use]
    pub fn new(layout: &'l Layout) -> Self {
        Self { layout }
    }
}

impl PackageManager for Dnf<'_> {
    fn check<'a>(&'a self, wish: &'a Wanted) -> Answer<'a, Resolved> {
        if wish.release.is_some() {
            let said =
                "release channels provide only Debian packages: unset channel.name".to_owned();
            let refused = PackageError::Said { doing: "choosing packages", said };
            return std::future::ready(Err(refused)).boxed();
        }
        resolve::resolve(self.layout, wish).boxed()
    }

    fn is_good<'a>(&'a self, plan: &'a Plan) -> BoxFuture<'a, bool> {
        stage::is_good(self.layout, plan).boxed()
    }

    fn fill<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()> {
        stage::fill(self.layout, plan).boxed()
    }

    fn prove<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()> {
        stage::prove(self.layout, plan).boxed()
    }

    fn clear(&self, id: &PlanId) -> Result<(), PackageError> {
        stage::clear(self.layout, id)
    }

    fn needed_by<'a>(&'a self, id: &'a PlanId, name: &'a str) -> Answer<'a, Vec<String>> {
        news::needed_by(self.layout, id, name).boxed()
    }

    fn news<'a>(&'a self, id: &'a PlanId, package: &'a PackageChange) -> Answer<'a, Option<News>> {
        news::of(self.layout, id, package).boxed()
    }

    fn attempt<'a>(
        &'a self,
        id: &'a PlanId,
        way: Way,
        lock_limit: Duration,
    ) -> BoxFuture<'a, Outcome> {
        transaction::attempt(self.layout, id, way, lock_limit).boxed()
    }

    fn problems<'a>(&'a self, plan: &'a Plan, expected: Expected) -> Answer<'a, Vec<String>> {
        let have = installed::query(self.layout);
        async move { Ok(installed::problems(plan, &have.await?, expected)) }.boxed()
    }

    fn installed(&self) -> Answer<'_, BTreeMap<String, String>> {
        Database::Rpm.installed(self.layout).boxed()
    }

    fn owners<'a>(&'a self, files: &'a [String]) -> Answer<'a, BTreeMap<String, Vec<String>>> {
        installed::owners(self.layout, files).boxed()
    }

    fn condition(&self) -> Answer<'_, Condition> {
        let at_work = at_work(transaction::rpm_locks(self.layout));
        let condition = at_work.map(|at_work| Condition {
            at_work: at_work.map(|who| who.to_string()),
            ..Condition::default()
        });
        std::future::ready(condition).boxed()
    }

    fn is_newer(&self, version: &str, than: &str) -> bool {
        Database::Rpm.is_newer(version, than)
    }

    fn reboot_evidence(&self) -> BoxFuture<'_, Evidence> {
        reboot::evidence(self.layout).boxed()
    }
}
