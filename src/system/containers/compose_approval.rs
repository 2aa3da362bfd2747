//! Stores the projects that root has approved although a user without Docker can change their files.
//!
//! Compose then gets a copy of the model in place of the files, so that nobody can swap those between
//! a check and an update.

use std::{
    fs::DirBuilder,
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_host::state_file::{self, StateFileError};
use lockkeeper_workloads::{
    container::{ComposeSource, Container},
    container_images::compose::ProjectCheck,
};
use serde::{Deserialize, Serialize};

const SCHEMA: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Approval {
    schema: u32,
    pub source: ComposeSource,
    /// The check of the files at the time of the approval.
    pub check: ProjectCheck,
}

/// The directory of the approvals, which only root can enter.
#[derive(Clone, Debug)]
pub struct Approvals(PathBuf);

impl Approvals {
    #[must_use]
    pub fn in_state_dir(state: &Path) -> Self {
        Self(state.join("compose"))
    }

    pub(super) fn load(&self, project: &str) -> Result<Option<Approval>, StateFileError> {
        state_file::read_state_file(&self.0.join(format!("{project}.json")), SCHEMA)
    }

    /// The `variables` are kept beside the `model`, which does not have the secrets that come from them.
    pub(super) fn store(
        &self,
        project: &str,
        source: ComposeSource,
        mut check: ProjectCheck,
        [model, variables]: [&[u8]; 2],
    ) -> io::Result<()> {
        let copy = self.0.join(format!("{project}.yml"));
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        state_file::replace_file_atomically(&copy.with_extension("env"), variables, 0o600)?;
        state_file::replace_file_atomically(&copy, model, 0o600)?;
        check.caller.copy = Some(copy.clone());
        state_file::write_state_file(
            &copy.with_extension("json"),
            &Approval { schema: SCHEMA, source, check },
        )
        .map_err(io::Error::other)
    }

    /// Compose labels a container with the copy that it was created from. Puts the project's own files back.
    pub fn restore_sources(&self, containers: &mut [Container]) -> Result<(), StateFileError> {
        for origin in
            containers.iter_mut().filter_map(|container| container.compose_origin.as_mut())
        {
            if let [copy] = &origin.source.files[..]
                && copy.parent() == Some(&self.0)
                && let Some(approval) =
                    self.load(&copy.file_stem().unwrap_or_default().to_string_lossy())?
            {
                origin.source = approval.source;
            }
        }
        Ok(())
    }
}
