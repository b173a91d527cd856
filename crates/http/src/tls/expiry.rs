//! Reads the expiry date of a certificate, which the TLS library checks but does not expose.

use sluice_access_rules::der_values;
use sluice_types::Timestamp;

/// The tags of the elements that are read (X.690).
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
/// The tag of the version, the only optional field before the validity (RFC 5280, section 4.1).
const VERSION: u8 = 0xa0;

/// Returns the time at which a certificate (DER) expires, or `None` if this is not a certificate.
pub(super) fn expiry(certificate: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = *der_values(certificate)?.first()?;
    let (_, signed) = *der_values(certificate)?.first()?;
    let fields = der_values(signed)?;
    let mut fields = fields.into_iter().skip_while(|(tag, _)| *tag == VERSION);
    // It follows the serial number, the signature algorithm and the issuer.
    let (_, validity) = fields.nth(3)?;
    let (tag, text) = *der_values(validity)?.get(1)?;
    timestamp(tag, std::str::from_utf8(text).ok()?)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::test_certificates::CertificateIssuer;

    #[test]
    fn the_expiry_is_read_from_both_forms_of_time() {
        let ca = CertificateIssuer::new();
        for (year, expected) in [(2031, 1_924_992_000_000), (2061, 2_871_763_200_000)] {
            let certificate = ca.issue_until(year);
            let expiry = expiry(&certificate.der).unwrap();
            assert_eq!(expiry.as_millis(), expected, "{year}");
        }
    }

    #[test]
    fn a_damaged_certificate_has_no_expiry() {
        let certificate = CertificateIssuer::new().issue_until(2031).der;
        for length in 0..100 {
            assert_eq!(expiry(&certificate[..length]), None);
        }
        assert_eq!(expiry(b"no certificate"), None);
    }
}
