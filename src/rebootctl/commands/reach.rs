//! Which lock a command is about: the agent's, through its bus, or one in etcd, directly.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use lockkeeper_api::{
    Json,
    agent::{ControlProxy, LockDoc, StatusDoc, StatusProxy},
    error::is_unknown_method,
};
use lockkeeper_core::{
    fleet::overview::{Fleet, Machine},
    lock::{change::Change, history::Entry},
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    NodeRecord, SlotStore,
    etcd::{Access, EtcdStore},
};
use lockkeeper_notify as notify;

use crate::{
    args::{Credentials, Target},
    error::CliError,
};

/// Deadline of one request to etcd.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The group that is meant where nothing is said and no agent is asked.
pub(crate) const DEFAULT_GROUP: &str = "default";

/// The way to the lock.
pub enum Reach {
    /// Through the agent.
    Agent,
    /// Straight to the store.
    Store(SlotStore),
}

impl Reach {
    /// What the command line asks for.
    pub fn of(target: &Target) -> Self {
        if target.endpoint.is_empty() {
            return Self::Agent;
        }
        Self::Store(SlotStore::Etcd(EtcdStore::new(&access(target), &target.prefix)))
    }

    /// The locks of every group, or of the one that is asked for.
    pub async fn locks(&self, group: Option<&str>) -> Result<Vec<LockDoc>, CliError> {
        let locks = match self {
            Self::Agent => status().await?.locks,
            Self::Store(store) => {
                let nodes = store.nodes().await?;
                let phase = |id: &str| nodes.get(id).map(|n| n.phase.clone()).unwrap_or_default();
                let groups = match group {
                    Some(group) => vec![group.to_owned()],
                    None => store.groups().await?,
                };
                let views = store.view(&groups).await?;
                let doc = |(group, view): (&String, &_)| {
                    LockDoc::of(group, view, Some(clock::wall()), phase)
                };
                views.iter().map(doc).collect()
            }
        };
        match group {
            Some(group) => Ok(vec![only(locks, group)?]),
            None => Ok(locks),
        }
    }

    /// The lock of one group: the one that is asked for, or the one that is meant.
    pub async fn lock(&self, group: Option<&str>) -> Result<LockDoc, CliError> {
        let first = || LockDoc { group: DEFAULT_GROUP.to_owned(), ..LockDoc::default() };
        match (self, group) {
            (Self::Agent, None) => {
                Ok(self.locks(None).await?.into_iter().next().unwrap_or_else(first))
            }
            (Self::Agent, Some(_)) | (Self::Store(_), _) => {
                only(self.locks(Some(group.unwrap_or(DEFAULT_GROUP))).await?, self.name(group))
            }
        }
    }

    /// Makes a change; answers with the lock before and after.
    pub async fn change(
        &self,
        group: Option<&str>,
        change: &Change,
    ) -> Result<(LockDoc, LockDoc), CliError> {
        let group = self.name(group);
        let Self::Store(store) = self else {
            let change = Json::new(change)?;
            let answer = control_proxy().await?.admin(group, change).await;
            let answer = answer.map_err(|error| CliError::from(error).on_one_line())?;
            return Ok(answer.parse()?);
        };
        let groups = [group.to_owned()];
        let before = store.view(&groups).await?.remove(group).unwrap_or_default();
        let after = store.admin(group, change).await?;
        let doc = |view| LockDoc::of(group, view, Some(clock::wall()), |_| String::new());
        Ok((doc(&before), doc(&after)))
    }

    /// All nodes' records.
    pub async fn nodes(&self) -> Result<BTreeMap<String, NodeRecord>, CliError> {
        match self {
            Self::Agent => Ok(status_proxy().await?.nodes().await?.parse()?),
            Self::Store(store) => Ok(store.nodes().await?),
        }
    }

