//! The agent: asks the channel, stages, and takes this node through its update when its turn comes.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Parser;
use lockkeeper_agent::{Agent, AgentError, Paths};
use lockkeeper_config as config;
use lockkeeper_core::error::chain;
use lockkeeper_logging as logging;

/// The lockkeeper agent. systemd starts it; `rebootctl` talks to it.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    /// Root of the configuration tree.
    #[arg(long, default_value = "/", hide = true)]
    config_root: PathBuf,
    /// Say whether the configuration is good, and end.
    #[arg(long)]
    check_config: bool,
    /// Where the agent keeps its state.
    #[arg(long, default_value = "/var/lib/lockkeeper")]
    state_dir: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = Args::parse();
    if let Err(error) = logging::init() {
        eprintln!("lockkeeperd: {}", chain(&error));
        return ExitCode::FAILURE;
    }
    if args.check_config {
        return check_config(&args.config_root);
    }
    let paths = Paths { config_root: args.config_root, state_dir: args.state_dir };
    match Box::pin(run(paths)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ AgentError::Config(_)) => {
            tracing::error!("{}", chain(&error));
            ExitCode::from(3)
        }
        Err(error) => {
            tracing::error!("{}", chain(&error));
            ExitCode::FAILURE
        }
    }
}

/// What `systemctl reload` begins with: it fails by the first mistake, and the agent goes on as it is.
fn check_config(root: &Path) -> ExitCode {
    let Err(errors) = config::load(root) else { return ExitCode::SUCCESS };
    for error in &errors.0 {
        eprintln!("{error}");
    }
    eprintln!("nothing was reloaded: the configuration that was read last stays in force");
    ExitCode::from(config::EXIT_CODE)
}

async fn run(paths: Paths) -> Result<(), AgentError> {
    Box::pin(Agent::start(paths)).await?.run().await
}
