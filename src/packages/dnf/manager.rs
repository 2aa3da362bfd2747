//! Implements [`PackageManager`] for dnf and rpm by delegating to the other modules of this
//! backend.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use lockkeeper_core::{
    packages::plan::{PackageChange, Plan, PlanId},
    workloads::health::Evidence,
};
use lockkeeper_host::layout::Layout;

use super::{changelog, installed, reboot, resolve, stage, transaction};
use crate::{
    ExpectedPlanState, PackageChangelog, PackageDbStatus, PackageError, PackageFuture,
    PackageManager, ResolvedUpdates, SelectionCriteria,
    database::PackageDatabase,
    db_status::find_lock_holder,
    plans::{Direction, TransactionOutcome},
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
    fn check<'a>(&'a self, criteria: &'a SelectionCriteria) -> PackageFuture<'a, ResolvedUpdates> {
        if criteria.release.is_some() {
            let message =
                "release channels provide only Debian packages: unset channel.name".to_owned();
            let refused = PackageError::Failed { operation: "choosing packages", message };
            return std::future::ready(Err(refused)).boxed();
        }
        resolve::resolve(self.layout, criteria).boxed()
    }

    fn is_stage_intact<'a>(&'a self, plan: &'a Plan) -> BoxFuture<'a, bool> {
        stage::is_stage_intact(self.layout, plan).boxed()
    }

    fn fill_stage<'a>(&'a self, plan: &'a Plan) -> PackageFuture<'a, ()> {
        stage::fill_stage(self.layout, plan).boxed()
    }

    fn test_stage<'a>(&'a self, plan: &'a Plan) -> PackageFuture<'a, ()> {
        stage::test_stage(self.layout, plan).boxed()
    }

    fn clear_stage_and_rollback(&self, id: &PlanId) -> Result<(), PackageError> {
        stage::clear_stage_and_rollback(self.layout, id)
    }

    fn needed_by<'a>(&'a self, id: &'a PlanId, name: &'a str) -> PackageFuture<'a, Vec<String>> {
        changelog::needed_by(self.layout, id, name).boxed()
    }

    fn changelog<'a>(
        &'a self,
        id: &'a PlanId,
        package: &'a PackageChange,
    ) -> PackageFuture<'a, Option<PackageChangelog>> {
        changelog::read_changelog(self.layout, id, package).boxed()
    }

    fn attempt_transaction<'a>(
        &'a self,
        id: &'a PlanId,
        direction: Direction,
        lock_timeout: Duration,
    ) -> BoxFuture<'a, TransactionOutcome> {
        transaction::attempt(self.layout, id, direction, lock_timeout).boxed()
    }

    fn plan_problems<'a>(
        &'a self,
        plan: &'a Plan,
        expected: ExpectedPlanState,
    ) -> PackageFuture<'a, Vec<String>> {
        let query = installed::query(self.layout);
        async move { Ok(installed::problems(plan, &query.await?, expected)) }.boxed()
    }

    fn installed_versions(&self) -> PackageFuture<'_, BTreeMap<String, String>> {
        PackageDatabase::Rpm.installed_versions(self.layout).boxed()
    }

    fn file_owners<'a>(
        &'a self,
        files: &'a [String],
    ) -> PackageFuture<'a, BTreeMap<String, Vec<String>>> {
        installed::owners(self.layout, files).boxed()
    }

    fn db_status(&self) -> PackageFuture<'_, PackageDbStatus> {
        let lock_holder = find_lock_holder(transaction::rpm_locks(self.layout));
        let condition = lock_holder.map(|lock_holder| PackageDbStatus {
            lock_holder: lock_holder.map(|holder| holder.to_string()),
            ..PackageDbStatus::default()
        });
        std::future::ready(condition).boxed()
    }

    fn is_newer(&self, version: &str, than: &str) -> bool {
        PackageDatabase::Rpm.is_newer(version, than)
    }

    fn reboot_evidence(&self) -> BoxFuture<'_, Evidence> {
        reboot::evidence(self.layout).boxed()
    }
}
