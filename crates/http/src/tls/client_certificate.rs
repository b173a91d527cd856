//! Holds the certificate that a client has presented in the TLS handshake.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use sluice_access_rules::certificate_expiry;
use sluice_types::Timestamp;
use tokio::time::Instant;

/// How long a connection may stay open after its certificate was checked. Later requests need a new
/// connection, so that a CA that was removed from the port's file counts for all clients.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// The TLS certificate of a client. It was issued by a CA in the `client_ca_file` of the
/// port. It is in the data of the connection, `Request::conn_data`; without one, the client has
/// shown none.
#[derive(Debug)]
pub struct ClientCertificate {
    /// The certificate itself, without those of its issuers.
    pub der: CertificateDer<'static>,
    /// `None` if this cannot be read.
    pub(crate) expires_at: Option<Timestamp>,
    checked_at: Instant,
}

impl ClientCertificate {
    /// Stores a client's certificate that has just been checked.
    pub fn new(der: CertificateDer<'static>) -> Self {
        Self {
            expires_at: certificate_expiry(&der),
            der,
            checked_at: Instant::now(),
        }
    }

    /// Returns whether the certificate must be checked again, on a new connection.
    pub fn is_outdated(&self, now: Timestamp) -> bool {
        self.checked_at.elapsed() > MAX_AGE || self.expires_at.is_none_or(|end| end <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::test_certificates::CertificateIssuer;

    #[tokio::test(start_paused = true)]
    async fn a_certificate_is_checked_again_after_an_hour_and_when_it_expires() {
        let issued = CertificateIssuer::new().issue_until(2031);
        let certificate = ClientCertificate::new(issued.der.into());
        let end = certificate_expiry(&certificate.der).unwrap();
        let before = Timestamp::from_millis(end.as_millis() - 1);
        assert!(!certificate.is_outdated(before));
        assert!(certificate.is_outdated(end));
        tokio::time::advance(MAX_AGE + Duration::from_millis(1)).await;
        assert!(certificate.is_outdated(before));
    }

    #[test]
    fn the_expiry_is_read_from_both_forms_of_time() {
        let ca = CertificateIssuer::new();
        for (year, expected) in [(2031, 1_924_992_000_000), (2061, 2_871_763_200_000)] {
            let certificate = ca.issue_until(year);
            let expiry = certificate_expiry(&certificate.der).unwrap();
            assert_eq!(expiry.as_millis(), expected, "{year}");
        }
    }

    #[test]
    fn a_damaged_certificate_has_no_expiry() {
        let certificate = CertificateIssuer::new().issue_until(2031).der;
        for length in 0..100 {
            assert_eq!(certificate_expiry(&certificate[..length]), None);
        }
        assert_eq!(certificate_expiry(b"no certificate"), None);
    }
}
