//! Implements the methods of the D-Bus interface `org.lockkeeper1.Executor`. Each method validates
//! its arguments, takes the locks it needs, and calls the module that does the work.

use std::time::Duration;

use lockkeeper_api::{
    Json, JsonOrEmpty,
    error::Error,
    executor::{
        ApplyReport, Changelog, CheckReport, Cycle, ExecutorMethods, HooksReport, Lacks,
        PlanDetails, RebootReport, UndoAnswer,
    },
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    channel::{followed::Memory, paced::Paced},
    container_images::{pull, recreate::CycleState},
    cycle::{hook::Point, progress::Progress},
    packages::{
        canary::Ripe,
        denied::{Denials, Lift},
        stalled::Script,
        unfinished::Unfinished,
    },
    reboot::stale::Report,
    workloads::{
        health::{Awaited, Evidence, HealthReport},
        outlook::Outlook,
    },
};
use lockkeeper_host::{clock, command::own_program, node};
use lockkeeper_images::{
    image_plan::{self, ImagePlan},
    storage::is_on_trial,
};
use lockkeeper_packages::{Expected, plans::Way, progress, running_script, snapshot};
use tokio::time::timeout;

use super::{
    answer::{argument, done, json, maybe_plan_id, packages, plan_id, valid_boot_id},
    channel,
    container_images::{moving, pull::pull, recreate},
    context::Context,
    cycle::{announce, confirm, hooks},
    lock::gone,
    object::Admitted,
    packages::{
        apply, at_boot, check, denied, describe, old_kernels, repair, rollback, stage, undo,
        unfinished,
    },
    reboot::{evidence, request, soft, stale},
    workloads::{outlook, record, record_file, restore, verify},
};
use crate::image_arrival as arrival;

/// The longest grace period that the `Restore` method accepts.
const LONGEST_GRACE: Duration = Duration::from_secs(3600);
/// How long the `Allow` method waits for a running package download.
const BUSY: Duration = Duration::from_secs(20);

impl ExecutorMethods for Admitted {
    async fn check(
        &self,
        verified: JsonOrEmpty<Ripe>,
        paced: JsonOrEmpty<Paced>,
    ) -> Result<Json<CheckReport>, Error> {
        let (verified, paced) = (argument(verified.parse())?, argument(paced.parse())?);
        let check = async {
            let Context { layout, channel: places, .. } = &self.context;
            let rules = self.rules()?;
            let mut following = match &rules.channel {
                Some(channel) => Some(done(
                    channel::follow(layout, places, channel, done(node::id())?, paced).await,
                )?),
                None => None,
            };
            if let Some(following) = &following {
                done(following.note(places))?;
            }
            old_kernels::meet(layout, &self.bus).await;
            let layout = rules.limited(layout);
            let report = check::check(&layout, &rules, verified, following.as_mut()).await;
            let mut report = packages(report)?;
            if let Some(following) = following {
                report.release = Some(done(following.settled(places, report.plan.as_ref()))?);
            }
            let stale = stale::report(&self.context).await;
            let way = soft::outlook(&self.context, &report.reboot, &stale).await;
            report.reboot = done(soft::evidence(&self.context, report.reboot, &stale).await)?;
            report.stale = stale.ok().map(|stale| Report { way, ..stale });
            json(&report)
        };
        self.packages.run_in_background(Box::pin(check), self.stop_fetching()).await
    }

    /// Takes no lock, because reading the release history changes nothing.
    async fn releases(&self) -> Result<Json<Memory>, Error> {
        json(&done(self.context.channel.recall())?)
    }

    /// Takes no lock, because listing denied updates changes nothing.
    async fn denied(&self) -> Result<Json<Denials>, Error> {
        json(&done(denied::denied(&self.context))?)
    }

    async fn allow(&self, lift: Json<Lift>) -> Result<(), Error> {
        let lift = argument(lift.parse())?;
        let turn = timeout(BUSY, self.packages.lock()).await;
        let busy = || Error::Failed("packages are being downloaded: try again later".to_owned());
        let _turn = turn.map_err(|_| busy())?;
        done(denied::allow(&self.context, &self.bus, &lift).await)
    }

