//! Implements the `PackageManager` trait for apt and dpkg.

use std::{collections::BTreeMap, future::Future, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use lockkeeper_config::settings::Snapshot;
use lockkeeper_core::{
    cycle::verdict::Verdict,
    error::chain,
    packages::plan::{PackageChange, Plan, PlanId},
    workloads::health::{Evidence, combine},
};
use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get, broken, changelog, durable, flag, installed, old_kernels, overrides, owners,
    plans::{Outcome, Way},
    refresh, repair, repository, resolve, soaking, sources, space, stage, stale, transaction,
    uncommitted, undo, upgrade, variants,
};
use crate::{
    Answer, Condition, Expected, Leftovers, News, PackageManager, Refusal, Resolved, Wanted,
    database::Database, microcode, snapshot,
};

/// The package manager of a Debian-based system: apt with dpkg.
#[derive(Debug)]
pub struct Apt<'l> {
    layout: &'l Layout,
}

impl<'l> Apt<'l> {
    #[must_use]
    pub fn new(layout: &'l Layout) -> Self {
        Self { layout }
    }

    /// Awaits an operation on the private lists, then deletes apt's cache of them, even if the
    /// operation failed.
    async fn forgetting<T>(
        &self,
        answer: impl Future<Output = Result<T, AptError>>,
    ) -> Result<T, AptError> {
        let answer = answer.await;
        apt_get::forget_cache(self.layout)?;
        answer
    }
}

impl PackageManager for Apt<'_> {
    fn check<'a>(&'a self, wish: &'a Wanted) -> Answer<'a, Resolved> {
        self.forgetting(check(self.layout, wish)).boxed()
    }

    fn cpu_variants(&self) -> Answer<'_, Vec<String>> {
        variants::enabled(self.layout).boxed()
    }

    fn notes(&self) -> Vec<Verdict> {
        broken::notes(self.layout)
    }

    fn against(&self) -> BoxFuture<'_, Option<Refusal>> {
        async move {
            match overrides::against(self.layout) {
                None => uncommitted::against(self.layout).await,
                found => found,
            }
        }
        .boxed()
    }

    fn is_good<'a>(&'a self, plan: &'a Plan) -> BoxFuture<'a, bool> {
        stage::is_good(self.layout, plan).boxed()
    }

    fn fill<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()> {
        self.forgetting(stage::fill(self.layout, plan)).boxed()
    }

    fn prove<'a>(&'a self, plan: &'a Plan) -> Answer<'a, ()> {
        self.forgetting(stage::prove(self.layout, plan)).boxed()
    }

    fn arrange<'a>(&'a self, id: &'a PlanId, choice: Snapshot) -> Answer<'a, ()> {
        let room = async |plan: &Plan| space::check_beside(self.layout, plan).await;
        self.forgetting(snapshot::arrange(self.layout, id, choice, room)).boxed()
    }

    fn clear(&self, id: &PlanId) -> Result<(), AptError> {
        repository::clear(self.layout, id)
    }

    fn clear_stage(&self, id: &PlanId) -> Result<(), AptError> {
        repository::clear_stage(self.layout, id)
    }

    fn preview_rollback<'a>(&'a self, plan: &'a Plan) -> Answer<'a, Result<Leftovers, Refusal>> {
        undo::preview(self.layout, plan).boxed()
    }

    fn needed_by<'a>(&'a self, id: &'a PlanId, name: &'a str) -> Answer<'a, Vec<String>> {
        async move { Ok(repository::needed_by(&repository::index(self.layout, id)?, name)) }.boxed()
    }

    fn news<'a>(&'a self, id: &'a PlanId, package: &'a PackageChange) -> Answer<'a, Option<News>> {
        let news = |text: String| News { urgency: changelog::urgency(&text), text };
        async move { Ok(changelog::of(self.layout, id, package).await?.map(news)) }.boxed()
    }

    fn attempt<'a>(
        &'a self,
        id: &'a PlanId,
        way: Way,
        lock_limit: Duration,
    ) -> BoxFuture<'a, Outcome> {
        attempt(self.layout, id, way, lock_limit).boxed()
    }

    fn problems<'a>(&'a self, plan: &'a Plan, expected: Expected) -> Answer<'a, Vec<String>> {
        let have = installed::query(self.layout);
        async move { Ok(installed::problems(plan, &have.await?, expected)) }.boxed()
    }

    fn installed(&self) -> Answer<'_, BTreeMap<String, String>> {
        Database::Dpkg.installed(self.layout).boxed()
    }

    fn owners<'a>(&'a self, files: &'a [String]) -> Answer<'a, BTreeMap<String, Vec<String>>> {
        owners::owners(self.layout, files).boxed()
    }

    fn condition(&self) -> Answer<'_, Condition> {
        repair::condition(self.layout).boxed()
    }

    fn finish(&self, lock_limit: Duration) -> Answer<'_, ()> {
        repair::finish(self.layout, lock_limit).boxed()
    }

    fn old_kernels<'a>(&'a self, plan: &'a Plan) -> Answer<'a, Vec<String>> {
        old_kernels::after(self.layout, plan).boxed()
    }

    fn remove_old_kernels(&self, lock_limit: Duration) -> Answer<'_, ()> {
        self.forgetting(old_kernels::remove(self.layout, lock_limit)).boxed()
    }

    fn is_newer(&self, version: &str, than: &str) -> bool {
        Database::Dpkg.is_newer(version, than)
    }

    fn reboot_evidence(&self) -> BoxFuture<'_, Evidence> {
        async move {
            let kernel = super::kernel::evidence(self.layout).await;
            combine([flag::evidence(self.layout), kernel, microcode::evidence(self.layout)])
        }
        .boxed()
    }
}

