//! The executor's D-Bus object: access control, and the state and locks that its methods share.

use std::{ops::Deref, path::Path, sync::Arc, time::Duration};

use lockkeeper_api::{Gate, error::Error};
use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::command::{FETCH_UNITS, SAVE_UNITS};
use lockkeeper_packages::plans::Way;
use tokio::sync::Mutex;
use tracing::warn;
use zbus::{Connection, message::Header};

use super::{
    answer::done,
    calls::{Call, Calls},
    channel,
    container_images::recreate,
    context::Context,
    cycle::hooks,
    packages::run::Run,
    rules::Rules,
    work_lock::WorkLock,
    workloads::{record_file, tie},
};

/// Admits only the allowed users to the executor.
pub(super) struct UserGate {
    pub(super) executor: Arc<Executor>,
    /// The user ids that may call the executor.
    pub(super) allowed: Vec<u32>,
    pub(super) calls: Calls,
}

impl Gate for UserGate {
    type Call = Admitted;
    type Error = Error;

    async fn admit(&self, bus: &Connection, header: &Header<'_>) -> Result<Admitted, Error> {
        let call = self.calls.admit(&self.allowed, bus, header).await?;
        Ok(Admitted { executor: Arc::clone(&self.executor), _call: call })
    }
}

/// Access to the executor for one authorized D-Bus call. Only [`UserGate`] can construct it.
pub(super) struct Admitted {
    executor: Arc<Executor>,
    _call: Call,
}

impl Deref for Admitted {
    type Target = Executor;

    fn deref(&self) -> &Executor {
        &self.executor
    }
}

/// The state and locks that all D-Bus calls to the executor share.
pub(super) struct Executor {
    pub(super) bus: Connection,
    pub(super) context: Context,
    /// Held by methods that download or change packages.
    pub(super) packages: WorkLock,
    /// Held by methods that record or start workloads. Separate from the packages lock, so that a
    /// long download cannot delay a cycle.
    pub(super) workloads: Mutex<()>,
    /// Held while the kept rollback is simulated or run, because both rewrite its package index.
    pub(super) rollback: Mutex<()>,
    /// Held while hooks run, so that they never overlap. Contains the last `post-boot` hook
    /// failure.
    pub(super) hooks: Mutex<hooks::Tried>,
    pub(super) ties: Mutex<tie::Known>,
}

impl Executor {
    pub(super) fn new(bus: Connection, context: Context) -> Self {
        Self {
            bus,
            context,
            packages: WorkLock::default(),
            workloads: Mutex::new(()),
            rollback: Mutex::new(()),
            hooks: Mutex::new(None),
            ties: Mutex::default(),
        }
    }

    /// Reads the update settings. They are not cached, because the agent may have reloaded the
    /// configuration since this process started.
    pub(super) fn rules(&self) -> Result<Rules, Error> {
        let unreadable = || {
            let text = "the configuration cannot be read (rebootctl config check says why)";
            Error::Failed(text.to_owned())
        };
        Rules::read(&self.context.config).ok_or_else(unreadable)
    }

    /// Returns the `packages.keep_rollback` setting.
    pub(super) fn keep_rollback(&self) -> Duration {
        Rules::packages_or_default(&self.context.config).keep_rollback
    }

    /// Stops the units that download and save packages, which would otherwise outlive a cancelled
    /// call.
    pub(super) async fn stop_fetching(&self) {
        for units in [FETCH_UNITS, SAVE_UNITS] {
            if let Err(error) = self.context.systemd.stop_matching(units).await {
                warn!("a cancelled staging may still be running: {}", chain(&error));
            }
        }
    }

    /// Cleans up after a successful cycle: confirms the release and recreated containers, and
    /// deletes the workload record.
    pub(super) fn tidy(&self, plan: Option<&PlanId>) -> Result<(), Error> {
        if let Some(plan) = plan {
            done(channel::confirmed(&self.context.channel, &self.context.layout, plan))?;
        }
        done(recreate::settle(&self.context))?;
        done(record_file::forget(&self.context))
    }

    pub(super) fn run<'a>(&'a self, program: &'a Path, id: &'a PlanId, way: Way) -> Run<'a> {
        Run { layout: &self.context.layout, bus: &self.bus, program, id, way }
    }
}
