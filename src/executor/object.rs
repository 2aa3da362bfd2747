//! The object behind the D-Bus service: who may call it, and the locks that its methods take.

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
    /// User ids that may call.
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

/// The executor during one call of an allowed user. Only [`UserGate`] can construct it.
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

/// The state that all calls share.
pub(super) struct Executor {
    pub(super) bus: Connection,
    pub(super) context: Context,
    /// Held by a verb about packages.
    pub(super) packages: WorkLock,
    /// Held by a verb about what runs: a long download must not keep a cycle waiting.
    pub(super) workloads: Mutex<()>,
    /// Held while the kept rollback is simulated or run: both rewrite its index.
    pub(super) rollback: Mutex<()>,
    /// Held while hooks run: no two of them do at a time.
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

    /// Read for each call: the agent may have been told of other rules since this process began.
    pub(super) fn rules(&self) -> Result<Rules, Error> {
        let unreadable = || {
            let text = "the configuration cannot be read (rebootctl config check says why)";
            Error::Failed(text.to_owned())
        };
        Rules::read(&self.context.config).ok_or_else(unreadable)
    }

    /// `packages.keep_rollback`
    pub(super) fn keep_rollback(&self) -> Duration {
        Rules::packages_or_default(&self.context.config).keep_rollback
    }

    /// Stops downloads and the saving of packages. They run in units of their own, and so outlive a cancelled call.
    pub(super) async fn stop_fetching(&self) {
        for units in [FETCH_UNITS, SAVE_UNITS] {
            if let Err(error) = self.context.systemd.stop_matching(units).await {
                warn!("a cancelled staging may still be running: {}", chain(&error));
            }
        }
    }

    /// A cycle is over, and the node is good.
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
