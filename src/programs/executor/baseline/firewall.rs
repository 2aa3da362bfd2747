//! Reads the packet filter in a unit that has the machine's network, and brings a flushed firewall back.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use futures_util::future::try_join_all;
use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob};
use lockkeeper_host::command::HostCommand;
use lockkeeper_systemd::helper::{UserHelperSpec, run_helper_as_user};
use lockkeeper_workloads::{
    baseline::{
        BaselineFact,
        firewall::{
            BAN_SERVICES, FIREWALL_SERVICES, NFTABLES_SERVICE, is_nat, is_nat_of_guests,
            tables_of_iptables, tables_of_nftables,
        },
    },
    unit::SystemdUnit,
};
use tokio::sync::Mutex;
use tracing::warn;

use crate::{
    context::ExecutorContext,
    error::{AnyError, WorkloadError},
    workloads::{programs, record_file, stopped_since_record::last_package_change},
};

pub const INSPECT_FIREWALL_SUBCOMMAND: &str = "inspect-firewall";
/// A drop-in for the name's prefix sets the sandbox.
const UNIT: &str = "lockkeeper-firewall-rules.service";
/// NAT does nothing without this setting, which is as often left unsaved.
const FORWARDING: &str = "nat ip_forward";
const TIMEOUT: Duration = Duration::from_secs(60);
const IPTABLES: [(&str, &str); 4] = [
    ("ip", "iptables-nft-save"),
    ("ip6", "ip6tables-nft-save"),
    ("ip", "iptables-legacy-save"),
    ("ip6", "ip6tables-legacy-save"),
];

/// Held while the unit runs, because its name is fixed.
static UNIT_LOCK: Mutex<()> = Mutex::const_new(());

fn is_installed(root: &Path, tool: &str) -> bool {
    root.join("usr/sbin").join(tool).exists()
}

/// Runs [`INSPECT_FIREWALL_SUBCOMMAND`]. A tool's exit status does not count: it may not understand the rules of
/// another, or the kernel may lack its kind of rules.
pub async fn main() -> io::Result<()> {
    let output = async |tool: &str, arguments: &[&str]| {
        if !is_installed(Path::new("/"), tool) {
            return Ok(String::new());
        }
        HostCommand::new(tool)
            .args(arguments)
            .run_unchecked()
            .await
            .map(|done| done.stdout)
            .map_err(io::Error::other)
    };
    let iptables = IPTABLES.map(async |(family, tool)| {
        io::Result::Ok(tables_of_iptables(family, &output(tool, &[]).await?))
    });
    let (iptables, nft) = tokio::try_join!(
        try_join_all(iptables),
        output("nft", &["--json", "--terse", "list", "ruleset"])
    )?;
    let mut tables: BTreeSet<String> =
        iptables.into_iter().flatten().chain(tables_of_nftables(&nft)).collect();
    if fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|on| on.trim() == "1") {
        tables.insert(FORWARDING.to_owned());
    }
    io::stdout().write_all(&serde_json::to_vec(&tables)?)
}

/// Returns the tables that drop incoming packets, and the rules for NAT.
pub(super) async fn measure(context: &ExecutorContext) -> Result<BTreeSet<String>, String> {
    if !IPTABLES
        .iter()
        .map(|(_, tool)| *tool)
        .chain(["nft"])
        .any(|tool| is_installed(&context.config_root, tool))
    {
        return Ok(BTreeSet::new());
    }
    let run = async {
        let (program, _guard) = (context.executor_binary_path()?, UNIT_LOCK.lock().await);
        let helper = UserHelperSpec {
            unit: UNIT,
            description: "lockkeeper: inspection of the firewall",
            argv: &[&program.to_string_lossy(), INSPECT_FIREWALL_SUBCOMMAND],
            uid: None,
            state_dir: None,
            limit: TIMEOUT,
        };
        Ok::<_, AnyError>(serde_json::from_str(
            &run_helper_as_user(context.systemd.bus(), &helper, &[]).await?,
        )?)
    };
    run.await.map_err(|error| {
        format!("the firewall cannot be inspected ({})", format_error_chain(&*error))
    })
}

