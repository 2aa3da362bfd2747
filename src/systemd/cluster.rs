//! Cluster managers on this machine.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::{
    error::chain,
    workloads::cluster::{Found, Managers},
};

use super::{Systemd, SystemdError};

/// Is there once the kernel has DRBD's module.
const DRBD: &str = "/sys/module/drbd";

impl Systemd {
    /// Which there are; one that cannot be asked about is part of the answer.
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