    /// All machines and groups.
    pub async fn fleet(&self) -> Result<Fleet, CliError> {
        if let Self::Store(store) = self {
            return Ok(store.fleet().await?);
        }
        match status_proxy().await?.fleet().await {
            // The agent has not been restarted since an upgrade.
            Err(error) if is_unknown_method(&error) => {
                let machines = self
                    .nodes()
                    .await?
                    .into_iter()
                    .map(|(id, record)| (id, Machine::heard(record)));
                Ok(Fleet { machines: machines.collect(), ..Fleet::default() })
            }
            answer => Ok(answer?.parse()?),
        }
    }

    /// Why messages do not arrive; nothing if the agent or the store does not answer, which `doctor` reports anyway.
    pub(crate) async fn message_problems(&self) -> Vec<String> {
        let asked = async {
            match self {
                Self::Agent => {
                    status_proxy().await.ok()?.message_problems().await.ok()?.parse().ok()
                }
                Self::Store(store) => notify::problems(store, None).await.ok(),
            }
        };
        tokio::time::timeout(TIMEOUT, asked).await.ok().flatten().unwrap_or_default()
    }

    /// What happened to a group.
    pub async fn history(&self, group: Option<&str>) -> Result<Vec<Entry>, CliError> {
        let group = self.name(group);
        match self {
            Self::Agent => Ok(status_proxy().await?.history(group).await?.parse()?),
            Self::Store(store) => Ok(store.history(group).await?),
        }
    }

    /// The agent knows which group is meant by no name.
    fn name<'a>(&self, group: Option<&'a str>) -> &'a str {
        group.unwrap_or(match self {
            Self::Agent => "",
            Self::Store(_) => DEFAULT_GROUP,
        })
    }
}

/// How the command line says that etcd is reached.
pub fn access(target: &Target) -> Access {
    given(&target.endpoint, &target.credentials)
}

/// The same, for any endpoints.
pub fn given(endpoints: &[String], credentials: &Credentials) -> Access {
    Access {
        endpoints: endpoints.to_vec(),
        timeout: TIMEOUT,
        ca_file: credentials.cacert.clone(),
        cert_file: credentials.cert.clone(),
        key_file: credentials.key.clone(),
        user: credentials.user.clone(),
        password_file: credentials.password_file.clone(),
    }
}

/// How `rebootctl` is told the same on its command line.
pub fn options(access: &Access) -> String {
    let endpoints = access.endpoints.iter().flat_map(|url| [" --endpoint ", url]);
    endpoints.map(str::to_owned).chain(credentials(access, ' ')).collect()
}

/// Certificates and user as options; both programs have the same names for them.
pub(crate) fn credentials(access: &Access, sign: char) -> impl Iterator<Item = String> {
    let path = |file: &Option<PathBuf>| file.as_ref().map(|file| file.display().to_string());
    let options = [
        ("cacert", path(&access.ca_file)),
        ("cert", path(&access.cert_file)),
        ("key", path(&access.key_file)),
        ("user", access.user.clone()),
        ("password-file", path(&access.password_file)),
    ];
    options.into_iter().filter_map(move |(name, value)| Some(format!(" --{name}{sign}{}", value?)))
}

/// The agent's status.
pub async fn status() -> Result<StatusDoc, CliError> {
    Ok(status_proxy().await?.status().await?.parse()?)
}

fn only(locks: Vec<LockDoc>, group: &str) -> Result<LockDoc, CliError> {
    let mut known: Vec<String> = locks.iter().map(|lock| lock.group.clone()).collect();
    let found = locks.into_iter().find(|lock| lock.group == group);
    known.sort();
    found.ok_or_else(|| {
        let known = known.join(", ");
        CliError::Failed(format!(
            "this node is not in group {group:?}; it is in {known} (other groups: --endpoint)"
        ))
    })
}

/// The agent, for everyone.
pub(crate) async fn status_proxy() -> Result<StatusProxy<'static>, CliError> {
    Ok(StatusProxy::new(&zbus::Connection::system().await?).await?)
}

/// The agent, for admins.
pub(crate) async fn control_proxy() -> Result<ControlProxy<'static>, CliError> {
    Ok(ControlProxy::new(&zbus::Connection::system().await?).await?)
}