/// Returns those of the services `names` that are in use. ufw's unit does not tell: it is active while ufw is
/// switched off, and `ufw enable` does not start it.
async fn find_services_in_use(
    context: &ExecutorContext,
    names: &[&str],
) -> Result<Vec<SystemdUnit>, WorkloadError> {
    let mut units = context
        .systemd
        .read_units(&names.iter().map(ToString::to_string).collect::<Vec<_>>())
        .await?;
    let ufw = fs::read_to_string(context.config_root.join("etc/ufw/ufw.conf")).unwrap_or_default();
    let is_ufw_on = ufw.lines().any(|line| line.trim().eq_ignore_ascii_case("ENABLED=yes"));
    let is_in_use = |unit: &SystemdUnit| match &*unit.name {
        "ufw.service" => is_ufw_on && unit.load == "loaded",
        _ => unit.active == "active",
    };
    Ok(names.iter().filter_map(|name| units.remove(*name)).filter(is_in_use).collect())
}

pub(super) async fn find_facts(context: &ExecutorContext) -> Result<Vec<BaselineFact>, String> {
    let mut tables = measure(context).await?;
    if !tables.iter().any(|name| is_nat(name) && !is_nat_of_guests(name) && name != FORWARDING) {
        tables.remove(FORWARDING);
    }
    if tables.is_empty() {
        return Ok(Vec::new());
    }
    let services =
        find_services_in_use(context, &[&[NFTABLES_SERVICE][..], &FIREWALL_SERVICES].concat())
            .await;
    let has_service = !services.map_err(|error| format_error_chain(&error))?.is_empty();
    let fact = |table: String| {
        let is_saved = has_service
            || is_nat_of_guests(&table)
            || programs::has_come_back(context, &BaselineFact::firewall_name(&table));
        BaselineFact::Firewall { table, is_saved }
    };
    Ok(tables.into_iter().map(fact).collect())
}

/// If a table of the baseline no longer drops packets, restarts the running firewall services until it does, and then
/// those that ban.
pub(crate) async fn repair(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    let ignore = context.current_verify_settings().ignore;
    let tables = record.baseline.iter().filter_map(|fact| match fact {
        BaselineFact::Firewall { table, .. }
            if !is_nat(table) && !matches_any_glob(&ignore, &fact.name()) =>
        {
            Some(table.clone())
        }
        _ => None,
    });
    let tables: BTreeSet<String> = tables.collect();
    let is_flushed = async || {
        !tables.is_empty() && measure(context).await.is_ok_and(|now| !now.is_superset(&tables))
    };
    if !is_flushed().await {
        return Ok(());
    }
    let restart = async |services: &[&str]| {
        for SystemdUnit { name, active, .. } in find_services_in_use(context, services).await? {
            if matches_any_glob(&context.services.never, &name)
                || matches_any_glob(&context.ignore, &name)
            {
                continue;
            }
            warn!("the firewall has lost its rules: restarting {name}");
            if active == "active" {
                context.systemd.restart_running_units(&[name], TIMEOUT).await?;
            } else {
                context.systemd.start_units(&[name], TIMEOUT).await?;
            }
        }
        Ok::<(), WorkloadError>(())
    };
    restart(&FIREWALL_SERVICES).await?;
    // After a reboot, nftables has loaded all that it has, and another start would only flush the rules of others.
    // But packages may change after a boot: in a rollback, or after a power cut.
    let booted = context.systemd.read_unit("basic.target").await?.since;
    let may_be_by_script = context.systemd.current_boot_id().await?.0 == record.boot_id
        || booted.is_some_and(|booted| last_package_change(&context.layout) > Some(booted));
    if may_be_by_script && is_flushed().await {
        restart(&[&[NFTABLES_SERVICE][..], &FIREWALL_SERVICES].concat()).await?;
    }
    restart(&BAN_SERVICES).await
}
