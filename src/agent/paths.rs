//! Where the agent keeps its files.

use std::path::PathBuf;

/// Where things are.
#[derive(Clone, Debug)]
pub struct Paths {
    /// Root of the configuration tree (`/`).
    pub config_root: PathBuf,
    /// State directory (`/var/lib/lockkeeper`).
    pub state_dir: PathBuf,
}
