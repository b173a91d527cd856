//! Reads the expiry date of a certificate, which the TLS library checks but does not expose.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sluice_types::Timestamp;

use super::parse;

/// Returns the time at which a certificate (DER) expires, or `None` if this is not a certificate.
pub fn certificate_expiry(certificate: &[u8]) -> Option<Timestamp> {
    let not_after = parse(certificate)?.tbs_certificate().validity().not_after;
    let millis = not_after.to_unix_duration().as_millis();
    Some(Timestamp::from_millis(millis.try_into().ok()?))
}

/// Returns the times at which the certificates in a PEM text expire. Other parts are left out.
pub fn certificate_expiries(pem: &[u8]) -> impl Iterator<Item = Timestamp> {
    let certificates = CertificateDer::pem_slice_iter(pem).map_while(Result::ok);
    certificates.filter_map(|certificate| certificate_expiry(&certificate))
}
