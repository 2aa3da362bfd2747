//! The directories that the agent reads its configuration from and stores its state in.

use std::path::PathBuf;

/// The agent's configuration and state directories.
#[derive(Clone, Debug)]
pub struct AgentPaths {
    /// Root of the configuration tree (`/`).
    pub config_root: PathBuf,
    /// State directory (`/var/lib/lockkeeper`).
    pub state_dir: PathBuf,
}
