//! A channel's signing keys: Ed25519 keys in PKCS#8 PEM files, as created by `openssl genpkey
//! -algorithm ed25519`.

use std::{
    error::Error,
    fs, io,
    io::Write,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use aws_lc_rs::signature::Ed25519KeyPair;
use tough::{async_trait, key_source::KeySource, schema::key::Key, sign::Sign};

/// The PEM label of a PKCS#8 private key.
const PRIVATE_KEY_PEM_LABEL: &str = "PRIVATE KEY";

/// The path of a private signing key. The file is read only when the key is used.
#[derive(Clone, Debug)]
pub(crate) struct SigningKeyFile {
    path: PathBuf,
    /// The permission bits that the file must not have.
    forbidden_mode: u32,
}

/// An error about a signing key file, with the file's path.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct SigningKeyError {
    path: PathBuf,
    problem: SigningKeyErrorKind,
}

/// Why a signing key file cannot be created or used.
#[derive(Debug, thiserror::Error)]
enum SigningKeyErrorKind {
    #[error("cannot generate a key")]
    Generate,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the key is accessible to other users (mode {mode:04o}): run chmod 600 on it")]
    InsecureMode { mode: u32 },
    #[error(transparent)]
    Pem(#[from] pem::PemError),
    #[error("the file contains a {0}, not a {PRIVATE_KEY_PEM_LABEL}")]
    WrongPemLabel(String),
    #[error("not an Ed25519 key in PKCS#8 format")]
    NotEd25519,
    #[error("the key file is read-only for the signer")]
    ReadOnly,
}

impl SigningKeyFile {
    /// Refers to the key file at `path` without reading it.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), forbidden_mode: 0o077 }
    }

    /// Refers to a key whose mode is not checked, because the file system of a USB stick has no modes.
    #[must_use]
    pub fn on_removable_media(path: &Path) -> Self {
        Self { path: path.to_owned(), forbidden_mode: 0 }
    }

    /// Generates a key in a new file that only its owner can read. Never overwrites an existing
    /// file.
    pub fn generate(path: &Path) -> Result<Self, SigningKeyError> {
        let key = Self::new(path);
        let pair = Ed25519KeyPair::generate().and_then(|pair| pair.to_pkcs8v1());
        let pair = pair.map_err(|_| key.error_with_path(SigningKeyErrorKind::Generate))?;
        let text = pem::encode(&pem::Pem::new(PRIVATE_KEY_PEM_LABEL, pair.as_ref()));
        let write = || -> io::Result<()> {
            let mut file =
                fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(|error| key.error_with_path(error))?;
        Ok(key)
    }

    /// Returns the public key in the form used in TUF root metadata.
    pub fn public_key(&self) -> Result<Key, SigningKeyError> {
        Ok(self.load_key_pair()?.tuf_key())
    }

    fn load_key_pair(&self) -> Result<Ed25519KeyPair, SigningKeyError> {
        let metadata = fs::metadata(&self.path).map_err(|error| self.error_with_path(error))?;
        let mode = metadata.permissions().mode() & 0o7777;
        if mode & self.forbidden_mode != 0 {
            return Err(self.error_with_path(SigningKeyErrorKind::InsecureMode { mode }));
        }
        let text = fs::read(&self.path).map_err(|error| self.error_with_path(error))?;
        let parsed = pem::parse(text).map_err(|error| self.error_with_path(error))?;
        if parsed.tag() != PRIVATE_KEY_PEM_LABEL {
            return Err(
                self.error_with_path(SigningKeyErrorKind::WrongPemLabel(parsed.tag().to_owned()))
            );
        }
        Ed25519KeyPair::from_pkcs8(parsed.contents())
            .map_err(|_| self.error_with_path(SigningKeyErrorKind::NotEd25519))
    }

    fn error_with_path(&self, problem: impl Into<SigningKeyErrorKind>) -> SigningKeyError {
        SigningKeyError { path: self.path.clone(), problem: problem.into() }
    }
}

#[async_trait]
impl KeySource for SigningKeyFile {
    async fn as_sign(&self) -> Result<Box<dyn Sign>, Box<dyn Error + Send + Sync>> {
        Ok(Box::new(self.load_key_pair()?))
    }

    async fn write(&self, _: &str, _: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
        Err(Box::new(self.error_with_path(SigningKeyErrorKind::ReadOnly)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_file_is_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("online.pem");
        let key = SigningKeyFile::generate(&path).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!(mode(&path), 0o600);
        let public = key.public_key().unwrap();
        let again = SigningKeyFile::generate(&path).unwrap_err().to_string();
        assert!(again.contains("File exists"), "{again}");
        assert_eq!(SigningKeyFile::new(&path).public_key().unwrap(), public);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let message = key.public_key().unwrap_err().to_string();
        assert!(
            message.ends_with("accessible to other users (mode 0644): run chmod 600 on it"),
            "{message}"
        );
    }

    #[test]
    fn invalid_key_files_get_specific_errors() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        let error_for = |text: &str| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            SigningKeyFile::new(&path).public_key().unwrap_err().to_string()
        };
        assert!(error_for("hello").contains("key.pem: "));
        let certificate = pem::encode(&pem::Pem::new("CERTIFICATE", b"x".to_vec()));
        assert!(
            error_for(&certificate).ends_with("the file contains a CERTIFICATE, not a PRIVATE KEY")
        );
        let other = pem::encode(&pem::Pem::new(PRIVATE_KEY_PEM_LABEL, b"x".to_vec()));
        assert!(error_for(&other).ends_with("not an Ed25519 key in PKCS#8 format"));
    }
}
