//! `rebootctl doctor`: gathers facts about this machine, the lock and etcd.
//! `lockkeeper_core::doctor` turns them into findings.

use std::{collections::BTreeMap, fs::File, io::ErrorKind, path::Path, time::Duration};

use lockkeeper_api::agent::{ControlProxy, StatusDoc, StatusProxy};
use lockkeeper_config::{
    self as config,
    probes::Target as ProbeKind,
    settings::{Settings, Strategy},
};
use lockkeeper_core::{
    doctor::{
        Agent, Facts, Finding, Machine, Mode, Node, Store, Waits, duplicates, examine, in_trouble,
        messages,
    },
    error::chain,
    lock::semaphore::{MEMBERS_GROUP, SlotsView},
    workloads::outlook::Outlook,
};
use lockkeeper_host::{accounts::Credentials, clock, forgets, layout::Layout, node, trust};
use lockkeeper_lock::{
    NodeRecord, SlotStore,
    etcd::{Access, EtcdStore},
    fleetlock::wire::NONCE,
};
use lockkeeper_named_files as named_files;
use lockkeeper_systemd::{Systemd, scripts};
use serde::Serialize;

use super::{
    hooks,
    reach::{Reach, access, credentials, options},
};
use crate::{
    args::Target,
    error::{CliError, TROUBLE},
    neighbours,
    output::{Output, print, print_json},
    plans::kernel,
    render,
};

/// Time limit for reading the fleet's node records.
const FLEET_TIMEOUT: Duration = Duration::from_secs(10);

/// The JSON document that `doctor --json` prints.
#[derive(Debug, Serialize)]
struct Document<'a> {
    schema: u32,
    trouble: bool,
    findings: &'a [Finding],
}

/// Diagnoses the lock at `target` if it names an endpoint; otherwise diagnoses this machine and its
/// lock, using the configuration under `root`.
pub async fn doctor(
    output: Output,
    target: &Target,
    root: &Path,
    apt_config: Option<&Path>,
) -> Result<u8, CliError> {
    let facts = match Reach::of(target) {
        Reach::Store(store) => {
            Facts { machine: None, store: Some(elsewhere(&store, target).await) }
        }
        Reach::Agent => of_this_machine(root, apt_config).await,
    };
    let mut findings = examine(&facts);
    messages::add(&mut findings, &Reach::of(target).message_problems().await);
    // If the fleet cannot be read, the other findings already explain why.
    if facts.store.as_ref().is_none_or(|store| store.nodes.is_ok())
        && let Ok(Ok(fleet)) = tokio::time::timeout(FLEET_TIMEOUT, Reach::of(target).fleet()).await
    {
        duplicates::add(&mut findings, &fleet);
    }
    let trouble = in_trouble(&findings);
    if output == Output::Json {
        print_json(&Document { schema: 1, trouble, findings: &findings })?;
    } else {
        print(&render::doctor(&findings))?;
    }
    Ok(if trouble { TROUBLE } else { 0 })
}

/// Gathers the facts about the lock at `--endpoint`, without inspecting this machine.
async fn elsewhere(store: &SlotStore, target: &Target) -> Store {
    let access = access(target);
    let place = Place {
        access: &access,
        prefix: &target.prefix,
        groups: target.group.as_ref().map(std::slice::from_ref),
        target: options(&access),
    };
    place.facts(store).await
}

async fn of_this_machine(root: &Path, apt_config: Option<&Path>) -> Facts {
    let loaded = config::load(root);
    let unusable_files = loaded.as_ref().ok().and_then(|loaded| unusable_files(root, loaded));
    let settings = loaded.map(|loaded| loaded.settings);
    let neighbours = neighbours::look(root, apt_config).await.map_err(|error| chain(&error));
    let (status, clock, outlook) = on_the_bus().await;
    let read = status.as_ref().ok().zip(settings.as_ref().ok());
    let on_etcd = settings.as_ref().ok().filter(|settings| settings.strategy == Strategy::EtcdLock);
    let machine = Machine {
        credential_denied: on_etcd.and_then(credential_denied),
        unusable_files: unusable_files.unwrap_or_default(),
        mode: mode(&settings),
        clock,
        neighbours,
        checks: unrunnable(root, &settings),
        hooks: hooks::unrunnable(root, settings.as_ref().ok()),
        folder_moved: lockkeeper_host::layout::is_link().map(|why| why.to_string()),
        root_forgets: forgets::volatile(&Layout::system(Path::new("/nonexistent")))
            .map(|why| why.to_string()),
        kernel_left_out: read.and_then(|(status, settings)| kernel(status, settings)),
        without_rollback: without_rollback().await.unwrap_or_default(),
        agent: status.map(agent),
        at_risk: outlook.at_risk().collect(),
        failing: outlook.checks,
    };
    let store = match on_etcd.filter(|_| machine.credential_denied.is_none()) {
        Some(settings) => Some(configured(settings).await),
        None => None,
    };
    Facts { machine: Some(machine), store }
}

