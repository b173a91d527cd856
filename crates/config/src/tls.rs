//! Defines `[http.tls]`, `[admin.tls]` and `[cluster.tls]`: the certificates of the three ports.

use std::path::PathBuf;

use crate::section::{SectionDefinition, SectionParser, section};
use crate::value::{file, one_of};

section! {
    /// [TLS](../operate/security.md#tls) on the port for clients. Changed files are reloaded within 10 s.
    ["http.tls"]
    pub(crate) struct PortKeys {
        /// The certificate chain, in PEM format.
        cert_file: Option<PathBuf> = file().optional("/etc/sluice/tls/tls.crt"),
        /// The private key, in PEM format.
        key_file: Option<PathBuf> = file().optional("/etc/sluice/tls/tls.key"),
        /// The CAs of client certificates. Without it, clients are not asked for one.
        client_ca_file: Option<PathBuf> = file().optional("/etc/sluice/tls/ca.crt"),
        /// Whether clients must present a certificate.
        client_certificates: Option<bool> = one_of([("required", true), ("optional", false)])
            .computed("`required` if there is a `client_ca_file`", "optional"),
    }
}

pub(crate) const ADMIN_TLS: SectionDefinition = SectionDefinition {
    name: "admin.tls",
    description: "TLS on the port for operators, with the same keys as `[http.tls]`.",
    ..PortKeys::SECTION
};

section! {
    /// Mutual [TLS](../operate/security.md#tls) between the nodes.
    ["cluster.tls"]
    pub(crate) struct ClusterKeys {
        /// The certificate chain, in PEM format.
        cert_file: Option<PathBuf> = file().optional("/etc/sluice/tls/tls.crt"),
        /// The private key, in PEM format.
        key_file: Option<PathBuf> = file().optional("/etc/sluice/tls/tls.key"),
        /// The CAs of the nodes. Every certificate that they issue is accepted as a node, so use a
        /// CA for this cluster alone, or keep `cluster.secret`.
        client_ca_file: Option<PathBuf> = file().optional("/etc/sluice/tls/ca.crt"),
        /// For moving a running cluster to TLS. In both steps, the node accepts connections with
        /// and without TLS. With `connect`, it also uses TLS for its own.
        migration: Option<TlsMigration> =
            one_of([("accept", TlsMigration::Accept), ("connect", TlsMigration::Connect)])
                .optional("accept"),
    }
}

/// The TLS settings for the ports of a node. A port without settings does not use TLS.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// The port for clients.
    pub client: Option<PortTls>,
    /// The port for operators.
    pub admin: Option<PortTls>,
    /// The port for other nodes, and the connections to them.
    pub cluster: Option<PortTls>,
    /// The current step of a running cluster's migration to TLS. `None` if no migration is in
    /// progress.
    pub cluster_migration: Option<TlsMigration>,
}

/// The certificate files of one port.
#[derive(Clone, Debug)]
pub struct PortTls {
    /// The certificate chain of the port.
    pub cert_file: PathBuf,
    /// The private key of the certificate.
    pub key_file: PathBuf,
    /// The CAs of the clients. Without them, clients are not asked for a certificate.
    pub client_ca_file: Option<PathBuf>,
    /// Whether clients without a certificate are refused, if there are CAs for them.
    pub requires_client_certificate: bool,
}

/// A step in the migration of a running cluster to TLS. In both steps a node accepts connections
/// with and without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMigration {
    /// The node connects to others without TLS, because some may not accept it yet.
    Accept,
    /// The node connects to others with TLS.
    Connect,
}

impl TlsSettings {
    /// Returns whether TLS proves that a sender is a node of this cluster.
    pub(crate) fn identifies_nodes(&self) -> bool {
        self.cluster.is_some() && self.cluster_migration.is_none()
    }
}

