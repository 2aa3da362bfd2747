//! `rebootctl doctor`: gathers facts about this machine, the lock and etcd.
//! `lockkeeper_doctor` turns them into findings.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_api::agent::{AgentStatusDoc, ControlProxy, StatusProxy};
use lockkeeper_boot::passphrase::find_volume_with_passphrase;
use lockkeeper_config::{
    self as config,
    probes::ProbeTarget as ProbeKind,
    reboot_times::RebootTimes,
    settings::{Settings, Strategy},
};
use lockkeeper_core::{
    error::format_error_chain,
    lock::semaphore::{ETCD_MEMBERS_GROUP, LockGroupView},
};
use lockkeeper_doctor::{
    DoctorAgentFacts, DoctorFacts, DoctorFinding, DoctorLockStoreFacts, DoctorMachineFacts,
    DoctorNodeFacts, Etcdctl, OtherUpdaters, UpdateStrategyKind, diagnose_machine_and_lock_store,
    duplicates, has_trouble, messages, problems,
};
use lockkeeper_fleet::{
    certificates::expiry_verdict, incidents::find_incidents, problems::DEFAULT_UNCHECKED_AFTER,
    quorum::EtcdCluster,
};
use lockkeeper_host::{
    accounts::UnixCredentials,
    clock,
    layout::{EXECUTOR_STATE_DIR, SystemPathLayout},
    memory::available_memory,
    mounts::mount_point,
    node,
    room::Room,
    volatile_root,
};
use lockkeeper_lock::{
    LockStore, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
    fleetlock::wire::FLEET_LOCK_NONCE,
};
use lockkeeper_named_files as named_files;
use lockkeeper_systemd::{Systemd, scripts};
use lockkeeper_workloads::outlook::RebootOutlook;
use serde::Serialize;

use super::{
    agent::fetch_own_machine,
    connection::{
        LockConnection, etcd_access_from_target, fetch_local_agent_status, format_etcd_options,
    },
    hooks,
};
use crate::{
    args::LockSelectorArgs,
    drains,
    error::{CliError, EXIT_DOCTOR_FOUND_PROBLEM},
    neighbours,
    output::{OutputFormat, print_json, print_text},
    plans::excluded_kernel_warning,
    render,
    setup::left::has_left_fleet,
};

/// Time limit for reading the fleet's node records.
const FLEET_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Where `etcd-setup` puts the certificate of its CA.
const SETUP_SCRIPT_CA: &str = "/etc/etcd-fleet/etcd-ca.pem";

/// The JSON document that `doctor --json` prints.
#[derive(Debug, Serialize)]
struct DoctorOutput<'a> {
    schema: u32,
    trouble: bool,
    findings: &'a [DoctorFinding],
}

