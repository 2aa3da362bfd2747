//! Dispatches the parsed command line to the function that implements each subcommand.

mod agent;
mod balancer;
mod doctor;
mod fleet;
mod halt;
mod healthy;
mod hooks;
mod in_turn;
mod leave;
mod lock;
mod migrate;
mod reach;
mod rollback;
mod stale;
mod unattended;

use std::{io, path::Path};

use lockkeeper_api::agent::AcceptRequest;
use lockkeeper_host::clock;

use self::{agent::Start, healthy::Boot};
use super::{
    args::{Args, Command},
    channel, config,
    error::CliError,
    image_slots,
    output::Output,
    probe, windows,
};

/// Runs the subcommand in `args`, and returns its exit code.
pub async fn run(args: Args) -> Result<u8, CliError> {
    match args.command {
        Command::Status(args) => lock::status(args).await,
        Command::Explain { json } => agent::explain(Output::from_flag(json)).await,
        Command::Healthy { wait, this_boot } => {
            let boot = if this_boot { Boot::Current } else { Boot::Requested };
            healthy::healthy(wait, boot).await
        }
        Command::Check { json } => agent::check(Output::from_flag(json)).await,
        Command::Watch => agent::watch().await,
        Command::Plan { changelog: None, json } => agent::plan(Output::from_flag(json)).await,
        Command::Plan { changelog: Some(package), json } => {
            agent::changelogs(&package, Output::from_flag(json)).await
        }
        Command::Stale { names: true, .. } => stale::names(),
        Command::Stale { json, .. } => stale::stale(Output::from_flag(json)).await,
        Command::Workloads { json } => agent::workloads(Output::from_flag(json)).await,
        Command::Hooks { json, config_root } => hooks::hooks(Output::from_flag(json), &config_root),
        Command::Probe { name, config_root } => Ok(probe::run(&config_root, &name).await),
        Command::Apply => agent::apply().await,
        Command::Rollback(args) => rollback::rollback(args).await,
        Command::Reboot { now } => agent::reboot(Start::from_flag(now)).await,
        Command::Allow { name, json } => agent::allow(&name, Output::from_flag(json)).await,
        Command::Rehearse { now } => agent::rehearse(Start::from_flag(now)).await,
        Command::Accept { names, reason, allow, json } => {
            agent::accept(AcceptRequest { names, why: reason, allow }, Output::from_flag(json))
                .await
        }
        Command::Run { reason, timeout, command } => in_turn::run(&command, reason, timeout).await,
        Command::Cancel => agent::cancel().await,
        Command::SendNeedReboot => agent::reboot(Start::InWindow).await,
        Command::Lock { id, reason, expected, target } => {
            lock::lock(id, reason, expected, target).await
        }
        Command::Unlock { id, reason, target } => lock::unlock(id, reason, target).await,
        Command::SetMax { max, target } => lock::set_max(max, target).await,
        Command::Halt { reason, lasts, target } => halt::halt(reason, lasts, target).await,
        Command::Resume { reason, target } => halt::resume(reason, target).await,
        Command::Queue { json, target } => lock::queue(Output::from_flag(json), target).await,
        Command::History { json, target } => lock::history(Output::from_flag(json), target).await,
        Command::Nodes { json, listing, target } => {
            fleet::nodes(Output::from_flag(json), listing, target).await
        }
        Command::Forecast { until, json, target } => {
            fleet::forecast(until, Output::from_flag(json), target).await
        }
        Command::Metrics => fleet::metrics().await,
        Command::Notify { .. } => fleet::notify_test().await,
        Command::Leave => leave::leave(Path::new("/")).await,
        Command::Doctor { json, config_root, apt_config, target } => {
            doctor::doctor(Output::from_flag(json), &target, &config_root, apt_config.as_deref())
                .await
        }
        Command::Slots(args) => image_slots::run(&args, &mut io::stdout()).await,
        Command::Channel(args) => channel::run(args).await,
        Command::Balancer(args) => balancer::run(&args).await,
        Command::Migrate { from } => migrate::run(&from).await,
        Command::Windows(args) => {
            // A node's position in the spread depends on the release, so show the earliest
            // position.
            let here = windows::Here { root: Path::new("/"), now: clock::wall(), place: 0.0 };
            Ok(windows::run(&args, here, &mut io::stdout(), &mut io::stderr())?)
        }
        Command::Config(args) => {
            let code = config::run(&args, Path::new("/"), &mut io::stdout(), &mut io::stderr())?;
            if code == 0 && args.is_about_this_machine() {
                agent::notes_on_config().await?;
            }
            Ok(code)
        }
    }
}
