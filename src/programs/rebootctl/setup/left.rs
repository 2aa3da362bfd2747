//! Keeps a machine that has left its fleet from joining it again by itself.

use std::path::{Path, PathBuf};

use lockkeeper_config::{load_config, settings::Strategy};

use super::files::{PlannedFile, Readers};
use crate::error::CliError;

/// It sorts after the usual names, so that it overrides them.
const LEFT_DROP_IN: &str = "zz-left.toml";
const TEXT: &str = "# Written by `rebootctl leave`. `rebootctl join` removes it, and so may you.\n\
    strategy = \"off\"\nfleet.report_to = \"none\"\n";

pub(super) fn left_drop_in_path(root: &Path) -> PathBuf {
    root.join("etc/lockkeeper/conf.d").join(LEFT_DROP_IN)
}

/// Returns whether the drop-in of `rebootctl leave` is in effect.
pub(crate) fn has_left_fleet(root: &Path) -> bool {
    left_drop_in_path(root).exists()
        && load_config(root).is_ok_and(|loaded| loaded.settings.strategy == Strategy::Off)
}

pub(crate) fn stay_away() -> Result<(), CliError> {
    let path = left_drop_in_path(Path::new("/"));
    let file = PlannedFile { path, content: TEXT.into(), readers: Readers::All };
    file.write(0).map(drop).map_err(|error| CliError::cannot_write(&file.path, &error))
}
