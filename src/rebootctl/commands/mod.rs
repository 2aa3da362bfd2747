//! Dispatches the parsed command line to the function that implements each subcommand.

mod agent;
mod balancer;
mod connection;
mod doctor;
mod fleet;
mod halt;
mod healthy;
mod hooks;
mod leave;
mod lock;
mod migrate;
mod rollback;
mod run_locked;
mod stale;
mod unattended;

use std::{io, path::Path};

use lockkeeper_api::agent::AcceptRequest;
use lockkeeper_host::clock;

use self::{agent::RebootTiming, healthy::BootToCheck};
use super::{
    args::{Args, CliCommand},
    channel, config,
    error::CliError,
    image_slots,
    output::OutputFormat,
    probe, windows,
};

/// Runs the subcommand in `args`, and returns its exit code.
pub async fn run(args: Args) -> Result<u8, CliError> {
    match args.command {
        CliCommand::Status(args) => lock::show_status(args).await,
        CliCommand::Explain { json } => agent::explain(OutputFormat::from_json_flag(json)).await,
        CliCommand::Healthy { wait, this_boot } => {
            let boot =
                if this_boot { BootToCheck::Current } else { BootToCheck::AfterRequestedReboot };
            healthy::wait_until_healthy(wait, boot).await
        }
        CliCommand::Check { json } => agent::check(OutputFormat::from_json_flag(json)).await,
        CliCommand::Watch => agent::watch().await,
        CliCommand::Plan { changelog: None, json } => {
            agent::plan(OutputFormat::from_json_flag(json)).await
        }
        CliCommand::Plan { changelog: Some(package), json } => {
            agent::show_changelogs(&package, OutputFormat::from_json_flag(json)).await
        }
        CliCommand::Stale { names: true, .. } => stale::print_stale_unit_names(),
        CliCommand::Stale { json, .. } => {
            stale::show_stale_units(OutputFormat::from_json_flag(json)).await
        }
        CliCommand::Workloads { json } => {
            agent::show_workloads(OutputFormat::from_json_flag(json)).await
        }
        CliCommand::Hooks { json, config_root } => {
            hooks::list_hooks(OutputFormat::from_json_flag(json), &config_root)
        }
        CliCommand::Probe { name, config_root } => Ok(probe::run(&config_root, &name).await),
        CliCommand::Apply => agent::apply().await,
        CliCommand::Rollback(args) => rollback::rollback(args).await,
        CliCommand::Reboot { now } => agent::reboot(RebootTiming::from_now_flag(now)).await,
        CliCommand::Allow { name, json } => {
            agent::allow(&name, OutputFormat::from_json_flag(json)).await
        }
        CliCommand::Rehearse { now } => agent::rehearse(RebootTiming::from_now_flag(now)).await,
        CliCommand::Accept { names, reason, allow, json } => {
            agent::accept(
                AcceptRequest { names, why: reason, allow },
                OutputFormat::from_json_flag(json),
            )
            .await
        }
        CliCommand::Run { reason, timeout, command } => {
            run_locked::run(&command, reason, timeout).await
        }
        CliCommand::Cancel => agent::cancel().await,
        CliCommand::SendNeedReboot => agent::reboot(RebootTiming::InWindow).await,
        CliCommand::Lock { id, reason, expected, target } => {
            lock::take_slot(id, reason, expected, target).await
        }
        CliCommand::Unlock { id, reason, target } => lock::unlock(id, reason, target).await,
        CliCommand::SetMax { max, target } => lock::set_max(max, target).await,
        CliCommand::Halt { reason, lasts, target } => halt::halt(reason, lasts, target).await,
        CliCommand::Resume { reason, target } => halt::resume(reason, target).await,
        CliCommand::Queue { json, target } => {
            lock::show_queue(OutputFormat::from_json_flag(json), target).await
        }
        CliCommand::History { json, target } => {
            lock::show_history(OutputFormat::from_json_flag(json), target).await
        }
        CliCommand::Nodes { json, listing, target } => {
            fleet::list_nodes(OutputFormat::from_json_flag(json), listing, target).await
        }
        CliCommand::Forecast { until, json, target } => {
            fleet::show_forecast(until, OutputFormat::from_json_flag(json), target).await
        }
        CliCommand::Metrics => fleet::print_metrics().await,
        CliCommand::Notify { .. } => fleet::test_notifications().await,
        CliCommand::Leave => leave::leave(Path::new("/")).await,
        CliCommand::Doctor { json, config_root, apt_config, target } => {
            doctor::doctor(
                OutputFormat::from_json_flag(json),
                &target,
                &config_root,
                apt_config.as_deref(),
            )
            .await
        }
        CliCommand::Slots(args) => image_slots::run(&args, &mut io::stdout()).await,
        CliCommand::Channel(args) => channel::run(args).await,
        CliCommand::Balancer(args) => balancer::run(&args).await,
        CliCommand::Migrate { from } => migrate::run(&from).await,
        CliCommand::Windows(args) => {
            // A node's position in the spread depends on the release, so show the earliest
            // position.
            let context = windows::WindowsContext {
                root: Path::new("/"),
                now: clock::wall(),
                spread_position: 0.0,
            };
            Ok(windows::run(&args, context, &mut io::stdout(), &mut io::stderr())?)
        }
        CliCommand::Config(args) => {
            let code = config::run(&args, Path::new("/"), &mut io::stdout(), &mut io::stderr())?;
            if code == 0 && args.checks_installed_config() {
                agent::print_config_notes().await?;
            }
            Ok(code)
        }
    }
}
