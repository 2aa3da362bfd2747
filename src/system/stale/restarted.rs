//! Stores which services were restarted, or were about to be restarted, for an update. This ensures
//! that no service is restarted twice, even if a later scan still finds it stale.

use std::path::Path;

use lockkeeper_host::{boot, state_file};
use serde::{Deserialize, Serialize};

use super::StaleProcessCheckError;

/// The path at which the executor stores the list of restarted services.
pub const RESTARTED_UNITS_PATH: &str = "/var/lib/lockkeeper-executor/restarted.json";

/// The schema version of the stored [`RestartedUnits`].
const RESTARTED_UNITS_SCHEMA_VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct RestartedUnits {
    schema: u32,
    boot_id: String,
    units: Vec<String>,
}

/// Returns the units that were restarted for the most recent update during this boot.
pub fn read_restarted_units(path: &Path) -> Result<Vec<String>, StaleProcessCheckError> {
    let stored: Option<RestartedUnits> =
        state_file::read_state_file(path, RESTARTED_UNITS_SCHEMA_VERSION)?;
    let boot_id = boot::boot_id()?;
    Ok(stored.filter(|noted| noted.boot_id == boot_id).map_or_default(|noted| noted.units))
}

/// Durably adds `names` to the list of restarted units. Call this before restarting them.
pub fn record_restarted_units(path: &Path, names: &[String]) -> Result<(), StaleProcessCheckError> {
    let mut units = read_restarted_units(path)?;
    units.extend_from_slice(names);
    let stored =
        RestartedUnits { schema: RESTARTED_UNITS_SCHEMA_VERSION, boot_id: boot::boot_id()?, units };
    Ok(state_file::write_state_file(path, &stored)?)
}

/// Clears the list of restarted units before a new update, so that they may be restarted again for
/// it.
pub fn clear_restarted_units(path: &Path) -> Result<(), StaleProcessCheckError> {
    Ok(state_file::remove_state_file(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_units_are_kept_until_cleared_or_rebooted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("restarted.json");
        assert_eq!(read_restarted_units(&path).unwrap(), [""; 0]);
        record_restarted_units(&path, &["a.service".to_owned()]).unwrap();
        record_restarted_units(&path, &["b.service".to_owned()]).unwrap();
        assert_eq!(read_restarted_units(&path).unwrap(), ["a.service", "b.service"]);
        let text = std::fs::read_to_string(&path).unwrap();
        let other = text.replace(&boot::boot_id().unwrap(), "another boot");
        std::fs::write(&path, other).unwrap();
        assert_eq!(read_restarted_units(&path).unwrap(), [""; 0]);
        clear_restarted_units(&path).unwrap();
        assert!(!path.exists());
    }
}
