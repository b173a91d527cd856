//! Reads the names in a certificate.

use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;

/// The names of a client, from its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// The URIs, for example SPIFFE ids.
    pub uris: Vec<String>,
    pub dns: Vec<String>,
    /// The common names (CN) of the subject.
    pub common_names: Vec<String>,
}

/// The object identifier 2.5.4.3 in DER.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// The DER tags of UTF8String, PrintableString, TeletexString and IA5String.
const TEXT_TAGS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];

impl CertificateNames {
    /// Reads the names in a certificate that has been verified. A certificate that cannot be read
    /// has no names.
    pub fn from_der(certificate: &[u8]) -> Self {
        let certificate = CertificateDer::from(certificate);
        let Ok(certificate) = EndEntityCert::try_from(&certificate) else {
            return Self::default();
        };
        Self {
            uris: certificate.valid_uri_names().map(str::to_owned).collect(),
            dns: certificate.valid_dns_names().map(str::to_owned).collect(),
            common_names: common_names(certificate.subject()).unwrap_or_default(),
        }
    }
}

/// Reads a subject, which is a sequence of sets of attributes (RFC 5280, section 4.1.2.4). Returns
/// `None` if any part of it cannot be read.
fn common_names(subject: &[u8]) -> Option<Vec<String>> {
    let mut names = Vec::new();
    for (_, set) in der_values(subject)? {
        for (_, attribute) in der_values(set)? {
            if let [(_, COMMON_NAME), (tag, text)] = der_values(attribute)?[..] {
                let text = str::from_utf8(text).ok();
                names.push(text.filter(|_| TEXT_TAGS.contains(&tag))?.to_owned());
            }
        }
    }
    Some(names)
}

/// Splits DER into the tags and the contents of its values, each of less than 64 KiB.
pub(super) fn der_values(mut der: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut values = Vec::new();
    while let [tag, rest @ ..] = der {
        let (length, rest) = match rest {
            [length @ ..=0x7f, rest @ ..] | [0x81, length, rest @ ..] => (u16::from(*length), rest),
            [0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (contents, rest) = rest.split_at_checked(length.into())?;
        values.push((*tag, contents));
        der = rest;
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn uris_and_dns_names_are_read_from_a_certificate() {
        // Made with OpenSSL, for a key that is not kept.
        let certificate = STANDARD.decode(include_str!("client.txt").replace('\n', ""));
        let names = CertificateNames::from_der(&certificate.unwrap());
        assert_eq!(names.uris, ["spiffe://prod.example.com/ns/shop/sa/billing"]);
        assert_eq!(
            names.dns,
            ["billing.shop.example.com", "billing.example.com"]
        );
        assert_eq!(
            CertificateNames::from_der(b"?"),
            CertificateNames::default()
        );
    }

    #[test]
    fn the_common_name_is_read_from_a_complete_subject() {
        // O=shop, CN=till
        let subject = b"\x31\x0d\x30\x0b\x06\x03\x55\x04\x0a\x0c\x04shop\
                        \x31\x0d\x30\x0b\x06\x03\x55\x04\x03\x13\x04till";
        assert_eq!(common_names(subject).unwrap(), ["till"]);
        assert_eq!(common_names(&subject[..subject.len() - 1]), None);
    }
}