/// Diagnoses the lock at `target` if it names an endpoint; otherwise diagnoses this machine and its
/// lock, using the configuration under `root`.
pub async fn run_doctor_command(
    output: OutputFormat,
    target: &LockSelectorArgs,
    root: &Path,
    apt_config: Option<&Path>,
) -> Result<u8, CliError> {
    let facts = match LockConnection::from_target(target) {
        LockConnection::Store(store) => DoctorFacts {
            machine: None,
            store: Some(remote_lock_store_facts(&store, target).await),
        },
        LockConnection::Agent => gather_local_doctor_facts(root, apt_config).await,
    };
    let mut findings = diagnose_machine_and_lock_store(&facts);
    messages::add_notification_problem_findings(
        &mut findings,
        &LockConnection::from_target(target).notification_problems().await,
    );
    let connection = LockConnection::from_target(target);
    if facts.machine.is_some() && connection.has_no_notifications().await {
        messages::add_no_messages_finding(&mut findings);
    }
    if let LockConnection::Store(store) = &connection {
        let expiry = expiry_verdict(store.certificates(&[]).await, clock::wall_clock_now());
        findings.extend(expiry.as_ref().and_then(problems::warning_finding));
    }
    let mut fleet = None;
    if facts.store.as_ref().is_none_or(|store| store.nodes.is_ok()) {
        let read = tokio::time::timeout(FLEET_READ_TIMEOUT, connection.fetch_fleet()).await;
        fleet = read.ok().and_then(Result::ok);
    }
    let stored = fleet.clone().unwrap_or_default();
    let status = if facts.machine.is_some() { fetch_local_agent_status().await.ok() } else { None };
    let own = match status {
        Some(status) => fetch_own_machine(status).await,
        None => None,
    };
    if let Some(own) = &own {
        // The store may have an old record of this machine, or none.
        let (mut alone, node) = (own.as_fleet(), &own.status.node);
        match fleet.as_mut().filter(|fleet| !fleet.is_standalone) {
            Some(fleet) => {
                fleet.machines.extend(alone.machines.remove_entry(node).map(
                    |(id, mut machine)| {
                        if !own.status.shares_lock() {
                            machine.record =
                                NodeRecord::clone(&machine.record).without_slot().into();
                        }
                        (id, machine)
                    },
                ));
            }
            None => fleet = Some(alone),
        }
    }
    let (fleet, own_node) =
        (fleet.unwrap_or_default(), own.as_ref().map(|machine| machine.status.node.as_str()));
    let limit =
        own.as_ref().map_or(Some(DEFAULT_UNCHECKED_AFTER), |machine| machine.unchecked_after);
    let incidents = find_incidents(&fleet, clock::wall_clock_now(), limit);
    problems::add_incident_findings(&mut findings, &incidents, own_node);
    problems::add_hub_findings(&mut findings, &stored.hub_warnings);
    duplicates::add_duplicate_machine_id_findings(&mut findings, &stored);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let trouble = has_trouble(&findings);
    if output.json {
        print_json(&DoctorOutput { schema: 1, trouble, findings: &findings })?;
    } else if let Some(mut screen) = output.screen() {
        screen.doctor(&findings, &incidents, own_node);
        screen.print()?;
    } else {
        print_text(&render::format_doctor_findings(&findings))?;
    }
    Ok(if trouble { EXIT_DOCTOR_FOUND_PROBLEM } else { 0 })
}

/// Gathers the facts about the lock at `--endpoint`, without inspecting this machine.
async fn remote_lock_store_facts(
    store: &LockStore,
    target: &LockSelectorArgs,
) -> DoctorLockStoreFacts {
    let access = etcd_access_from_target(target);
    let lock = LockUnderDiagnosis {
        access: &access,
        prefix: &target.prefix,
        groups: target.group.as_ref().map(std::slice::from_ref),
        cli_options: format_etcd_options(&access),
    };
    lock.gather_facts(store).await
}

async fn gather_local_doctor_facts(root: &Path, apt_config: Option<&Path>) -> DoctorFacts {
    let loaded = config::load_config(root);
    let unusable_files =
        loaded.as_ref().ok().and_then(|loaded| unusable_configured_files(root, loaded));
    let settings = loaded.map(|loaded| loaded.settings);
    let neighbours = neighbours::detect_other_updaters(root, apt_config)
        .await
        .map_err(|error| format_error_chain(&error));
    let (status, clock, outlook) = query_agent_clock_and_outlook().await;
    let status_and_settings = status.as_ref().ok().zip(settings.as_ref().ok());
    let on_etcd = settings.as_ref().ok().filter(|settings| settings.strategy == Strategy::EtcdLock);
    let new_defaults = find_new_defaults(&root.join("etc"));
    let machine = DoctorMachineFacts {
        credential_denied: on_etcd.and_then(unreadable_credential_file),
        unusable_files: unusable_files.unwrap_or_default(),
        mode: configured_strategy_kind(root, &settings),
        clock_synchronised: clock,
        other_updaters: neighbours.map(|found| OtherUpdaters {
            snaps: found.snaps && !settings.as_ref().is_ok_and(|settings| settings.snaps.update),
            containers: match &settings {
                Ok(settings) if !settings.containers.update.is_empty() => {
                    neighbours::detect_container_updaters(root)
                }
                _ => found.containers,
            },
            ..found
        }),
        passphrase: find_volume_with_passphrase(&SystemPathLayout::for_root_dir(root, root, root))
            .filter(|_| {
                settings.as_ref().is_ok_and(|settings| {
                    settings.strategy != Strategy::Off
                        && settings.reboot.when != RebootTimes::Manual
                })
            }),
        available_memory: available_memory(root),
        spare_disk_space: spare_disk_space(),
        kept_by_mistake: find_kept_by_mistake(root, &new_defaults),
        new_defaults,
        ignores_outages: settings
            .as_ref()
            .is_ok_and(|settings| settings.is_in_fleet() && !settings.fleet.keep_majority),
        unrunnable_checks: unrunnable_health_checks(root, &settings),
        unrunnable_hooks: hooks::unrunnable_hooks(root, settings.as_ref().ok()),
        half_linked_drains: drains::find_half_linked_drains(root),
        missing_cluster_hooks: drains::find_missing_cluster_hooks(root).await,
        hook_warnings: drains::read_hook_warnings(root),
        executor_dir_symlink: lockkeeper_host::layout::detect_state_dir_symlink()
            .map(|why| why.to_string()),
        volatile_root: volatile_root::find_in_memory_package_dir(
            &SystemPathLayout::for_running_system(Path::new("/nonexistent")),
        )
        .map(|why| why.to_string()),
        kernel_origin_excluded: status_and_settings
            .and_then(|(status, settings)| excluded_kernel_warning(status, settings)),

        agent: status.map(agent_facts_from_status),
        workloads_at_risk: outlook.risk_messages().collect(),
        failing_checks: outlook.checks,
    };
    let store = match on_etcd.filter(|_| machine.credential_denied.is_none()) {
        Some(settings) => Some(configured_lock_store_facts(settings).await),
        None => None,
    };
    DoctorFacts { machine: Some(machine), store }
}

