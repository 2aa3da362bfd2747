//! Stores which services were restarted, or were about to be restarted, for an update. This ensures
//! that no service is restarted twice, even if a later scan still finds it stale.

use std::path::Path;

use lockkeeper_host::{boot, state_file};
use serde::{Deserialize, Serialize};

use super::StaleCheckError;

/// The path at which the executor stores the list of restarted services.
pub const RESTARTED_UNITS_PATH: &str = "/var/lib/lockkeeper-executor/restarted.json";

/// The schema version of the stored [`RestartedUnits`].
const SCHEMA: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct RestartedUnits {
    schema: u32,
    boot_id: String,
    units: Vec<String>,
}

/// Returns the units that were restarted for the most recent update during this boot.
pub fn read(path: &Path) -> Result<Vec<String>, StaleCheckError> {
    let stored: Option<RestartedUnits> = state_file::read(path, SCHEMA)?;
    let boot_id = boot::boot_id()?;
    Ok(stored.filter(|noted| noted.boot_id == boot_id).map(|noted| noted.units).unwrap_or_default())
}

/// Durably adds `names` to the list of restarted units. Call this before restarting them.
pub fn append(path: &Path, names: &[String]) -> Result<(), StaleCheckError> {
    let mut units = read(path)?;
    units.extend_from_slice(names);
    let stored = RestartedUnits { schema: SCHEMA, boot_id: boot::boot_id()?, units };
    Ok(state_file::write(path, &stored)?)
}

/// Clears the list of restarted units before a new update, so that they may be restarted again for
/// it.
pub fn clear(path: &Path) -> Result<(), StaleCheckError> {
    Ok(state_file::remove(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_units_are_kept_until_cleared_or_rebooted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("restarted.json");
        assert_eq!(read(&path).unwrap(), [""; 0]);
        append(&path, &["a.service".to_owned()]).unwrap();
        append(&path, &["b.service".to_owned()]).unwrap();
        assert_eq!(read(&path).unwrap(), ["a.service", "b.service"]);
        let text = std::fs::read_to_string(&path).unwrap();
        let other = text.replace(&boot::boot_id().unwrap(), "another boot");
        std::fs::write(&path, other).unwrap();
        assert_eq!(read(&path).unwrap(), [""; 0]);
        clear(&path).unwrap();
        assert!(!path.exists());
    }
}