/// Returns the problems with configured files that the agent cannot use. Only root can test that,
/// and only on the running system.
fn unusable_files(root: &Path, loaded: &config::Loaded) -> Option<Vec<String>> {
    let agent = Credentials::of_account(named_files::AGENT.user).filter(|_| root == "/")?;
    named_files::agent_problems(loaded, &agent).ok()
}

/// Returns an etcd credential file that the current user may not read. The agent may still be able
/// to read it.
fn credential_denied(settings: &Settings) -> Option<String> {
    let Access { ca_file, cert_file, key_file, password_file, .. } = Access::from(&settings.etcd);
    let mut files = [ca_file, cert_file, key_file, password_file].into_iter().flatten();
    let denied = files.find(|file| {
        File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    });
    denied.map(|file| file.display().to_string())
}

/// Gathers the facts about the lock in this machine's configuration.
async fn configured(settings: &Settings) -> Store {
    let etcd = &settings.etcd;
    let access = Access::from(etcd);
    let place = Place {
        access: &access,
        prefix: &etcd.prefix,
        groups: Some(&settings.lock.groups),
        target: String::new(),
    };
    let store = EtcdStore::new(&access, &etcd.prefix);
    place.facts(&SlotStore::Etcd(store)).await
}

/// Returns an `etcdctl` command line for the etcd in `access`. The password file is omitted,
/// because `etcdctl` prompts for the password.
fn etcdctl(access: &Access) -> String {
    let open = Access { password_file: None, ..access.clone() };
    let start = format!("etcdctl --endpoints={}", access.endpoints.join(","));
    std::iter::once(start).chain(credentials(&open, '=')).collect()
}

/// The lock that `doctor` examines, with the options to repeat in the commands that it suggests.
struct Place<'a> {
    access: &'a Access,
    prefix: &'a str,
    /// The groups to examine, or `None` for all groups in the store.
    groups: Option<&'a [String]>,
    target: String,
}

impl Place<'_> {
    async fn facts(self, store: &SlotStore) -> Store {
        let own = node::addresses().unwrap_or_default();
        let cluster = match store.cluster(&own).await {
            Ok(Some(cluster)) => Ok(cluster),
            Ok(None) => Err("the lock is a local file".to_owned()),
            Err(why) => Err(why.to_string()),
        };
        let why = "etcd has no quorum".to_owned();
        let (mut groups, mut known) = (BTreeMap::new(), Err(why));
        if let Some(cluster) = cluster.as_ref().ok().filter(|cluster| cluster.has_quorum()) {
            groups = self.views(store, cluster.member_here()).await;
            known = nodes(store, groups.values().flatten()).await;
        }
        Store {
            etcdctl: etcdctl(self.access),
            target: self.target,
            prefix: self.prefix.trim_end_matches('/').to_owned(),
            cluster,
            groups,
            nodes: known,
        }
    }

    /// Reads each lock group separately, so that an unreadable group does not hide the others.
    async fn views(
        &self,
        store: &SlotStore,
        member_here: bool,
    ) -> BTreeMap<String, Result<SlotsView, String>> {
        let mut groups = match self.groups {
            Some(groups) => groups.to_vec(),
            None => match store.groups().await {
                Ok(groups) => groups,
                Err(error) => return BTreeMap::from([("*".to_owned(), Err(chain(&error)))]),
            },
        };
        if member_here && self.target.is_empty() {
            groups.push(MEMBERS_GROUP.to_owned());
        }
        let mut views = BTreeMap::new();
        for group in groups {
            let seen = store.view(std::slice::from_ref(&group)).await;
            let view = seen.map(|mut views| views.remove(&group).unwrap_or_default());
            views.insert(group, view.map_err(|error| chain(&error)));
        }
        views
    }
}

/// Returns the agents that report to etcd, and the hub's clients that hold a slot in `views`.
async fn nodes<'a>(
    store: &SlotStore,
    views: impl Iterator<Item = &'a SlotsView>,
) -> Result<BTreeMap<String, Node>, String> {
    let (records, alive) =
        tokio::try_join!(store.nodes(), store.alive()).map_err(|error| chain(&error))?;
    let node = |(id, record): (String, NodeRecord)| {
        let alive = alive.contains(&id);
        (id, Node { name: record.name, phase: record.phase, alive })
    };
    let mut nodes: BTreeMap<_, _> = records.into_iter().map(node).collect();
    for holder in views.flat_map(|view| &view.slots.holders).filter(|holder| holder.nonce == NONCE)
    {
        let record = store.client(&holder.node).await.map_err(|error| chain(&error))?;
        nodes.insert(holder.node.clone(), Node::of_client(holder, record.as_ref(), clock::wall()));
    }
    Ok(nodes)
}

