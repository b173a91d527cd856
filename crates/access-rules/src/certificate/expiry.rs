//! Reads the expiry date of a certificate, which the TLS library checks but does not expose.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sluice_types::Timestamp;

use super::names::der_values;

/// The tags of the elements that are read (X.690).
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
/// The tag of the version, the only optional field before the validity (RFC 5280, section 4.1).
const VERSION: u8 = 0xa0;

/// Returns the time at which a certificate (DER) expires, or `None` if this is not a certificate.
pub fn certificate_expiry(certificate: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = *der_values(certificate)?.first()?;
    let (_, signed) = *der_values(certificate)?.first()?;
    let fields = der_values(signed)?;
    let mut fields = fields.into_iter().skip_while(|(tag, _)| *tag == VERSION);
    // It follows the serial number, the signature algorithm and the issuer.
    let (_, validity) = fields.nth(3)?;
    let (tag, text) = *der_values(validity)?.get(1)?;
    timestamp(tag, std::str::from_utf8(text).ok()?)
}

/// Returns the times at which the certificates in a PEM text expire. Other parts are left out.
pub fn certificate_expiries(pem: &[u8]) -> impl Iterator<Item = Timestamp> {
    let certificates = CertificateDer::pem_slice_iter(pem).map_while(Result::ok);
    certificates.filter_map(|certificate| certificate_expiry(&certificate))
}

/// Parses `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`, the only forms that certificates may have.
fn timestamp(tag: u8, text: &str) -> Option<Timestamp> {
    let text = match tag {
        // Years from 50 are in the last century (RFC 5280, section 4.1.2.5.1).
        UTC_TIME if text >= "50" => format!("19{text}"),
        UTC_TIME => format!("20{text}"),
        GENERALIZED_TIME => text.to_owned(),
        _ => return None,
    };
    let digits = text.strip_suffix('Z').filter(|digits| digits.len() == 14)?;
    let part = |from: usize, to: usize| digits.get(from..to);
    let year = part(0, 4)?;
    let month = part(4, 6)?;
    let day = part(6, 8)?;
    let hour = part(8, 10)?;
    let minute = part(10, 12)?;
    let second = part(12, 14)?;
    let rfc3339 = format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z");
    Timestamp::parse_rfc3339(&rfc3339)
}
