//! Reads the dates of certificates.

use std::{fs, path::Path};

use jiff::Timestamp;
use lockkeeper_fleet::certificates::CertificateDates;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

/// Returns the dates of the certificate in the PEM file `path`, which is `name`, and of its issuers.
#[must_use]
pub fn dates_of_file(name: &str, path: &Path, ca_file: Option<&Path>) -> Vec<CertificateDates> {
    dates_of_chain(&format!("{name} {}", path.display()), &read_pem_file(path), ca_file)
}

/// Returns the dates of the first certificate of `chain`, which is `name`, and of its issuers.
///
/// A CA file may hold unrelated and outdated certificates, so only the newest with the issuer's name counts.
pub(crate) fn dates_of_chain(
    name: &str,
    chain: &[CertificateDer<'_>],
    ca_file: Option<&Path>,
) -> Vec<CertificateDates> {
    let trusted = ca_file.map_or_default(read_pem_file);
    let (chain, trusted) = (parse_all(chain), parse_all(&trusted));
    let name_in_chain =
        |index| if index == 0 { name.to_owned() } else { format!("an issuer of {name}") };
    let mut found: Vec<_> = chain
        .iter()
        .enumerate()
        .filter_map(|(index, one)| dates(name_in_chain(index), one))
        .collect();
    if let Some((top, file)) = chain.last().filter(|top| top.issuer() != top.subject()).zip(ca_file)
    {
        let issuers = trusted.iter().filter(|ca| ca.subject() == top.issuer());
        let issuers =
            issuers.filter_map(|ca| dates(format!("the CA certificate {}", file.display()), ca));
        found.extend(issuers.max_by_key(|ca| ca.not_after));
    }
    found
}

/// Returns the dates of the newest certificate of each CA in the PEM file `path`.
#[must_use]
pub fn dates_of_ca_file(path: &Path) -> Vec<CertificateDates> {
    let file = read_pem_file(path);
    let all = parse_all(&file);
    let is_newest = |ca: &&X509Certificate<'_>| {
        !all.iter().any(|other| {
            other.subject() == ca.subject() && other.validity().not_after > ca.validity().not_after
        })
    };
    all.iter()
        .filter(is_newest)
        .filter_map(|ca| dates(format!("the CA certificate {}", path.display()), ca))
        .collect()
}

fn read_pem_file(path: &Path) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(&fs::read(path).unwrap_or_default()).flatten().collect()
}

fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    certificates.iter().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)).collect()
}

/// Returns `None` for the year 9999, which stands for "never" (RFC 5280, 4.1.2.5).
fn dates(name: String, certificate: &X509Certificate<'_>) -> Option<CertificateDates> {
    let validity = certificate.validity();
    Some(CertificateDates {
        name,
        not_before: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
        not_after: Timestamp::from_second(validity.not_after.timestamp()).ok()?,
    })
}