    async fn excuse(&self, names: Vec<&str>) -> Result<(), Error> {
        let _turn = self.workloads.lock().await;
        done(record_file::excuse(&self.context, &names))
    }

    async fn describe(&self, plan: &str) -> Result<Json<PlanDetails>, Error> {
        let plan = plan_id(plan)?;
        let mut details = packages(describe::describe(&self.context.layout, &plan).await)?;
        if let Some(image) = packages(ImagePlan::of(&self.context.layout, &plan))? {
            details.slot = done(image.slot())?;
        }
        details.old_kernels = old_kernels::after(&self.context, &plan).await;
        json(&details)
    }

    async fn changelogs(&self, plan: &str, package: &str) -> Result<Json<Vec<Changelog>>, Error> {
        let plan = plan_id(plan)?;
        json(&packages(describe::changelogs(&self.context.layout, &plan, package).await)?)
    }

    async fn stage(&self, plan: &str) -> Result<(), Error> {
        let plan = plan_id(plan)?;
        let stage = async {
            if let Some(image) = packages(ImagePlan::of(&self.context.layout, &plan))? {
                return done(image.stage());
            }
            let rules = self.rules()?;
            let layout = rules.limited(&self.context.layout);
            packages(stage::stage(&layout, &plan, rules.packages.way_back()).await)?;
            packages(stage::arrange(&layout, &plan, rules.packages.snapshot).await)
        };
        let clean_up = async {
            self.stop_fetching().await;
            let _ = packages(stage::discard_partial(&self.context.layout, &plan));
        };
        self.packages.run_in_background(Box::pin(stage), clean_up).await
    }

    /// `Lacks` and `TakeImage` are never cancelled: their unit writes to an image slot, and
    /// finishes without needing the network.
    async fn lacks(&self, plan: &str) -> Result<Json<Lacks>, Error> {
        let plan = plan_id(plan)?;
        let _turn = self.packages.lock().await;
        let channel = self.rules()?.channel;
        json(&done(arrival::lacks(&self.context, channel.as_ref(), &self.bus, &plan).await)?)
    }

    async fn take_image(&self, plan: &str, pieces: zbus::OwnedFd) -> Result<(), Error> {
        let plan = plan_id(plan)?;
        let _turn = self.packages.lock().await;
        done(arrival::take(&self.bus, &plan, pieces.into()).await)
    }

    async fn pull_images(&self) -> Result<Json<pull::Report>, Error> {
        let work = async { json(&done(pull(&self.context, &self.rules()?).await)?) };
        let clean_up = async {
            let _ = done(moving::settle(&self.context).await);
        };
        self.context.moving.run_in_background(Box::pin(work), clean_up).await
    }

    async fn cancel_downloads(&self) -> Result<(), Error> {
        drop(self.packages.preempt().await);
        drop(self.context.moving.preempt().await);
        Ok(())
    }

    /// Takes no lock, because progress is queried while another method holds it.
    async fn progress(&self, plan: &str) -> Result<Json<Option<Progress>>, Error> {
        let (layout, plan) = (&self.context.layout, plan_id(plan)?);
        json(&arrival::progress(layout, &plan).or_else(|| progress::of(layout, &plan)))
    }

    async fn running_script(&self) -> Result<Json<Option<Script>>, Error> {
        json(&done(running_script::find())?)
    }

    /// Takes no lock, because checking for blockers changes nothing.
    async fn against(&self, plan: &str) -> Result<Json<Option<String>>, Error> {
        json(&match maybe_plan_id(plan)? {
            Some(plan) => apply::objection(&self.context, &plan).await?.map(|why| why.to_string()),
            None => {
                done(image_plan::against_reboot(&self.context.layout))?.map(|why| why.to_string())
            }
        })
    }

    /// Takes no lock, so that the agent can learn which package manager it is waiting for.
    async fn unfinished(&self) -> Result<Json<Unfinished>, Error> {
        json(&done(unfinished::look(&self.context).await)?)
    }

    async fn repair(&self) -> Result<(), Error> {
        let _turn = self.packages.preempt().await;
        done(repair::repair(&self.bus, &done(own_program())?).await)
    }

