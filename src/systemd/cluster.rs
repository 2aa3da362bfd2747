//! Detects cluster managers, such as Pacemaker, on this machine. lockkeeper leaves the workloads
//! that they manage alone.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::{
    error::chain,
    workloads::cluster::{Found, Managers},
};

use super::{Systemd, SystemdError};

/// This path exists once the DRBD kernel module is loaded.
const DRBD: &str = "/sys/module/drbd";

impl Systemd {
    /// Detects the cluster managers on this machine. If systemd cannot be queried, the result
    /// records the error.
    pub async fn managers(&self) -> Managers {
        match self.found().await {
            Ok(found) => Managers::of(&found, Path::new(DRBD).exists()),
            Err(error) => Managers::unknown(chain(&error)),
        }
    }

    async fn found(&self) -> Result<Vec<Found>, SystemdError> {
        let (patterns, names): (Vec<&str>, Vec<&str>) =
            Managers::names().partition(|name| name.contains('*'));
        let mut all: BTreeSet<String> = names.into_iter().map(str::to_owned).collect();
        all.extend(self.names(&[], &patterns).await?);
        let mut found = Vec::new();
        for name in all {
            let look = self.common_properties(&name).await?;
            found.push(Found {
                load: look.get("LoadState"),
                active: look.get("ActiveState"),
                file: look.get("UnitFileState"),
                name,
            });
        }
        Ok(found)
    }
}
