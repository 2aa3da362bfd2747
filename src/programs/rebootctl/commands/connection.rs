//! Connects a command to the reboot lock: through the local agent over D-Bus, or directly to etcd
//! with `--endpoint`.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use lockkeeper_api::{
    Json,
    agent::{AgentStatusDoc, ControlProxy, LockGroupDoc, StatusProxy},
    error::is_unknown_method,
};
use lockkeeper_core::lock::{change::SemaphoreChange, history::LockHistoryEntry};
use lockkeeper_doctor::shell_word;
use lockkeeper_fleet::{
    documents::{DOCUMENTS_PER_REQUEST, DocumentId},
    fixes::FixDocuments,
    overview::{Fleet, FleetMachine},
    record::HolderActivity,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStore, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use lockkeeper_notify as notify;

use super::admin_store::{hub_as_administrator, store_of_fleet};
use crate::{
    args::{EtcdCredentials, LockSelectorArgs},
    error::CliError,
};

/// Time limit for one request to etcd.
const ETCD_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The lock group to use with `--endpoint` when `--group` is not given.
pub(crate) const DEFAULT_LOCK_GROUP: &str = "default";

/// How a command accesses the reboot lock.
pub enum LockConnection {
    /// Through the local agent, over D-Bus.
    Agent,
    /// Directly in the lock store.
    Store(LockStore),
}

impl LockConnection {
    /// Returns the status of this machine, if it is the target and has a lock of its own.
    pub(super) async fn single_machine(&self) -> Option<AgentStatusDoc> {
        let Self::Agent = self else { return None };
        fetch_local_agent_status().await.ok().filter(|doc| !doc.shares_lock())
    }

    /// Uses etcd directly if `--endpoint` is given, and the local agent otherwise.
    pub fn from_target(target: &LockSelectorArgs) -> Self {
        if target.endpoint.is_empty() {
            return Self::Agent;
        }
        Self::Store(LockStore::Etcd(EtcdStore::new(
            &etcd_access_from_target(target),
            &target.prefix,
        )))
    }

    /// Returns the lock of `group`, or the locks of all groups if it is `None`.
    pub async fn fetch_group_locks(
        &self,
        group: Option<&str>,
    ) -> Result<Vec<LockGroupDoc>, CliError> {
        let locks = match (self, group) {
            (Self::Agent, _) => fetch_local_agent_status().await?.locks,
            // A group has no lock until its first machine takes a slot.
            (Self::Store(store), None) => {
                let fleet = Box::pin(store.read_fleet()).await?;
                fleet.group_names().into_iter().map(|group| lock_in_fleet(&fleet, group)).collect()
            }
            (Self::Store(store), Some(group)) => {
                let views = store.view_groups(&[group.to_owned()]).await?;
                let holders = store.holder_activities(&views).await?;
                let activity = |id: &str| holders.get(id).cloned().unwrap_or_default();
                let doc = |(group, view): (&String, &_)| {
                    LockGroupDoc::from_group_view(
                        group,
                        view,
                        Some(clock::wall_clock_now()),
                        activity,
                    )
                };
                views.iter().map(doc).collect()
            }
        };
        let Some(group) = group else { return Ok(locks) };
        if let Some(lock) = locks.into_iter().find(|lock| lock.group == group) {
            return Ok(vec![lock]);
        }
        // The agent's status has only its own groups.
        let fleet = Box::pin(self.fetch_fleet()).await;
        let fleet = fleet
            .map_err(|error| error.with_note(&format!("this machine is not in group {group:?}")))?;
        ensure_fleet_has_group(&fleet, group)?;
        Ok(vec![lock_in_fleet(&fleet, group)])
    }

    /// Returns the lock of `group`. If it is `None`, uses the agent's first group, or "default"
    /// with `--endpoint`.
    pub async fn fetch_group_lock(&self, group: Option<&str>) -> Result<LockGroupDoc, CliError> {
        let first =
            || LockGroupDoc { group: DEFAULT_LOCK_GROUP.to_owned(), ..LockGroupDoc::default() };
        let group = group.or(matches!(self, Self::Store(_)).then_some(DEFAULT_LOCK_GROUP));
        Ok(self.fetch_group_locks(group).await?.into_iter().next().unwrap_or_else(first))
    }

    /// Applies a change to a group's lock, and returns the lock before and after.
    pub async fn apply_change(
        &self,
        group: Option<&str>,
        change: &SemaphoreChange,
    ) -> Result<(LockGroupDoc, LockGroupDoc), CliError> {
        let group = self.group_or_default(group);
        let (store, own_group) = match self {
            Self::Store(store) => (store.clone(), String::new()),
            Self::Agent => {
                let Some(hub) = hub_as_administrator().await? else {
                    let change = Json::new(change)?;
                    let response =
                        agent_control_proxy().await?.change_lock_group(group, change).await;
                    let response = response.map_err(|error| CliError::from(error).on_one_line())?;
                    return Ok(response.parse()?);
                };
                hub
            }
        };
        let group = if group.is_empty() { &own_group } else { group };
        let groups = [group.to_owned()];
        let before = store.view_groups(&groups).await?.remove(group).unwrap_or_default();
        let after = store.apply_semaphore_change(group, change).await?;
        self.refresh_agent().await;
        let doc = |view| {
            LockGroupDoc::from_group_view(group, view, Some(clock::wall_clock_now()), |_| {
                HolderActivity::default()
            })
        };
        Ok((doc(&before), doc(&after)))
    }

    /// Returns the store itself, for what the agent does not pass on.
    pub(super) async fn store(&self) -> Result<LockStore, CliError> {
        match self {
            Self::Agent => store_of_fleet().await,
            Self::Store(store) => Ok(store.clone()),
        }
    }

    /// Has the local agent read the store, after a change that went past it.
    pub(super) async fn refresh_agent(&self) {
        if matches!(self, Self::Agent) {
            // It also does that by itself within a minute.
            let _ = fetch_local_agent_status().await;
        }
    }

    /// Returns the records of all nodes, by node id.
    pub async fn fetch_node_records(&self) -> Result<BTreeMap<String, NodeRecord>, CliError> {
        match self {
            Self::Agent => Ok(agent_status_proxy().await?.node_records().await?.parse()?),
            Self::Store(store) => Ok(store.node_records().await?),
        }
    }

    /// Returns all machines and lock groups of the fleet.
    pub async fn fetch_fleet(&self) -> Result<Fleet, CliError> {
        if let Self::Store(store) = self {
            return Ok(store.read_fleet().await?);
        }
        match agent_status_proxy().await?.fleet_overview().await {
            // The running agent predates the `Fleet` method: it has not been restarted since an
            // upgrade.
            Err(error) if is_unknown_method(&error) => {
                let machines = self
                    .fetch_node_records()
                    .await?
                    .into_iter()
                    .map(|(id, record)| (id, FleetMachine::new_reporting(record)));
                Ok(Fleet { machines: machines.collect(), ..Fleet::default() })
            }
            response => Ok(response?.parse()?),
        }
    }

    /// Passes each of these documents of the fleet's machines to `visit`, if the store has it.
    pub async fn visit_documents(
        &self,
        ids: impl IntoIterator<Item = DocumentId>,
        mut visit: impl FnMut(DocumentId, &str),
    ) -> Result<(), CliError> {
        if let Self::Store(store) = self {
            return Ok(store.visit_documents(ids, visit).await?);
        }
        let agent = agent_control_proxy().await?;
        for batch in Vec::from_iter(ids).chunks(DOCUMENTS_PER_REQUEST) {
            for (id, text) in agent.fleet_documents(Json::new(&batch.to_vec())?).await?.parse()? {
                visit(id, &text);
            }
        }
        Ok(())
    }

    /// Counts the fixes that other machines have installed for those that are not offered them, as the page does.
    pub(super) async fn mark_lagging_machines(&self, fleet: &mut Fleet) -> Result<(), CliError> {
        let mut fixes = FixDocuments::default();
        for _ in 0..FixDocuments::ROUNDS {
            self.visit_documents(fixes.missing(fleet), |id, text| fixes.add(id, text)).await?;
        }
        fixes.mark_lagging_machines(fleet);
        Ok(())
    }

    /// Returns the reasons why notifications are not delivered. Returns none if the agent or the
    /// store does not respond, which `doctor` reports separately.
    pub(crate) async fn notification_problems(&self) -> Vec<String> {
        let query = async {
            match self {
                Self::Agent => agent_status_proxy()
                    .await
                    .ok()?
                    .notification_delivery_problems()
                    .await
                    .ok()?
                    .parse()
                    .ok(),
                Self::Store(store) => notify::delivery_problems(store, None).await.ok(),
            }
        };
        tokio::time::timeout(ETCD_REQUEST_TIMEOUT, query).await.ok().flatten().unwrap_or_default()
    }

    /// Returns whether the local agent is sure that nobody sends messages about its machine.
    pub(crate) async fn has_no_notifications(&self) -> bool {
        let query = async { agent_status_proxy().await.ok()?.has_notifications().await.ok() };
        matches!(self, Self::Agent)
            && tokio::time::timeout(ETCD_REQUEST_TIMEOUT, query).await == Ok(Some(false))
    }

    /// Returns the history of a lock group.
    pub async fn fetch_group_history(
        &self,
        group: Option<&str>,
    ) -> Result<Vec<LockHistoryEntry>, CliError> {
        let group = self.group_or_default(group);
        match self {
            Self::Agent => {
                Ok(agent_status_proxy().await?.lock_group_history(group).await?.parse()?)
            }
            Self::Store(store) => Ok(store.group_history(group).await?),
        }
    }

    /// Returns the group name to send. Without a group, the agent gets an empty name and chooses
    /// the group itself.
    fn group_or_default<'a>(&self, group: Option<&'a str>) -> &'a str {
        group.unwrap_or(match self {
            Self::Agent => "",
            Self::Store(_) => DEFAULT_LOCK_GROUP,
        })
    }
}

