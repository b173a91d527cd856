//! Reads the expiry date of a certificate, which the TLS library checks but does not expose.

use sluice_types::Timestamp;

/// The tags of the elements that are read (X.690).
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
/// The tag of the version, the only optional field before the validity (RFC 5280, section 4.1).
const VERSION: u8 = 0xa0;

/// One DER element: its tag, its content, and the bytes after it.
type Element<'a> = (u8, &'a [u8], &'a [u8]);

/// Returns the time at which a certificate (DER) expires, or `None` if this is not a certificate.
pub(super) fn expiry(certificate: &[u8]) -> Option<Timestamp> {
    let (_, certificate, _) = element(certificate)?;
    let (_, mut fields, _) = element(certificate)?;
    if fields.first() == Some(&VERSION) {
        (_, _, fields) = element(fields)?;
    }
    // The serial number, the signature algorithm and the issuer.
    for _ in 0..3 {
        (_, _, fields) = element(fields)?;
    }
    let (_, validity, _) = element(fields)?;
    let (_, _, not_after) = element(validity)?;
    let (tag, text, _) = element(not_after)?;
    timestamp(tag, std::str::from_utf8(text).ok()?)
}

fn element(der: &[u8]) -> Option<Element<'_>> {
    let (&[tag, length], rest) = der.split_first_chunk::<2>()?;
    let (length, rest) = match length {
        0..0x80 => (usize::from(length), rest),
        // The lower bits are the number of bytes of the length.
        _ => {
            let (bytes, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
            let is_short = bytes.len() <= 4;
            let append = |length, byte: &u8| length << 8 | usize::from(*byte);
            (is_short.then(|| bytes.iter().fold(0, append))?, rest)
        }
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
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
    let [year, month, day] = [part(0, 4)?, part(4, 6)?, part(6, 8)?];
    let [hour, minute, second] = [part(8, 10)?, part(10, 12)?, part(12, 14)?];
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