async fn check(layout: &Layout, wish: &Wanted) -> Result<Resolved, AptError> {
    let mut rules = wish.rules(layout)?;
    // With a channel, the release alone decides which versions are available, so soaking packages
    // are not saved.
    let store = if let (Some((_, ripe)), None) = (&wish.canary, &wish.release) {
        rules.saved_below = Some(format!("file:{}/", layout.soaking().display()));
        Some(soaking::Store::open(layout, ripe, &wish.packages.origins).await?)
    } else {
        durable::remove(&layout.soaking())?;
        None
    };
    let of_release = wish.release.iter().flat_map(|release| &release.archives);
    let saved = store.iter().flat_map(soaking::Store::sources);
    let archives: Vec<String> = of_release.map(ToString::to_string).chain(saved).collect();
    sources::bring(layout, &archives).await?;
    let stale = refresh::refresh(layout).await?;
    if let Some(upgrade) = upgrade::look(layout).await? {
        rules = rules.during(upgrade);
    }
    let with_stale = stale::hide(layout, &stale).await?;
    let (phased, without_rollback) = (wish.packages.phased, wish.packages.way_back());
    let mut found =
        resolve::resolve(layout, &rules, phased, without_rollback, with_stale.clone()).await?;
    let Some(store) = store else { return Ok(found) };
    if let Some(plan) = &mut found.plan {
        store.restore_origins(plan);
    }
    if store.lacks_any(&found.kept_back) {
        rules.canary = rules.canary.map(|(group, ripe)| (group, ripe.after_soak()));
        let future = resolve::resolve(layout, &rules, phased, without_rollback, with_stale).await;
        store.save(future.map(|future| future.plan)).await;
    }
    Ok(found)
}

async fn attempt(layout: &Layout, id: &PlanId, way: Way, lock_limit: Duration) -> Outcome {
    let outcome = match way {
        Way::There => match prepared(transaction::prepare(layout, id, lock_limit).await) {
            Ok(ready) => match snapshot::take(layout, id).await {
                Ok(()) => transaction::install(layout, ready).await,
                Err(error) => return Outcome::Refused { reason: chain(&error) },
            },
            Err(refused) => return refused,
        },
        Way::Back => match snapshot::go_back(layout, id).await {
            Ok(Some(outcome)) => Ok(outcome),
            Ok(None) => match prepared(undo::prepare(layout, id, lock_limit).await) {
                Ok(ready) => undo::go(layout, &ready).await,
                Err(refused) => return refused,
            },
            Err(error) => return Outcome::Refused { reason: chain(&error) },
        },
    };
    outcome.unwrap_or_else(|error| Outcome::Failed { reason: chain(&error) })
}

fn prepared<T>(ready: Result<Result<T, Refusal>, AptError>) -> Result<T, Outcome> {
    let ready = ready.map_err(|error| Outcome::Refused { reason: chain(&error) })?;
    ready.map_err(|why| Outcome::Refused { reason: why.to_string() })
}