/// Returns the etcd connection settings given on the command line.
pub fn etcd_access_from_target(target: &LockSelectorArgs) -> EtcdConnectionSettings {
    build_etcd_access(&target.endpoint, &target.credentials)
}

/// Builds etcd connection settings from endpoints and credential options.
pub fn build_etcd_access(
    endpoints: &[String],
    credentials: &EtcdCredentials,
) -> EtcdConnectionSettings {
    EtcdConnectionSettings {
        endpoints: endpoints.to_vec(),
        timeout: ETCD_REQUEST_TIMEOUT,
        ca_file: credentials.cacert.clone(),
        cert_file: credentials.cert.clone(),
        key_file: credentials.key.clone(),
        user: credentials.user.clone(),
        password_file: credentials.password_file.clone(),
    }
}

/// Formats `access` as `rebootctl` options, for use in suggested commands.
pub fn format_etcd_options(access: &EtcdConnectionSettings) -> String {
    let path = |file: &Option<PathBuf>| file.as_ref().map(|file| file.display().to_string());
    let endpoints = access.endpoints.iter().map(|url| ("endpoint", Some(url.clone())));
    let options = endpoints.chain([
        ("cacert", path(&access.ca_file)),
        ("cert", path(&access.cert_file)),
        ("key", path(&access.key_file)),
        ("user", access.user.clone()),
        ("password-file", path(&access.password_file)),
    ]);
    options.filter_map(|(name, value)| Some(format!(" --{name} {}", shell_word(&value?)))).collect()
}

