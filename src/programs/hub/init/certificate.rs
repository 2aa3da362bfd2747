//! Makes and inspects the certificate that machines pin.

use std::{collections::BTreeSet, net::IpAddr, path::Path};

use lockkeeper_host::node;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, SerialNumber};
use rustls::{
    CertificateError, Error, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

use super::error::InitError;
use crate::{secrets::read_certificates, secrets_error::read_secret_file};

/// The hub's own certificate: the first in its file.
pub(crate) struct Certificate(pub CertificateDer<'static>);

/// Returns a certificate with the key in `key_file` for `names` and for this machine's loopback names, as
/// PEM. It does not expire: machines pin it, so an expiry date would only cut them all off on the same day.
pub(crate) fn self_signed_certificate(
    key_file: &Path,
    names: &[String],
) -> Result<String, InitError> {
    let (key, nonce) = (read_secret_file(key_file)?, node::random_hex_nonce()?);
    let names = names.iter().map(String::as_str).chain(["localhost", "127.0.0.1", "::1"]);
    let names: BTreeSet<String> =
        names.filter(|name| ServerName::try_from(*name).is_ok()).map(str::to_owned).collect();
    let make = || {
        let mut params = CertificateParams::new(Vec::from_iter(names))?;
        params.distinguished_name.push(DnType::CommonName, "lockkeeper-hub");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // The default depends only on the key, and Firefox refuses a serial number that is reused.
        let serial: Vec<u8> = nonce.bytes().take(16).collect();
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        Ok(params.self_signed(&KeyPair::from_pem(&String::from_utf8_lossy(&key))?)?.pem())
    };
    make().map_err(|source| InitError::Certificate { key: key_file.to_owned(), source })
}

impl Certificate {
    pub(crate) fn read(path: &Path) -> Result<Self, InitError> {
        Ok(Self(read_certificates(path)?.swap_remove(0)))
    }

    /// Returns whether a client cannot verify the certificate with that certificate alone.
    pub(crate) fn is_issued_by_ca(&self) -> bool {
        matches!(
            self.verify(&self.0),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer))
        )
    }

    pub(crate) fn is_valid_for(&self, name: &str) -> bool {
        let (Ok(parsed), Ok(name)) =
            (ParsedCertificate::try_from(&self.0), ServerName::try_from(name))
        else {
            return false;
        };
        verify_server_name(&parsed, &name).is_ok()
    }

    /// Returns a certificate that also has `names`, if machines that pin this one accept it. They do if
    /// it has the same subject and key, so this works for every certificate that `init` has made.
    pub(crate) fn extended(&self, key_file: &Path, names: &[String]) -> Option<String> {
        let pem = self_signed_certificate(key_file, &[&self.names()?, names].concat()).ok()?;
        self.verify(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?).ok().map(|()| pem)
    }

    /// Verifies `other` as a client does that trusts only this certificate.
    fn verify(&self, other: &CertificateDer<'_>) -> Result<(), Error> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.clone())?;
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
        let other = ParsedCertificate::try_from(other)?;
        verify_server_cert_signed_by_trust_anchor(&other, &roots, &[], UnixTime::now(), algorithms)
    }

    /// Returns the host names and IP addresses in the extension `subjectAltName` (RFC 5280, 4.2.1.6).
    pub(crate) fn names(&self) -> Option<Vec<String>> {
        let (_, certificate) = parse_x509_certificate(&self.0).ok()?;
        let name = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                Some(
                    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string(),
                )
            }
            _ => None,
        };
        certificate.subject_alternative_name().ok()??.value.general_names.iter().map(name).collect()
    }
}
