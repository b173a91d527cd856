//! Reads the certificate files of a port when the node starts, and again when they change.

use std::sync::Arc;
use std::time::Duration;

use sluice_config::PortTls;
use sluice_types::Clock;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::credentials::{Credentials, FileContents, TlsError};
use super::metrics::PortMetrics;

/// The time between two looks at the files. They are read and compared, because Kubernetes replaces
/// mounted files by changing a link beside them, which a watch on the files does not notice.
const READ_INTERVAL: Duration = Duration::from_secs(5);

/// The source of the newest certificates of a port that can be used.
pub(super) type CurrentCredentials = watch::Receiver<Arc<Credentials>>;

/// Reads the certificates of a port. The returned future keeps them up to date, and never ends.
///
/// # Errors
/// If the files cannot be used now. Later, faulty files are reported, and the last good
/// certificates stay in use.
pub(super) fn watch_credentials(
    port: &PortTls,
    metrics: PortMetrics,
    clock: Arc<dyn Clock>,
) -> Result<(CurrentCredentials, impl Future<Output = ()> + use<>), TlsError> {
    let contents = FileContents::read(port)?;
    let credentials = contents.parse(port)?;
    let mut files = CertificateFiles {
        port: port.clone(),
        metrics,
        clock,
        contents,
        last_fault: None,
    };
    files.report(&credentials);
    let (sender, receiver) = watch::channel(Arc::new(credentials));
    let reloading = async move {
        let mut ticks = interval(READ_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if let Some(credentials) = files.read_changes() {
                sender.send_replace(Arc::new(credentials));
            }
        }
    };
    Ok((receiver, reloading))
}

/// The files of a port, and what is known about them.
struct CertificateFiles {
    port: PortTls,
    metrics: PortMetrics,
    clock: Arc<dyn Clock>,
    /// The last contents of the files that could be used.
    contents: FileContents,
    /// Why the files could not be used at the last look.
    last_fault: Option<Fault>,
}

struct Fault {
    text: String,
    is_reported: bool,
}

impl CertificateFiles {
    /// Returns new certificates if the files have changed and can be used.
    fn read_changes(&mut self) -> Option<Credentials> {
        let read = FileContents::read(&self.port).and_then(|contents| {
            let is_known = contents == self.contents;
            let credentials = (!is_known)
                .then(|| contents.parse(&self.port))
                .transpose()?;
            Ok((contents, credentials))
        });
        match read {
            Ok((contents, credentials)) => {
                self.contents = contents;
                if let Some(credentials) = &credentials {
                    self.report(credentials);
                }
                self.last_fault = None;
                self.metrics.reload_failed().set(0);
                credentials
            }
            Err(error) => {
                self.report_fault(error.to_string());
                None
            }
        }
    }

    /// Logs a fault that was already there at the last look, once. Before that, the files may just
    /// be being replaced, one after the other.
    fn report_fault(&mut self, text: String) {
        match &mut self.last_fault {
            Some(fault) if fault.text == text => {
                if !fault.is_reported {
                    tracing::error!(
                        port = self.metrics.name(),
                        error = text,
                        "the certificate files are not used: the last good ones stay in use"
                    );
                    self.metrics.reload_failed().set(1);
                    fault.is_reported = true;
                }
            }
            _ => {
                self.last_fault = Some(Fault {
                    text,
                    is_reported: false,
                });
            }
        }
    }

    fn report(&self, credentials: &Credentials) {
        let expires_at = credentials.expires_at;
        self.metrics.expiry().set(expires_at.as_millis() / 1000);
        self.metrics.reload_failed().set(0);
        let port = self.metrics.name();
        let expires = expires_at.rfc3339().map(|time| time.to_string());
        if expires_at <= self.clock.now() {
            tracing::warn!(
                port,
                expires,
                "the certificate has expired: clients refuse it"
            );
        } else {
            tracing::info!(port, expires, "a certificate is in use");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use prometheus::Registry;
    use sluice_types::SystemClock;
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::tls::TlsMetrics;
    use crate::tls::test_certificates::{CertificateIssuer, TestFiles};

    fn watch(files: &TestFiles) -> (Result<CurrentCredentials, TlsError>, PortMetrics) {
        let metrics = TlsMetrics::register(&Registry::new()).unwrap();
        let metrics = metrics.port("client");
        let watched = watch_credentials(&files.port, metrics.clone(), Arc::new(SystemClock));
        let watched = watched.map(|(current, reloading)| {
            tokio::spawn(reloading);
            current
        });
        (watched, metrics)
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewed_certificate_is_used_within_ten_seconds_and_a_broken_one_never() {
        let ca = CertificateIssuer::new();
        let first = ca.issue_until(2040);
        let second = ca.issue_until(2041);
        let files = TestFiles::write(&first, None);
        let (watched, metrics) = watch(&files);
        let mut current = watched.unwrap();
        assert_eq!(current.borrow().own.cert[0].as_ref(), first.der);

        // The key of another certificate.
        fs::write(&files.port.key_file, &second.key_pem).unwrap();
        let begun = Instant::now();
        while metrics.reload_failed().get() == 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(begun.elapsed() <= Duration::from_secs(10));
        assert!(!current.has_changed().unwrap());

        fs::write(&files.port.cert_file, &second.pem).unwrap();
        let changed = timeout(Duration::from_secs(10), current.changed()).await;
        changed.unwrap().unwrap();
        assert_eq!(current.borrow().own.cert[0].as_ref(), second.der);
        assert_eq!(metrics.reload_failed().get(), 0);
        assert_eq!(metrics.expiry().get(), 2_240_611_200);
    }

    #[tokio::test]
    async fn a_node_does_not_start_with_files_that_it_cannot_use() {
        let ca = CertificateIssuer::new();
        let good = ca.issue_until(2040);
        let other = ca.issue_until(2040);
        let name = |path: &std::path::Path| path.display().to_string();
        for (content, expected) in [
            (None, "tls.key cannot be read"),
            (Some("text"), "tls.key contains no private key"),
            (Some(&*good.pem), "tls.key contains no private key"),
            (Some(&*other.key_pem), "does not belong to the certificate"),
        ] {
            let files = TestFiles::write(&good, None);
            match content {
                Some(content) => fs::write(&files.port.key_file, content).unwrap(),
                None => fs::remove_file(&files.port.key_file).unwrap(),
            }
            let error = watch(&files).0.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(error.contains(&name(&files.port.key_file)), "{error}");
        }
    }
}