/// Lists the files that dpkg and ucf leave beside edited ones. Links are not followed.
fn find_new_defaults(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(find_new_defaults(&path));
        } else if path.extension().is_some_and(|end| end == "dpkg-dist" || end == "ucf-dist") {
            found.push(path.display().to_string());
        }
    }
    found.sort();
    found
}

fn find_kept_by_mistake(root: &Path, new_defaults: &[String]) -> Vec<String> {
    let kept = new_defaults
        .iter()
        .filter_map(|file| Path::new(file.strip_suffix(".ucf-dist")?).strip_prefix(root).ok());
    kept.map(|path| format!("/{}", path.display()))
        .filter(|path| lockkeeper_apt::ucf::is_kept_by_mistake(root, path))
        .collect()
}

/// Returns the problems with configured files that the agent cannot use. Only root can test that,
/// and only on the running system.
fn unusable_configured_files(root: &Path, loaded: &config::LoadedConfig) -> Option<Vec<String>> {
    let agent =
        UnixCredentials::from_account(named_files::AGENT_SERVICE.user).filter(|_| root == "/")?;
    named_files::find_agent_file_problems(loaded, &agent).ok()
}

/// Returns an etcd credential file that the current user may not read. The agent may still be able
/// to read it.
fn unreadable_credential_file(settings: &Settings) -> Option<String> {
    let EtcdConnectionSettings { ca_file, cert_file, key_file, password_file, .. } =
        EtcdConnectionSettings::from(&settings.etcd);
    let mut files = [ca_file, cert_file, key_file, password_file].into_iter().flatten();
    let denied = files.find(|file| {
        File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    });
    denied.map(|file| file.display().to_string())
}

/// Gathers the facts about the lock in this machine's configuration.
async fn configured_lock_store_facts(settings: &Settings) -> DoctorLockStoreFacts {
    let etcd = &settings.etcd;
    let access = EtcdConnectionSettings::from(etcd);
    let lock = LockUnderDiagnosis {
        access: &access,
        prefix: &etcd.prefix,
        groups: Some(&settings.lock.groups),
        cli_options: String::new(),
    };
    let store = EtcdStore::new(&access, &etcd.prefix);
    lock.gather_facts(&LockStore::Etcd(store)).await
}

/// The lock that `doctor` examines, with the options to repeat in the commands that it suggests.
struct LockUnderDiagnosis<'a> {
    access: &'a EtcdConnectionSettings,
    prefix: &'a str,
    /// The groups to examine, or `None` for all groups in the store.
    groups: Option<&'a [String]>,
    cli_options: String,
}

