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
const TAG: &str = "PRIVATE KEY";

/// The path of a private signing key. The file is read only when the key is used.
#[derive(Clone, Debug)]
pub(crate) struct KeyFile(PathBuf);

/// An error about a signing key file, with the file's path.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct KeyError {
    path: PathBuf,
    problem: Problem,
}

/// Why a signing key file cannot be created or used.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("cannot generate a key")]
    Generate,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the key is accessible to other users (mode {mode:04o}): run chmod 600 on it")]
    Readable { mode: u32 },
    #[error(transparent)]
    Pem(#[from] pem::PemError),
    #[error("the file contains a {0}, not a {TAG}")]
    OtherTag(String),
    #[error("not an Ed25519 key in PKCS#8 format")]
    NotEd25519,
    #[error("the key file is read-only for the signer")]
    ReadOnly,
}

impl KeyFile {
    /// Refers to the key file at `path` without reading it.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Generates a key in a new file that only its owner can read. Never overwrites an existing
    /// file.
    pub fn create(path: &Path) -> Result<Self, KeyError> {
        let key = Self::at(path);
        let pair = Ed25519KeyPair::generate().and_then(|pair| pair.to_pkcs8v1());
        let pair = pair.map_err(|_| key.error(Problem::Generate))?;
        let text = pem::encode(&pem::Pem::new(TAG, pair.as_ref()));
        let write = || -> io::Result<()> {
            let mut file =
                fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(|error| key.error(error))?;
        Ok(key)
    }

    /// Returns the public key in the form used in TUF root metadata.
    pub fn public(&self) -> Result<Key, KeyError> {
        Ok(self.pair()?.tuf_key())
    }

    fn pair(&self) -> Result<Ed25519KeyPair, KeyError> {
        let about = fs::metadata(&self.0).map_err(|error| self.error(error))?;
        let mode = about.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 {
            return Err(self.error(Problem::Readable { mode }));
        }
        let text = fs::read(&self.0).map_err(|error| self.error(error))?;
        let parsed = pem::parse(text).map_err(|error| self.error(error))?;
        if parsed.tag() != TAG {
            return Err(self.error(Problem::OtherTag(parsed.tag().to_owned())));
        }
        Ed25519KeyPair::from_pkcs8(parsed.contents()).map_err(|_| self.error(Problem::NotEd25519))
    }

    fn error(&self, problem: impl Into<Problem>) -> KeyError {
        KeyError { path: self.0.clone(), problem: problem.into() }
    }
}

#[async_trait]
impl KeySource for KeyFile {
    async fn as_sign(&self) -> Result<Box<dyn Sign>, Box<dyn Error + Send + Sync>> {
        Ok(Box::new(self.pair()?))
    }

    async fn write(&self, _: &str, _: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
        Err(Box::new(self.error(Problem::ReadOnly)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_its_owners_alone_and_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("online.pem");
        let key = KeyFile::create(&path).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!(mode(&path), 0o600);
        let public = key.public().unwrap();
        let again = KeyFile::create(&path).unwrap_err().to_string();
        assert!(again.contains("File exists"), "{again}");
        assert_eq!(KeyFile::at(&path).public().unwrap(), public);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let open = key.public().unwrap_err().to_string();
        assert!(open.ends_with("accessible to other users (mode 0644): run chmod 600 on it"), "{open}");
    }

    #[test]
    fn what_is_no_key_is_told_apart() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.pem");
        let said = |text: &str| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            KeyFile::at(&path).public().unwrap_err().to_string()
        };
        assert!(said("hello").contains("key.pem: "));
        let certificate = pem::encode(&pem::Pem::new("CERTIFICATE", b"x".to_vec()));
        assert!(said(&certificate).ends_with("the file contains a CERTIFICATE, not a PRIVATE KEY"));
        let other = pem::encode(&pem::Pem::new(TAG, b"x".to_vec()));
        assert!(said(&other).ends_with("not an Ed25519 key in PKCS#8 format"));
    }
}
