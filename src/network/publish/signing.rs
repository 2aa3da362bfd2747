//! Signs and writes a channel's metadata files.

use std::path::{Path, PathBuf};

use aws_lc_rs::rand::SystemRandom;
use jiff::Timestamp;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::state_file;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tough::{
    editor::signed::SignedRole,
    error::Error as TufError,
    key_source::KeySource,
    schema::{KeyHolder, Role},
};

use super::error::{PublishError, PublishResult};
use crate::keys::SigningKeyFile;

/// The version of the TUF specification that `tough` implements.
pub(super) const TUF_SPEC_VERSION: &str = "1.0.0";

const NO_KEY_ADVICE: &str = "the current key is not in the keys directory; put it there, or run renew-root \
    with a root key (--key FILE), and with --replace online or --replace release if that key is lost";

pub(super) async fn sign_metadata<T: Role + Serialize>(
    subject: &'static str,
    role: T,
    holder: &KeyHolder,
    files: &[SigningKeyFile],
) -> PublishResult<SignedRole<T>> {
    // `tough` would report a missing file as one that cannot be parsed.
    files.iter().try_for_each(|file| file.public_key().map(drop))?;
    let keys: Vec<Box<dyn KeySource>> =
        files.iter().map(|file| Box::new(file.clone()) as Box<dyn KeySource>).collect();
    let signed = SignedRole::new(role, holder, &keys, &SystemRandom::new()).await;
    signed.map_err(|error| {
        let detail = match error {
            TufError::KeysNotFoundInRoot { .. } => NO_KEY_ADVICE.to_owned(),
            error => format_error_chain(&error),
        };
        PublishError::Sign { subject, detail }
    })
}

pub(super) fn tuf_role_from_json<T: DeserializeOwned>(value: Value) -> PublishResult<T> {
    serde_json::from_value(value)
        .map_err(|error| PublishError::Sign { subject: "a document", detail: error.to_string() })
}

/// Formats a time for TUF metadata, which uses whole seconds.
pub(super) fn format_tuf_time(at: Timestamp) -> String {
    Timestamp::from_second(at.as_second()).unwrap_or(at).to_string()
}

pub(super) fn tuf_metadata_path(dir: &Path, name: &str) -> PathBuf {
    dir.join("public/metadata").join(name)
}

pub(super) fn write_published_file(path: &Path, text: &[u8]) -> PublishResult<()> {
    state_file::replace_file_atomically(path, text, 0o644).map_err(PublishError::file(path))
}
