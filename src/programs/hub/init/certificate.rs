//! Makes and inspects the certificate that a join string pins.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_lock::fleetlock::join::certificate_fingerprint;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, SerialNumber};
use rustls::{
    CertificateError, Error, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::aws_lc_rs,
    pki_types::{ServerName, UnixTime},
    server::ParsedCertificate,
};

use super::error::InitError;
use crate::secrets::read_certificates;

/// Returns a certificate for `names` and for this machine's loopback names, as PEM. It does not
/// expire: machines pin it, so an expiry date would only cut them all off on the same day.
pub(super) fn self_signed_certificate(
    key_pem: &str,
    names: &[String],
    nonce: &str,
) -> Result<String, rcgen::Error> {
    let names = names.iter().map(String::as_str).chain(["localhost", "127.0.0.1", "::1"]);
    let names: BTreeSet<String> =
        names.filter(|name| ServerName::try_from(*name).is_ok()).map(str::to_owned).collect();
    let mut params = CertificateParams::new(Vec::from_iter(names))?;
    params.distinguished_name.push(DnType::CommonName, "lockkeeper-hub");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // The default depends only on the key, and Firefox refuses a serial number that is reused.
    let serial: Vec<u8> = nonce.bytes().take(16).collect();
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params.self_signed(&KeyPair::from_pem(key_pem)?)?.pem())
}

/// Returns whether `cert` has a certificate that a client cannot verify with that certificate alone.
pub(super) fn is_issued_by_ca(cert: &Path) -> bool {
    let verify = || {
        let der = read_certificates(cert).ok()?.into_iter().next()?;
        let mut roots = RootCertStore::empty();
        roots.add(der.clone()).ok()?;
        let parsed = ParsedCertificate::try_from(&der).ok()?;
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), algorithms)
            .err()
    };
    matches!(verify(), Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)))
}

/// Returns the first of `names` that the certificate is valid for, and the certificate's fingerprint.
pub(super) fn find_name_in_certificate<'a>(
    cert: &Path,
    names: &'a [String],
) -> Result<(&'a str, String), InitError> {
    let chain = read_certificates(cert)?;
    let find = || {
        let der = chain.first()?;
        let parsed = ParsedCertificate::try_from(der).ok()?;
        let is_valid_for = |name: &&str| {
            ServerName::try_from(*name).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        };
        let name = names.iter().map(String::as_str).find(is_valid_for)?;
        Some((name, certificate_fingerprint(der)))
    };
    find().ok_or_else(|| InitError::NameNotInCertificate {
        cert: cert.to_owned(),
        names: names.join(", "),
    })
}
