//! Stores the projects that root has approved although a user without Docker can change their files.
//!
//! Compose then gets a copy of the model in place of the files, so that nobody can swap those between
//! a check and an update.

use std::{
    fs::{self, DirBuilder, File},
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
use serde_json::Value;

const SCHEMA: u32 = 1;
/// Has the copies that are being reviewed.
const DRAFTS_DIR: &str = "drafts";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Approval {
    schema: u32,
    pub source: ComposeSource,
    /// The check of the files at the time of the approval.
    pub check: ProjectCheck,
    /// Versions before 0.5 showed root no model.
    #[serde(default)]
    pub was_shown: bool,
}

impl Approval {
    pub fn new(source: ComposeSource, check: ProjectCheck) -> Self {
        Self { schema: SCHEMA, source, check, was_shown: true }
    }
}

/// All that Compose gets in place of a project's files.
#[derive(Debug)]
pub struct ModelCopy {
    pub model: Value,
    /// The model does not have the secrets that come from variables.
    pub(super) variables: String,
}

impl ModelCopy {
    fn write(&self, directory: &Path, project: &str) -> io::Result<PathBuf> {
        let file = directory.join(format!("{project}.yml"));
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        state_file::replace_file_atomically(
            &file.with_extension("env"),
            self.variables.as_bytes(),
            0o600,
        )?;
        state_file::replace_file_atomically(&file, self.model.to_string().as_bytes(), 0o600)?;
        Ok(file)
    }
}

/// A project's model, prepared for root's approval.
#[derive(Debug)]
pub struct Review {
    pub name: String,
    pub shown: String,
    /// It has parts that neither a container nor an earlier approval confirms.
    pub needs_confirmation: bool,
    /// How it differs from its containers. It cannot be approved then.
    pub difference: Option<String>,
    pub copy: ModelCopy,
    pub(super) approval: Approval,
}

/// Keeps other reviews from using the drafts, and removes them in the end.
#[derive(Debug)]
pub struct DraftsLock {
    drafts: PathBuf,
    _lock: File,
}

impl Drop for DraftsLock {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.drafts);
    }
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

    /// Returns the model of the project's last approval, if root has seen it.
    pub(super) fn load_shown_model(
        &self,
        project: &str,
        source: &ComposeSource,
    ) -> Result<Option<Value>, StateFileError> {
        let approval = self.load(project)?.filter(|last| last.was_shown && last.source == *source);
        Ok(approval
            .and_then(|last| serde_json::from_slice(&fs::read(last.check.caller.copy?).ok()?).ok()))
    }

    /// Waits for any other review to end.
    pub fn lock_drafts(&self) -> io::Result<DraftsLock> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let lock = File::open(&self.0)?;
        lock.lock()?;
        Ok(DraftsLock { drafts: self.0.join(DRAFTS_DIR), _lock: lock })
    }

    pub(super) fn write_draft(&self, project: &str, copy: &ModelCopy) -> io::Result<PathBuf> {
        copy.write(&self.0.join(DRAFTS_DIR), project)
    }

    pub fn store(&self, Review { name, copy, mut approval, .. }: Review) -> io::Result<()> {
        let file = copy.write(&self.0, &name)?;
        approval.check.caller.copy = Some(file.clone());
        state_file::write_state_file(&file.with_extension("json"), &approval)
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
