//! Runs the LVM and device-mapper tools, and parses their reports on logical volumes.

use serde::Deserialize;

use super::{device_access, error::SnapshotError};

/// device-mapper's control device. If it is missing, this process is in a sandbox without devices.
const DEVICE_MAPPER_CONTROL_PATH: &str = "/dev/mapper/control";
/// The fields that `lvs` is asked to report for each volume.
const LVS_FIELDS: &str = "vg_name,lv_name,lv_uuid,lv_attr,lv_kernel_major,lv_kernel_minor,pool_lv,origin,\
                      thin_id,data_percent,metadata_percent";

/// A logical volume as `lvs` reports it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct LogicalVolume {
    #[serde(rename = "vg_name")]
    pub group: String,
    #[serde(rename = "lv_name")]
    pub name: String,
    #[serde(rename = "lv_uuid")]
    pub uuid: String,
    #[serde(rename = "lv_attr")]
    attributes: String,
    #[serde(rename = "lv_kernel_major")]
    major: String,
    #[serde(rename = "lv_kernel_minor")]
    minor: String,
    /// The volume's thin pool. This field and the following ones are empty for a volume that is in
    /// no pool.
    #[serde(rename = "pool_lv")]
    pub pool: String,
    pub origin: String,
    thin_id: String,
    #[serde(rename = "data_percent")]
    pub data_percent: String,
    #[serde(rename = "metadata_percent")]
    pub metadata_percent: String,
}

impl LogicalVolume {
    /// Returns the volume's device id in its thin pool, if it is a thin volume.
    pub(super) fn thin_device_id(&self) -> Option<u64> {
        self.thin_id.parse().ok()
    }

    /// Returns whether this is a snapshot that is merged at the next activation of its origin
    /// (attribute `S` in lvs(8)).
    pub(super) fn is_merging(&self) -> bool {
        self.attributes.starts_with('S')
    }

    /// Returns whether the volume has this major and minor device number.
    pub(super) fn is_device(&self, major: u32, minor: u32) -> bool {
        (self.major.parse(), self.minor.parse()) == (Ok(major), Ok(minor))
    }
}

#[derive(Deserialize)]
struct LvsReport {
    report: Vec<LvsReportSection>,
}

#[derive(Deserialize)]
struct LvsReportSection {
    #[serde(default)]
    lv: Vec<LogicalVolume>,
}

/// Lists all logical volumes, including hidden ones.
pub(super) async fn list_logical_volumes() -> Result<Vec<LogicalVolume>, SnapshotError> {
    parse_lvs_report(
        &run_lvm_command(
            "lvm",
            &["lvs", "--all", "--reportformat", "json", "--options", LVS_FIELDS],
        )
        .await?,
    )
}

/// Parses the JSON report of `lvs`. A volume with several segments has several rows, which agree in
/// all fields that matter here.
pub(super) fn parse_lvs_report(text: &str) -> Result<Vec<LogicalVolume>, SnapshotError> {
    let report: LvsReport = serde_json::from_str(text).map_err(SnapshotError::LvsOutput)?;
    let mut volumes: Vec<LogicalVolume> =
        report.report.into_iter().flat_map(|part| part.lv).collect();
    for volume in &mut volumes {
        // `lvs` puts the names of hidden volumes in brackets.
        for name in [&mut volume.name, &mut volume.pool, &mut volume.origin] {
            *name = name.trim_start_matches('[').trim_end_matches(']').to_owned();
        }
    }
    Ok(volumes)
}

/// Asks the kernel which thin device id is behind a block device. LVM's own report is not enough,
/// because it records a merge as finished only some time after the boot that performed it.
pub(super) async fn kernel_thin_device_id(
    major: u32,
    minor: u32,
) -> Result<Option<u64>, SnapshotError> {
    let (major, minor) = (major.to_string(), minor.to_string());
    Ok(parse_thin_device_id(
        &run_lvm_command("dmsetup", &["table", "--major", &major, "--minor", &minor]).await?,
    ))
}

/// Parses the thin device id, the last field of a device-mapper table such as `0 4194304 thin 253:2
/// 1`.
fn parse_thin_device_id(table: &str) -> Option<u64> {
    let words: Vec<&str> = table.split_whitespace().collect();
    match words[..] {
        [_, _, "thin", _, thin] => thin.parse().ok(),
        _ => None,
    }
}

