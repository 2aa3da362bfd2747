//! What is remembered of kernels: those that worked here, and those whose removal was begun.

use std::path::PathBuf;

use lockkeeper_core::packages::old_kernels::worked;
use lockkeeper_host::{layout::Layout, state_file};
use serde::{Deserialize, Serialize};

use super::PackageError;

const SCHEMA: u32 = 1;

/// The document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kernels {
    schema: u32,
    /// Releases that this machine was healthy with, the newest first.
    pub worked: Vec<String>,
    /// Packages that are being removed, by the names that the package manager has for them.
    #[serde(default)]
    pub going: Vec<String>,
    /// How often their removal was begun.
    #[serde(default)]
    pub tries: u32,
}

/// What is cut off again and again is left to the next update.
const MOST_TRIES: u32 = 3;

fn file(layout: &Layout) -> PathBuf {
    layout.state().join("kernels.json")
}

impl Kernels {
    /// One that works, where nothing was known before.
    #[must_use]
    pub fn first(running: &str) -> Self {
        Self { schema: SCHEMA, worked: vec![running.to_owned()], going: Vec::new(), tries: 0 }
    }

    /// This one works, too: what was cut off before may be tried again.
    #[must_use]
    pub fn with(&self, running: &str) -> Self {
        Self { worked: worked(&self.worked, running), tries: 0, ..self.clone() }
    }

    /// Is a removal cut off, and to be gone on with?
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        !self.going.is_empty() && self.tries < MOST_TRIES
    }

    /// What is known, if anything is.
    pub fn load(layout: &Layout) -> Result<Option<Self>, PackageError> {
        Ok(state_file::read(&file(layout), SCHEMA)?)
    }

    /// Writes it down, durably.
    pub fn store(&self, layout: &Layout) -> Result<(), PackageError> {
        Ok(state_file::write(&file(layout), self)?)
    }
}
