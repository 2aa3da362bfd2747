//! Predicts whether Secure Boot would refuse to start a kernel. `mokutil` exports the certificates
//! of the firmware and of shim, and `sbverify` checks the kernel's signature against each.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use lockkeeper_host::{
    command::{CommandError, HostCommand},
    layout::SystemPathLayout,
};

use crate::boot_loader::{self, BootDetectionError, EFIVARS_DIR};

/// The programs that the check needs, with their packages.
const TOOLS: [(&str, &str); 2] =
    [("/usr/bin/mokutil", "mokutil"), ("/usr/bin/sbverify", "sbsigntool")];
/// Set by `mokutil --disable-validation`, after which shim starts any kernel.
const SHIM_VALIDATION_OFF_VARIABLE: &str = "MokSBStateRT-605dab50-e046-4300-abb6-3dd810dd8b23";
/// The options of `mokutil --export` for shim's list, which includes the distribution's certificate,
/// and for the firmware's.
const TRUSTED_LISTS: [&[&str]; 2] = [&[], &["--db"]];
const REVOKED_LISTS: [&[&str]; 2] = [&["--mokx"], &["--dbx"]];
const PEM_LINE_BYTES: usize = 48;

/// Why Secure Boot would refuse a kernel.
#[derive(Debug, thiserror::Error)]
pub enum KernelRejection {
    #[error("it is not signed; use the distribution's signed kernel package")]
    Unsigned,
    #[error(
        "its signature is damaged, or is by a key that this machine does not trust (see `mokutil --list-enrolled`)"
    )]
    Untrusted,
    #[error("it is signed by a key that this machine has revoked; use a newer kernel")]
    Revoked,
}

/// A kernel's signature could not be checked.
#[derive(Debug, thiserror::Error)]
pub enum SignatureCheckError {
    #[error(transparent)]
    Firmware(#[from] BootDetectionError),
    #[error("Secure Boot is enabled, and checking a kernel's signature needs the package {0}")]
    MissingPackage(&'static str),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("cannot export the certificates for Secure Boot")]
    Export(#[from] io::Error),
}

/// Returns a package that [`find_kernel_rejection`] needs and that is not installed.
#[must_use]
pub fn find_missing_package(layout: &SystemPathLayout) -> Option<&'static str> {
    let missing = TOOLS.into_iter().find(|(program, _)| !layout.path_under_root(program).exists());
    missing.map(|(_, package)| package)
}

/// Returns why this machine would refuse to start `kernel`, or `None` if it would start it. Temporary
/// files go into the directory `scratch`.
pub async fn find_kernel_rejection(
    layout: &SystemPathLayout,
    kernel: &Path,
    scratch: &Path,
) -> Result<Option<KernelRejection>, SignatureCheckError> {
    let variable = fs::read(layout.path_under_root(EFIVARS_DIR).join(SHIM_VALIDATION_OFF_VARIABLE));
    let is_validation_off = variable.is_ok_and(|value| value.get(4) == Some(&1));
    if is_validation_off || !boot_loader::is_secure_boot_enabled(layout)? {
        return Ok(None);
    }
    if let Some(package) = find_missing_package(layout) {
        return Err(SignatureCheckError::MissingPackage(package));
    }
    let signatures = HostCommand::new("sbverify").arg("--list").arg(kernel).run_unchecked().await?;
    Ok(if !signatures.stdout.contains("image signature") {
        Some(KernelRejection::Unsigned)
    } else if is_signed_by_any(kernel, REVOKED_LISTS, scratch).await? {
        Some(KernelRejection::Revoked)
    } else if is_signed_by_any(kernel, TRUSTED_LISTS, scratch).await? {
        None
    } else {
        Some(KernelRejection::Untrusted)
    })
}

async fn is_signed_by_any(
    kernel: &Path,
    lists: [&[&str]; 2],
    scratch: &Path,
) -> Result<bool, SignatureCheckError> {
    let dir = scratch.join("certificates");
    fs::create_dir(&dir)?;
    for options in lists {
        // mokutil fails for a list that does not exist, which means the same as an empty one.
        let export = HostCommand::new("mokutil").arg("--export").args(options);
        export.current_dir(&dir).run_unchecked().await?;
    }
    let mut is_signed = false;
    for certificate in convert_certificates_to_pem(&dir)? {
        let verify = HostCommand::new("sbverify").arg("--cert").arg(certificate).arg(kernel);
        if verify.run_unchecked().await?.status.success() {
            is_signed = true;
            break;
        }
    }
    fs::remove_dir_all(&dir)?;
    Ok(is_signed)
}

/// Rewrites each DER file in `dir` as PEM, the only format that `sbverify` reads, and returns the
/// paths.
fn convert_certificates_to_pem(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths: Vec<_> = fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect();
    for path in &paths {
        let der = fs::read(path)?;
        let lines: Vec<_> =
            der.chunks(PEM_LINE_BYTES).map(|chunk| BASE64_STANDARD.encode(chunk)).collect();
        let body = lines.join("\n");
        fs::write(
            path,
            format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n"),
        )?;
    }
    Ok(paths)
}