/// Creates a snapshot of a thin volume. The snapshot is excluded from activation, because its file
/// system has the same UUID as the origin's.
pub(super) async fn create_lvm_thin_snapshot(
    origin: &str,
    name: &str,
) -> Result<(), SnapshotError> {
    let skip = ["--setactivationskip", "y", "--name", name, origin];
    run_lvm_command("lvm", &[&["lvcreate", "--yes", "--quiet", "--snapshot"][..], &skip].concat())
        .await
        .map(drop)
}

/// Schedules a snapshot to be merged into its origin at the origin's next activation.
pub(super) async fn schedule_lvm_snapshot_merge(snapshot: &str) -> Result<(), SnapshotError> {
    run_lvm_command("lvm", &["lvconvert", "--yes", "--quiet", "--merge", snapshot]).await.map(drop)
}

pub(super) async fn remove_logical_volume(volume: &str) -> Result<(), SnapshotError> {
    run_lvm_command("lvm", &["lvremove", "--yes", "--quiet", volume]).await.map(drop)
}

async fn run_lvm_command(program: &str, arguments: &[&str]) -> Result<String, SnapshotError> {
    device_access::run_with_control_device(DEVICE_MAPPER_CONTROL_PATH, program, arguments).await
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns recorded `lvs` output from before the snapshot. The next three fixtures show the
    /// snapshot taken, its merge awaiting a reboot, and the merge done.
    pub(crate) fn sample_volumes_before_snapshot() -> Vec<LogicalVolume> {
        parse_lvs_fixture(include_str!("../../../tests/fixtures/lvm/debian-12/before.json"))
    }

    pub(crate) fn sample_volumes_with_snapshot() -> Vec<LogicalVolume> {
        parse_lvs_fixture(include_str!("../../../tests/fixtures/lvm/debian-12/taken.json"))
    }

    pub(crate) fn sample_volumes_merge_pending() -> Vec<LogicalVolume> {
        parse_lvs_fixture(include_str!("../../../tests/fixtures/lvm/debian-12/merging.json"))
    }

    pub(crate) fn sample_volumes_after_merge() -> Vec<LogicalVolume> {
        parse_lvs_fixture(include_str!("../../../tests/fixtures/lvm/debian-12/merged.json"))
    }

    fn parse_lvs_fixture(text: &str) -> Vec<LogicalVolume> {
        parse_lvs_report(text).unwrap()
    }

    #[test]
    fn hidden_volumes_are_listed_by_their_plain_names() {
        let names = |volumes: Vec<LogicalVolume>| -> Vec<String> {
            volumes.into_iter().map(|volume| volume.name).collect()
        };
        let snapshot = format!("lockkeeper_{}", "ab".repeat(32));
        let hidden = ["lvol0_pmspare", "pool_tdata", "pool_tmeta"];
        for (volumes, has) in [
            (sample_volumes_before_snapshot(), false),
            (sample_volumes_with_snapshot(), true),
            (sample_volumes_merge_pending(), true),
            (sample_volumes_after_merge(), false),
        ] {
            let names = names(volumes);
            assert!(hidden.iter().all(|name| names.iter().any(|n| n == name)), "{names:?}");
            assert_eq!(names.contains(&snapshot), has, "{names:?}");
        }
    }

    #[test]
    fn malformed_lvs_output_is_an_error() {
        assert!(parse_lvs_report("").is_err());
        assert!(parse_lvs_report("  No volume groups found\n").is_err());
        assert!(parse_lvs_report(r#"{"report":[{"lv":[{"lv_name":"root"}]}]}"#).is_err());
        assert_eq!(parse_lvs_report(r#"{"report":[]}"#).unwrap(), []);
    }

    #[test]
    fn the_thin_id_is_parsed_from_a_device_mapper_table() {
        assert_eq!(parse_thin_device_id("0 4194304 thin 253:2 3\n"), Some(3));
        for other in
            ["", "0 204800 linear 254:2 10240\n", "0 6144000 thin-pool 253:0 253:1 128 0 1\n"]
        {
            assert_eq!(parse_thin_device_id(other), None, "{other}");
        }
        // An extended thin volume still has one segment, so a table with two is not supported.
        assert_eq!(parse_thin_device_id("0 8 thin 253:2 3\n8 8 thin 253:2 3\n"), None);
    }
}