impl LockUnderDiagnosis<'_> {
    async fn gather_facts(self, store: &LockStore) -> DoctorLockStoreFacts {
        let own = node::node_ip_addresses().unwrap_or_default();
        let cluster = match store.etcd_cluster_status(&own).await {
            Ok(Some(cluster)) => Ok(cluster),
            Ok(None) => Err("the lock is a local file".to_owned()),
            Err(why) => Err(why.to_string()),
        };
        let why = "etcd has no quorum".to_owned();
        let (mut groups, mut known) = (BTreeMap::new(), Err(why));
        if let Some(cluster) = cluster.as_ref().ok().filter(|cluster| cluster.has_quorum()) {
            groups = self.read_groups(store, cluster.has_known_local_member()).await;
            known = read_node_facts(store, groups.values().flatten()).await;
        }
        DoctorLockStoreFacts {
            etcdctl: self
                .describe_etcdctl(store, cluster.as_ref().is_ok_and(EtcdCluster::has_quorum))
                .await,
            rebootctl_options: self.cli_options,
            prefix: self.prefix.trim_end_matches('/').to_owned(),
            cluster,
            groups,
            nodes: known,
        }
    }

    async fn describe_etcdctl(&self, store: &LockStore, has_quorum: bool) -> Etcdctl {
        let EtcdConnectionSettings {
            endpoints,
            ca_file,
            cert_file,
            key_file,
            user,
            password_file,
            ..
        } = self.access;
        let text = |file: &Option<PathBuf>| Some(file.as_ref()?.display().to_string());
        let files = [("cacert", ca_file), ("cert", cert_file), ("key", key_file)];
        let mut etcdctl = Etcdctl {
            endpoints: endpoints.clone(),
            tls_files: files
                .into_iter()
                .filter_map(|(name, file)| Some((name, text(file)?)))
                .collect(),
            login: user.clone().zip(text(password_file)),
            is_from_setup_script: ca_file.as_ref().is_some_and(|file| {
                fs::read(SETUP_SCRIPT_CA).is_ok_and(|ca| fs::read(file).is_ok_and(|own| own == ca))
            }),
            ..Etcdctl::default()
        };
        if let (LockStore::Etcd(etcd), true) = (store, has_quorum) {
            etcdctl.needs_root = Box::pin(etcd.is_without_root()).await;
            etcdctl.revision_to_compact = Box::pin(etcd.revision_to_compact()).await;
        }
        etcdctl
    }

    /// Reads each lock group separately, so that an unreadable group does not hide the others.
    async fn read_groups(
        &self,
        store: &LockStore,
        has_local_member: bool,
    ) -> BTreeMap<String, Result<LockGroupView, String>> {
        let mut groups = match self.groups {
            Some(groups) => groups.to_vec(),
            None => match store.group_names().await {
                Ok(groups) => groups,
                Err(error) => {
                    return BTreeMap::from([("*".to_owned(), Err(format_error_chain(&error)))]);
                }
            },
        };
        if has_local_member && self.cli_options.is_empty() {
            groups.push(ETCD_MEMBERS_GROUP.to_owned());
        }
        let mut views = BTreeMap::new();
        for group in groups {
            let result = store.view_groups(std::slice::from_ref(&group)).await;
            let view = result.map(|mut views| views.remove(&group).unwrap_or_default());
            views.insert(group, view.map_err(|error| format_error_chain(&error)));
        }
        views
    }
}

/// Returns the agents that report to etcd, and the hub's clients that hold a slot in `views`.
async fn read_node_facts<'a>(
    store: &LockStore,
    views: impl Iterator<Item = &'a LockGroupView>,
) -> Result<BTreeMap<String, DoctorNodeFacts>, String> {
    let (records, alive) = tokio::try_join!(store.node_records(), store.alive_nodes())
        .map_err(|error| format_error_chain(&error))?;
    let node = |(id, record): (String, NodeRecord)| {
        let alive = alive.contains(&id);
        (id, DoctorNodeFacts { name: record.name, phase: record.phase, alive })
    };
    let mut nodes: BTreeMap<_, _> = records.into_iter().map(node).collect();
    for holder in
        views.flat_map(|view| &view.slots.holders).filter(|holder| holder.nonce == FLEET_LOCK_NONCE)
    {
        let record =
            store.client_record(&holder.node).await.map_err(|error| format_error_chain(&error))?;
        nodes.insert(
            holder.node.clone(),
            DoctorNodeFacts::from_hub_client(holder, record.as_ref(), clock::wall_clock_now()),
        );
    }
    Ok(nodes)
}

fn configured_strategy_kind(
    root: &Path,
    settings: &Result<Settings, config::ConfigErrors>,
) -> Result<UpdateStrategyKind, String> {
    match settings {
        Ok(settings) => Ok(match settings.strategy {
            Strategy::Off if has_left_fleet(root) => UpdateStrategyKind::Left,
            Strategy::Off => UpdateStrategyKind::Off,
            Strategy::Reboot => UpdateStrategyKind::Standalone,
            Strategy::EtcdLock | Strategy::FleetLock => UpdateStrategyKind::Fleet,
        }),
        Err(errors) => Err(format_error_chain(errors)),
    }
}