/// Fetches the local agent's status.
pub async fn fetch_local_agent_status() -> Result<AgentStatusDoc, CliError> {
    Ok(agent_status_proxy().await?.agent_status().await?.parse()?)
}

/// Fails if `group` has neither a machine nor a lock, as after a typing error.
pub(super) fn ensure_fleet_has_group(fleet: &Fleet, group: &str) -> Result<(), CliError> {
    if fleet.group_names().contains(group) {
        return Ok(());
    }
    Err(CliError::Failed(format!("no machine is in group {group:?}; see rebootctl nodes --long")))
}

/// Returns the lock of `group` as `fleet` shows it.
pub(super) fn lock_in_fleet(fleet: &Fleet, group: &str) -> LockGroupDoc {
    let view = fleet.groups.get(group).cloned().unwrap_or_default();
    LockGroupDoc::from_group_view(group, &view, Some(clock::wall_clock_now()), |id| {
        fleet.machines.get(id).map_or_default(|machine| (&*machine.record).into())
    })
}

/// Connects to the agent's read-only D-Bus interface, which any user may call.
pub(crate) async fn agent_status_proxy() -> Result<StatusProxy<'static>, CliError> {
    Ok(StatusProxy::new(&zbus::Connection::system().await?).await?)
}

/// Connects to the agent's control interface, which only root and the group `lockkeeper` may call.
pub(crate) async fn agent_control_proxy() -> Result<ControlProxy<'static>, CliError> {
    Ok(ControlProxy::new(&zbus::Connection::system().await?).await?)
}