    async fn apply(&self, plan: &str) -> Result<Json<ApplyReport>, Error> {
        let plan = plan_id(plan)?;
        let _turn = self.packages.preempt().await;
        if let Some(reason) = apply::objection(&self.context, &plan).await? {
            return json(&ApplyReport::Refused { reason: reason.to_string() });
        }
        if packages(ImagePlan::of(&self.context.layout, &plan))?.is_some() {
            let reason = "a system image is applied by booting it, and cannot be installed like packages".to_owned();
            return json(&ApplyReport::Refused { reason });
        }
        let program = done(own_program())?;
        json(&done(apply::apply(&self.run(&program, &plan, Way::There)).await)?)
    }

    async fn apply_at_boot(&self, plan: &str, boot_id: &str) -> Result<Json<RebootReport>, Error> {
        let (plan, boot_id) = (plan_id(plan)?, valid_boot_id(boot_id)?);
        let _turn = self.packages.preempt().await;
        if let Some(reason) = apply::objection(&self.context, &plan).await? {
            return json(&RebootReport::NotReady { reason: reason.to_string() });
        }
        if let Some(image) = packages(ImagePlan::of(&self.context.layout, &plan))? {
            if let Some(refused) = done(request::packages_forbid(&self.context).await)? {
                return json(&refused);
            }
            return json(&done(image.reboot(&self.bus, &self.context.systemd, boot_id).await)?);
        }
        let program = done(own_program())?;
        let run = self.run(&program, &plan, Way::There);
        json(&done(at_boot::reboot(&self.context, &run, boot_id).await)?)
    }

    async fn finish(&self, plan: &str) -> Result<Json<ApplyReport>, Error> {
        let plan = plan_id(plan)?;
        let _turn = self.packages.preempt().await;
        if let Some(image) = packages(ImagePlan::of(&self.context.layout, &plan))? {
            return json(&done(image.finish(&self.bus).await)?);
        }
        if done(is_on_trial(self.context.layout.root()))? {
            let reason = "an image is on trial, but it does not belong to this plan".to_owned();
            return json(&ApplyReport::Failed { reason, alone: false });
        }
        let program = done(own_program())?;
        json(&done(at_boot::finish(&self.run(&program, &plan, Way::There)).await)?)
    }

    async fn undo(&self, plan: &str) -> Result<Json<UndoAnswer>, Error> {
        let plan = plan_id(plan)?;
        let _turn = self.packages.preempt().await;
        let program = done(own_program())?;
        json(&undo::roll_back_failed(&self.context, &self.run(&program, &plan, Way::Back)).await?)
    }

    async fn preview_rollback(&self) -> Result<Json<RollbackPreview>, Error> {
        let _turn = self.rollback.lock().await;
        let (layout, keep) = (&self.context.layout, self.keep_rollback());
        json(&packages(rollback::preview(layout, keep, clock::wall()).await)?)
    }

    async fn roll_back(&self, plan: &str) -> Result<Json<UndoAnswer>, Error> {
        let (plan, program) = (plan_id(plan)?, done(own_program())?);
        let _turns = (self.packages.preempt().await, self.rollback.lock().await);
        json(&rollback::roll_back(&self.context, &self.run(&program, &plan, Way::Back)).await?)
    }

    async fn reboot_evidence(&self) -> Result<Json<Evidence>, Error> {
        let stale = stale::report(&self.context).await;
        let rest = evidence::reboot_evidence(&self.context.layout).await;
        json(&done(soft::evidence(&self.context, rest, &stale).await)?)
    }

    async fn announce(&self, secs: u64) -> Result<(), Error> {
        done(announce::announce(&self.context, Duration::from_secs(secs)).await)
    }

    async fn record(&self) -> Result<(), Error> {
        let _turn = self.workloads.lock().await;
        done(record::record(&self.context).await)
    }

    /// Takes no lock, because predicting the effect of a reboot changes nothing.
    async fn workloads(&self) -> Result<Json<Outlook>, Error> {
        json(&done(outlook::outlook(&self.context).await)?)
    }

    async fn run_hooks(&self, point: &str, cycle: Json<Cycle>) -> Result<Json<HooksReport>, Error> {
        let unknown = || Error::InvalidArgument(format!("unknown hook point {point:?}"));
        let point = Point::named(point).ok_or_else(unknown)?;
        let cycle = argument(cycle.parse())?;
        let mut tried = self.hooks.lock().await;
        json(&done(hooks::run(&self.context, &self.bus, point, cycle, &mut tried).await)?)
    }

