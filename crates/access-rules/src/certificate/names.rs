//! Reads the names in a certificate.

use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Tag, Tagged};
use x509_cert::name::Name;

use super::parse;

/// The names of a client, from its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// The URIs, for example SPIFFE ids.
    pub uris: Vec<String>,
    pub dns: Vec<String>,
    /// The common names (CN) of the subject.
    pub common_names: Vec<String>,
}

const TEXT_TAGS: [Tag; 4] = [
    Tag::Utf8String,
    Tag::PrintableString,
    Tag::TeletexString,
    Tag::Ia5String,
];

impl CertificateNames {
    /// Reads the names in a certificate that has been verified. A certificate that cannot be read
    /// has no names.
    pub fn from_der(certificate: &[u8]) -> Self {
        let common = parse(certificate).and_then(|it| common_names(it.tbs_certificate().subject()));
        let certificate = CertificateDer::from(certificate);
        let Ok(certificate) = EndEntityCert::try_from(&certificate) else {
            return Self::default();
        };
        Self {
            uris: certificate.valid_uri_names().map(str::to_owned).collect(),
            dns: certificate.valid_dns_names().map(str::to_owned).collect(),
            common_names: common.unwrap_or_default(),
        }
    }
}

/// Returns `None` if one of them is not text, so that no name is judged without the others.
fn common_names(subject: &Name) -> Option<Vec<String>> {
    let names = subject
        .iter()
        .filter(|it| it.oid == COMMON_NAME)
        .map(|name| {
            let text = str::from_utf8(name.value.value()).ok()?;
            TEXT_TAGS
                .contains(&name.value.tag())
                .then(|| text.to_owned())
        });
    names.collect()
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
    fn the_common_names_are_read_from_a_subject() {
        let subject = "CN=till,O=shop".parse().unwrap();
        assert_eq!(common_names(&subject).unwrap(), ["till"]);
        let with_integer = "CN=till,CN=#020101".parse().unwrap();
        assert_eq!(common_names(&with_integer), None);
    }
}