/// Queries the system bus for the agent's status, whether the clock is synchronised, and what a
/// reboot would do to the workloads.
async fn query_agent_clock_and_outlook()
-> (Result<AgentStatusDoc, String>, Result<bool, String>, RebootOutlook) {
    let bus = match zbus::Connection::system().await {
        Ok(bus) => bus,
        Err(error) => {
            let why = format!("the system bus cannot be used: {}", format_error_chain(&error));
            return (Err(why.clone()), Err(why), RebootOutlook::default());
        }
    };
    let clock = Systemd::new(bus.clone()).is_clock_synchronised().await;
    let clock = clock.map_err(|error| format_error_chain(&error));
    (fetch_agent_status(&bus).await, clock, fetch_reboot_outlook(&bus).await.unwrap_or_default())
}

/// Queries the agent for the workloads that a reboot would lose and the checks that fail. Returns
/// `None` on any error: only root and the group `lockkeeper` may call this, and an unresponsive
/// agent is a separate finding.
async fn fetch_reboot_outlook(bus: &zbus::Connection) -> Option<RebootOutlook> {
    let outlook = ControlProxy::new(bus).await.ok()?.predict_reboot_impact().await.ok()?;
    outlook.parse().ok()
}

fn spare_disk_space() -> BTreeMap<String, u64> {
    let spare = |dir: &str| {
        let (mount, room) = (mount_point(Path::new(dir)), Room::measure(Path::new(dir)).ok()?);
        Some((mount.display().to_string(), room.bytes.saturating_sub(room.reserve_bytes)))
    };
    // No package is installed into a system image.
    let is_image =
        SystemPathLayout::for_running_system(Path::new(EXECUTOR_STATE_DIR)).is_in_image_slot();
    [EXECUTOR_STATE_DIR, "/usr", "/"].into_iter().filter(|_| !is_image).filter_map(spare).collect()
}

/// Returns a message for each health check or command probe whose program cannot be run. The files
/// are tested by the same rules as in the executor.
fn unrunnable_health_checks(
    root: &Path,
    settings: &Result<Settings, config::ConfigErrors>,
) -> Vec<String> {
    let programs =
        scripts::find_scripts(root, &scripts::script_search_dirs("health.d")).into_iter();
    let programs = programs.map(|found| (format!("check {}", found.name), found.program));
    let probes = settings.iter().flat_map(|settings| &settings.probes);
    let commands = probes.filter_map(|probe| match &probe.target {
        ProbeKind::Command(argv) => {
            let program = Path::new(argv.first()?);
            Some((
                format!("probe {}", probe.name),
                scripts::resolve_runnable_program(root, program),
            ))
        }
        ProbeKind::Http { .. } | ProbeKind::Tcp(_) => None,
    });
    let all = programs.chain(commands);
    all.filter_map(|(name, program)| Some(format!("{name} cannot be run: {}", program.err()?)))
        .collect()
}

async fn fetch_agent_status(bus: &zbus::Connection) -> Result<AgentStatusDoc, String> {
    let proxy = StatusProxy::new(bus).await.map_err(|error| format_error_chain(&error))?;
    let response = proxy.agent_status().await.map_err(|error| CliError::from(error).to_string())?;
    response.parse().map_err(|error| CliError::from(error).to_string())
}

fn agent_facts_from_status(status: AgentStatusDoc) -> DoctorAgentFacts {
    DoctorAgentFacts {
        version: status.agent,
        never_rebooted: status.last_reboot.is_none(),
        verdicts: std::iter::once(status.verdict).chain(status.also).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_repeat_the_connection_options() {
        let access = EtcdConnectionSettings {
            ca_file: Some("/ca".into()),
            user: Some("alice".to_owned()),
            password_file: Some("/pw".into()),
            ..EtcdConnectionSettings::insecure(
                &["https://192.0.2.1:2379".to_owned()],
                Duration::from_secs(1),
            )
        };
        assert_eq!(
            format_etcd_options(&access),
            " --endpoint https://192.0.2.1:2379 --cacert /ca --user alice --password-file /pw"
        );
    }
}