    /// Takes no lock, because querying the `gone.d` programs changes nothing.
    async fn gone(
        &self,
        node: &str,
        name: &str,
        instance: &str,
    ) -> Result<Json<Option<String>>, Error> {
        json(&gone::ask(&self.context, &self.bus, gone::Missing { node, name, instance }).await)
    }

    async fn restart_stale(&self, plan: &str) -> Result<Json<Report>, Error> {
        let plan = plan_id(plan)?;
        let _turn = self.workloads.lock().await;
        json(&done(stale::restart(&self.context, &plan).await)?)
    }

    async fn restore(&self, grace_secs: u64) -> Result<Json<Vec<String>>, Error> {
        let grace = Duration::from_secs(grace_secs);
        if grace > LONGEST_GRACE {
            return Err(Error::InvalidArgument(format!("a grace period of {grace_secs} s is too long")));
        }
        let _turn = self.workloads.lock().await;
        let mut restored = done(restore::restore(&self.context, grace).await)?;
        restored.extend(done(recreate::after_restore(&self.context).await)?);
        json(&restored)
    }

    async fn restore_again(&self) -> Result<Json<Vec<String>>, Error> {
        let _turn = self.workloads.lock().await;
        json(&done(restore::again(&self.context).await)?)
    }

    async fn verify(&self, plan: &str, or_undone: bool) -> Result<Json<HealthReport>, Error> {
        let plan = maybe_plan_id(plan)?;
        let cycle = if or_undone { CycleState::Failed } else { CycleState::Running };
        // Check recreated containers first, so that the health check sees the result of any
        // container rollback.
        let recreated = done(recreate::verify(&self.context, cycle).await)?;
        let HealthReport { mut failing, missing, awaited, .. } =
            done(verify::verify(&self.context).await)?;
        failing.extend(recreated);
        let mut ties = Vec::new();
        if let Some(plan) = plan {
            if !or_undone && !missing.is_empty() {
                ties = self.ties.lock().await.ties(&self.context, &plan, &missing).await;
            }
            let expected =
                if or_undone { Expected::InstalledOrUndone } else { Expected::Installed };
            failing.extend(match packages(ImagePlan::of(&self.context.layout, &plan))? {
                Some(image) => done(image.problems(expected))?,
                None => {
                    packages(apply::verify_installed(&self.context.layout, &plan, expected).await)?
                }
            });
        }
        json(&HealthReport { failing, missing, ties, awaited })
    }

    async fn awaited(&self) -> Result<Json<Vec<Awaited>>, Error> {
        json(&done(verify::awaited(&self.context).await)?)
    }

    async fn at_work(&self) -> Result<Json<Vec<String>>, Error> {
        json(&done(verify::at_work(&self.context).await)?)
    }

    async fn confirm(&self, plan: &str) -> Result<(), Error> {
        let plan = maybe_plan_id(plan)?;
        let _turn = self.packages.preempt().await;
        if let Some(plan) = &plan {
            if let Some(image) = packages(ImagePlan::of(&self.context.layout, plan))? {
                done(image.confirm(&self.bus).await)?;
                // The image is now the boot default, so a failed cleanup must not trigger a
                // rollback.
                return self.tidy(Some(plan)).or(Ok(()));
            }
            // Free the snapshot first: confirming deletes the plan's reference to it.
            snapshot::free(&self.context.layout, plan).await;
            packages(confirm::confirm_and_keep(&self.context.layout, plan, self.keep_rollback()))?;
        }
        self.tidy(plan.as_ref())?;
        old_kernels::confirmed(&self.context, &self.bus).await;
        Ok(())
    }

    async fn reboot(&self, boot_id: &str, by_hand: bool) -> Result<Json<RebootReport>, Error> {
        let boot_id = valid_boot_id(boot_id)?;
        let _turn = self.workloads.lock().await;
        let requester = if by_hand { soft::Requester::Person } else { soft::Requester::Cycle };
        json(&done(request::reboot(&self.context, boot_id, requester).await)?)
    }
}
