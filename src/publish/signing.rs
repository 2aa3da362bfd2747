//! Signs and writes a channel's metadata files.

use std::path::{Path, PathBuf};

use aws_lc_rs::rand::SystemRandom;
use jiff::Timestamp;
use lockkeeper_core::error::chain;
use lockkeeper_host::state_file;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tough::{
    editor::signed::SignedRole,
    key_source::KeySource,
    schema::{KeyHolder, Role},
};

use super::error::{PublishError, Result};
use crate::keys::KeyFile;

/// The version of the TUF specification that `tough` implements.
pub(super) const SPEC: &str = "1.0.0";

pub(super) async fn sign<T: Role + Serialize>(
    what: &'static str,
    role: T,
    holder: &KeyHolder,
    files: &[KeyFile],
) -> Result<SignedRole<T>> {
    let keys: Vec<Box<dyn KeySource>> =
        files.iter().map(|file| Box::new(file.clone()) as Box<dyn KeySource>).collect();
    let signed = SignedRole::new(role, holder, &keys, &SystemRandom::new()).await;
    signed.map_err(|error| {
let said = match error {
tough::error::Error::KeysNotFoundInRoot { .. } => "the signing key is not in the keys directory; put it there, or pass a root key to renew-root with --key FILE".to_owned(),
error => chain(&error),
};
PublishError::Sign { what, said }
})
}

pub(super) fn role<T: DeserializeOwned>(value: Value) -> Result<T> {
    serde_json::from_value(value)
        .map_err(|error| PublishError::Sign { what: "a document", said: error.to_string() })
}

/// Formats a time for TUF metadata, which uses whole seconds.
pub(super) fn stamp(at: Timestamp) -> String {
    Timestamp::from_second(at.as_second()).unwrap_or(at).to_string()
}

pub(super) fn metadata(folder: &Path, name: &str) -> PathBuf {
    folder.join("public/metadata").join(name)
}

pub(super) fn write(path: &Path, text: &[u8]) -> Result<()> {
    state_file::replace(path, text, 0o644)
        .map_err(|source| PublishError::File { path: path.to_owned(), source })
}