fn mode(settings: &Result<Settings, config::ConfigErrors>) -> Result<Mode, String> {
    match settings {
        Ok(settings) => Ok(match settings.strategy {
            Strategy::Off => Mode::Off,
            Strategy::Reboot => Mode::Alone,
            Strategy::EtcdLock | Strategy::FleetLock => Mode::Fleet,
        }),
        Err(errors) => Err(chain(errors)),
    }
}

/// Queries the system bus for the agent's status, whether the clock is synchronised, and what a
/// reboot would do to the workloads.
async fn on_the_bus() -> (Result<StatusDoc, String>, Result<bool, String>, Outlook) {
    let bus = match zbus::Connection::system().await {
        Ok(bus) => bus,
        Err(error) => {
            let why = format!("the system bus cannot be used: {}", chain(&error));
            return (Err(why.clone()), Err(why), Outlook::default());
        }
    };
    let clock = Systemd::new(bus.clone()).clock_synchronised().await;
    let clock = clock.map_err(|error| chain(&error));
    (status(&bus).await, clock, outlook(&bus).await.unwrap_or_default())
}

/// Queries the agent for the workloads that a reboot would lose and the checks that fail. Returns
/// `None` on any error: only root and the group `lockkeeper` may call this, and an unresponsive
/// agent is a separate finding.
async fn outlook(bus: &zbus::Connection) -> Option<Outlook> {
    let outlook = ControlProxy::new(bus).await.ok()?.workloads().await.ok()?;
    outlook.parse().ok()
}

/// Returns the packages of the staged plan that cannot be rolled back, because their installed
/// version could not be saved.
async fn without_rollback() -> Option<Vec<String>> {
    let bus = zbus::Connection::system().await.ok()?;
    let details = StatusProxy::new(&bus).await.ok()?.details().await.ok()?;
    Some(details.parse().ok()??.without_way_back)
}

/// Returns a message for each health check or command probe whose program cannot be run. The files
/// are tested by the same rules as in the executor.
fn unrunnable(root: &Path, settings: &Result<Settings, config::ConfigErrors>) -> Vec<String> {
    let programs = scripts::find(root, &scripts::folders("health.d")).into_iter();
    let programs = programs.map(|found| (format!("check {}", found.name), found.program));
    let probes = settings.iter().flat_map(|settings| &settings.probes);
    let commands = probes.filter_map(|probe| match &probe.target {
        ProbeKind::Command(argv) => {
            let program = Path::new(argv.first()?);
            Some((
                format!("probe {}", probe.name),
                trust::trusted(root, program).map_err(scripts::Unrunnable::from),
            ))
        }
        ProbeKind::Http { .. } | ProbeKind::Tcp(_) => None,
    });
    let all = programs.chain(commands);
    all.filter_map(|(name, program)| Some(format!("{name} cannot be run: {}", program.err()?)))
        .collect()
}

async fn status(bus: &zbus::Connection) -> Result<StatusDoc, String> {
    let proxy = StatusProxy::new(bus).await.map_err(|error| chain(&error))?;
    let said = proxy.status().await.map_err(|error| CliError::from(error).to_string())?;
    said.parse().map_err(|error| CliError::from(error).to_string())
}

fn agent(status: StatusDoc) -> Agent {
    let now = clock::wall();
    let waits = |verdict| Waits::at(verdict, now);
    let halts = status
        .locks
        .iter()
        .flat_map(|lock| lock.halts().map(|halt| (lock.group.clone(), halt.clone())));
    Agent {
        version: status.agent,
        never_rebooted: status.last_reboot.is_none(),
        explained: std::iter::once(status.verdict).chain(status.also).map(waits).collect(),
        halts: halts.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_commands_get_in_as_we_did() {
        let access = Access {
            ca_file: Some("/ca".into()),
            user: Some("alice".to_owned()),
            password_file: Some("/pw".into()),
            ..Access::open(&["https://192.0.2.1:2379".to_owned()], Duration::from_secs(1))
        };
        assert_eq!(
            options(&access),
            " --endpoint https://192.0.2.1:2379 --cacert /ca --user alice --password-file /pw"
        );
        assert_eq!(
            etcdctl(&access),
            "etcdctl --endpoints=https://192.0.2.1:2379 --cacert=/ca --user=alice"
        );
    }
}