/// Parses the section of the client port or of the admin port.
pub(crate) fn parse_port(section: &mut SectionParser<'_>) -> Option<PortTls> {
    if section.has("client_certificates") && !section.has("client_ca_file") {
        section.add_error(
            "client_ca_file",
            "is missing: client_certificates requires it",
        );
    }
    require_if_used(section, &["cert_file", "key_file"]);
    let keys = PortKeys::read(section);
    Some(PortTls {
        cert_file: keys.cert_file?,
        key_file: keys.key_file?,
        client_ca_file: keys.client_ca_file,
        requires_client_certificate: keys.client_certificates.unwrap_or(true),
    })
}

pub(crate) fn parse_cluster(
    section: &mut SectionParser<'_>,
) -> (Option<PortTls>, Option<TlsMigration>) {
    require_if_used(section, &["cert_file", "key_file", "client_ca_file"]);
    let keys = ClusterKeys::read(section);
    let files = keys.cert_file.zip(keys.key_file);
    let port = files.map(|(cert_file, key_file)| PortTls {
        cert_file,
        key_file,
        client_ca_file: keys.client_ca_file,
        requires_client_certificate: true,
    });
    (port, keys.migration)
}

fn require_if_used(section: &mut SectionParser<'_>, required: &[&str]) {
    for key in required {
        if section.is_used() && !section.has(key) {
            section.add_error(key, "is missing: TLS on this port requires it");
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, Env, Flags};

    fn parse(text: &str) -> Result<Config, String> {
        let kafka = ("KAFKA_BOOTSTRAP_SERVERS".to_owned(), "kafka:1".to_owned());
        let parsed = Config::parse(text, &Env::from([kafka]), &Flags::default());
        parsed.map_err(|errors| errors.to_string())
    }

    #[test]
    fn a_port_without_files_has_no_tls() {
        let tls = parse("[http.tls]\n[cluster.tls]").unwrap().tls;
        assert!(tls.client.is_none() && tls.admin.is_none() && tls.cluster.is_none());
    }

    #[test]
    fn clients_need_a_certificate_if_there_is_a_ca_for_them() {
        let files = "[http.tls]\ncert_file = 'c'\nkey_file = 'k'\n";
        let port = parse(files).unwrap().tls.client.unwrap();
        assert!(port.client_ca_file.is_none());
        for (more, is_required) in [
            ("client_ca_file = 'a'", true),
            (
                "client_ca_file = 'a'\nclient_certificates = 'optional'",
                false,
            ),
        ] {
            let port = parse(&format!("{files}{more}")).unwrap().tls.client;
            assert_eq!(port.unwrap().requires_client_certificate, is_required);
        }
    }

    #[test]
    fn what_is_missing_is_named() {
        for (text, missing) in [
            ("[http.tls]\ncert_file = 'c'", "http.tls.key_file"),
            ("[admin.tls]\nkey_file = 'k'", "admin.tls.cert_file"),
            ("[http.tls]\nclient_ca_file = 'a'", "http.tls.cert_file"),
            (
                "[http.tls]\ncert_file = 'c'\nkey_file = 'k'\nclient_certificates = 'required'",
                "http.tls.client_ca_file",
            ),
            (
                "[cluster.tls]\ncert_file = 'c'\nkey_file = 'k'",
                "cluster.tls.client_ca_file",
            ),
            (
                "[cluster.tls]\nmigration = 'accept'",
                "cluster.tls.cert_file",
            ),
        ] {
            let errors = parse(text).unwrap_err();
            assert!(
                errors.contains(&format!("{missing}: is missing")),
                "{errors}"
            );
        }
    }

    #[test]
    fn certificates_replace_the_secret_only_when_all_nodes_use_them() {
        let files = "cert_file = 'c'\nkey_file = 'k'\nclient_ca_file = 'a'";
        let config = format!("[cluster]\nbind = '0.0.0.0:7070'\n[cluster.tls]\n{files}\n");
        assert!(parse(&config).is_ok());
        let errors = parse(&format!("{config}migration = 'connect'")).unwrap_err();
        assert!(errors.starts_with("cluster.secret: is missing"), "{errors}");
    }
}
