//! Dispatches the parsed command line to the function that implements each subcommand.

pub(crate) mod admin_store;
pub(crate) mod agent;
mod approve;
mod audit;
mod balancer;
pub(crate) mod connection;
mod doctor;
mod fleet;
mod halt;
mod healthy;
mod hooks;
mod leave;
mod lock;
mod migrate;
mod order;
mod quarantine;
mod request;
mod rollback;
mod run_locked;
mod shared_settings;
mod stale;
mod unattended;

use std::{io, path::Path};

use lockkeeper_api::agent::AcceptFailuresRequest;
use lockkeeper_host::clock;

use super::{
    args::{AnyConfigCommand, Args, CliCommand},
    channel, config,
    error::CliError,
    image_slots,
    output::OutputFormat,
    probe, registry,
    request_args::{RebootArgs, WaitArgs},
    setup, windows,
};

/// Runs the subcommand in `args`, and returns its exit code.
pub async fn dispatch_subcommand(args: Args) -> Result<u8, CliError> {
    match args.command {
        CliCommand::Status(args) => lock::show_status(args).await,
        CliCommand::Explain(output) => agent::show_agent_explanation(output).await,
        CliCommand::Healthy { wait, this_boot } => {
            healthy::wait_until_healthy(wait, this_boot).await
        }
        CliCommand::Check(output) => agent::check_for_updates(output).await,
        CliCommand::Watch => agent::watch_update_progress().await,
        CliCommand::Plan { changelog: None, output } => agent::show_update_plan(output).await,
        CliCommand::Plan { changelog: Some(package), output } => {
            agent::show_changelogs(&package, output).await
        }
        CliCommand::Stale { names: true, .. } => stale::print_stale_unit_names(),
        CliCommand::Stale { json, .. } => stale::show_stale_units(OutputFormat { json }).await,
        CliCommand::Workloads(output) => agent::show_workloads(output).await,
        CliCommand::Hooks(args) => hooks::run_hooks_command(&args).await,
        CliCommand::GetSites => probe::run_get_sites_command().await,
        CliCommand::ListTags => registry::run_list_tags_command().await,
        CliCommand::Probe { name, config_root } => {
            Ok(probe::run_probe_command(&config_root, &name).await)
        }
        CliCommand::Apply(args) if args.fleet || args.withdraw || args.group.is_some() => {
            order::order_urgent_fix(args).await
        }
        CliCommand::Apply(args) => request::request_installation(&args.packages, args.script).await,
        CliCommand::Wait { timeout, json } => request::wait_for_request(timeout, json).await,
        CliCommand::Rollback(args) => rollback::run_rollback_command(args).await,
        CliCommand::Reboot(args) if args.fleet || args.group.is_some() || args.withdraw => {
            Box::pin(order::order_reboots(args)).await
        }
        CliCommand::Reboot(args) => request::request_reboot(args.own).await,
        CliCommand::Allow { name, model, output } if name.starts_with(['/', '.']) => {
            approve::approve_directory(&name, model, output).await
        }
        CliCommand::Allow { model: Some(_), .. } => {
            Err(CliError::failed("--model is for a directory, whose path begins with / or ."))
        }
        CliCommand::Allow { name, output, .. } => agent::allow_update_retry(&name, output).await,
        CliCommand::Quarantine(args) => quarantine::run_quarantine_command(args).await,
        CliCommand::Rehearse(args) => request::request_rehearsal(args).await,
        CliCommand::Accept { names, reason, allow, output } => {
            agent::accept_failed_machine_state(
                AcceptFailuresRequest { names, why: reason, allow },
                output,
            )
            .await
        }
        CliCommand::Run { reason, timeout, command } => {
            run_locked::run_command_under_lock(&command, reason, timeout).await
        }
        CliCommand::Cancel(output) => request::cancel_request(output).await,
        CliCommand::SendNeedReboot { json } => {
            request::request_reboot(RebootArgs {
                now: false,
                script: WaitArgs { json, ..WaitArgs::default() },
            })
            .await
        }
        CliCommand::Lock { id, reason, expected, options } => {
            lock::take_lock_slot(id, reason, expected, options).await
        }
        CliCommand::Unlock { id, reason, options } => {
            lock::release_lock_slots(id, reason, options).await
        }
        CliCommand::SetMax { max, options } => lock::set_max_lock_slots(max, options).await,
        CliCommand::Halt { reason, lasts, fleet, force, options } => {
            if !force {
                halt::ensure_group_is_used(&options.target).await?;
            }
            halt::halt_lock_groups(reason, lasts, fleet, options).await
        }
        CliCommand::Resume { reason, fleet, options } => {
            halt::resume_lock_groups(reason, fleet, options).await
        }
        CliCommand::Queue(options) => lock::show_lock_queue(options).await,
        CliCommand::History(options) => lock::show_lock_history(options).await,
        CliCommand::Nodes { listing, options } => fleet::list_nodes(listing, options).await,
        CliCommand::Log(args) => audit::show_update_log(args).await,
        CliCommand::Report { report, target } => audit::show_patch_report(report, target).await,
        CliCommand::Forecast { until, options } => fleet::show_fleet_forecast(until, options).await,
        CliCommand::Metrics => fleet::print_metrics().await,
        CliCommand::Notify { .. } => fleet::send_test_notification().await,
        CliCommand::Forget { machine, options } => {
            Box::pin(lock::forget_machine(&machine, options)).await
        }
        CliCommand::Leave(output) => {
            let (changed, text) = leave::run_leave_command().await?;
            output.print_change(changed, text)
        }
        CliCommand::Doctor { output, config_root, apt_config, target } => {
            doctor::run_doctor_command(output, &target, &config_root, apt_config.as_deref()).await
        }
        CliCommand::Slots(args) => image_slots::run_image_slots_command(&args).await,
        CliCommand::Channel(args) => channel::run_channel_command(args).await,
        CliCommand::Balancer(args) => balancer::run_balancer_command(&args).await,
        CliCommand::Init(args) => Box::pin(setup::run_init_command(args)).await,
        CliCommand::Join(args) => Box::pin(setup::run_join_command(args)).await,
        CliCommand::Migrate { from } => migrate::run_migrate_command(&from).await,
        CliCommand::Windows(args) => {
            // A node's position in the spread depends on the release, so show the earliest
            // position.
            let context = windows::MaintenanceWindowsContext {
                root: Path::new("/"),
                now: clock::wall_clock_now(),
                spread_position: 0.0,
            };
            Ok(windows::show_maintenance_windows(
                &args,
                context,
                &mut io::stdout(),
                &mut io::stderr(),
            )?)
        }
        CliCommand::Config(AnyConfigCommand::Shared(command)) => {
            Box::pin(shared_settings::run_shared_command(*command)).await
        }
        CliCommand::Config(AnyConfigCommand::Own(command)) => {
            let args = config::ConfigArgs { command };
            let code = config::run_config_command(
                &args,
                Path::new("/"),
                &mut io::stdout(),
                &mut io::stderr(),
            )?;
            if code == 0 && args.checks_installed_config() {
                agent::print_agent_config_notes().await?;
            }
            Ok(code)
        }
    }
}
