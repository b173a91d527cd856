//! Decides which name in a certificate is the principal.

use std::collections::BTreeSet;

use sluice_types::{IssuerName, PrincipalName};

use super::{CertificateNames, TrustedHeader};

/// The rule that says which client certificates belong to principals: `[certificate.mesh]` in the
/// access file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateRule {
    /// The names in client certificates that are accepted as principals.
    pub(crate) pattern: NamePattern,
    /// The header with the client's names, if a sidecar terminates TLS. `None` for the certificates
    /// of connections to this node.
    pub(crate) header: Option<TrustedHeader>,
}

/// A pattern for the names in client certificates that are principals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NamePattern {
    /// URIs that begin with this text, which ends with a slash.
    UrisUnder(String),
    /// DNS names below this domain, which is in lower case.
    DnsUnder(String),
    /// All common names. Their principals are called `NAME/…`, so that a certificate cannot have
    /// the name of a principal with other credentials.
    CommonNames(IssuerName),
}

impl NamePattern {
    /// Returns the names that are principals. DNS names are returned in lower case.
    fn matching(&self, names: &CertificateNames) -> Vec<String> {
        match self {
            Self::UrisUnder(prefix) => {
                let is_under = |uri: &&String| {
                    let rest = uri.strip_prefix(prefix.as_str());
                    rest.is_some_and(|rest| !rest.is_empty())
                };
                names.uris.iter().filter(is_under).cloned().collect()
            }
            Self::DnsUnder(domain) => {
                let is_under = |name: &String| {
                    let host = name.strip_suffix(domain.as_str());
                    let host = host.and_then(|host| host.strip_suffix('.'));
                    host.is_some_and(|host| !host.is_empty() && !host.contains('*'))
                };
                let names = names.dns.iter().map(|name| name.to_ascii_lowercase());
                names.filter(is_under).collect()
            }
            Self::CommonNames(rule) => {
                let names = names.common_names.iter().filter(|name| !name.is_empty());
                names.map(|name| format!("{rule}/{name}")).collect()
            }
        }
    }
}

/// Returns the principal that the names in a client certificate identify. If several names match,
/// it is not clear which one is meant, so none is. The common name counts only if no other name
/// matches.
pub(crate) fn find_principal<'a>(
    rules: impl Iterator<Item = &'a CertificateRule>,
    names: &CertificateNames,
) -> Option<PrincipalName> {
    let mut matching = BTreeSet::new();
    let mut common = BTreeSet::new();
    for CertificateRule { pattern, .. } in rules {
        match pattern {
            NamePattern::CommonNames(_) => common.extend(pattern.matching(names)),
            _ => matching.extend(pattern.matching(names)),
        }
    }
    if matching.is_empty() {
        matching = common;
    }
    let name = matching.pop_first()?;
    if !matching.is_empty() {
        return None;
    }
    name.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(pattern: NamePattern, uris: &[&str], dns: &[&str]) -> Option<String> {
        let rule = CertificateRule {
            pattern,
            header: None,
        };
        let names = CertificateNames {
            uris: uris.iter().map(ToString::to_string).collect(),
            dns: dns.iter().map(ToString::to_string).collect(),
            common_names: Vec::new(),
        };
        find_principal([&rule].into_iter(), &names).map(String::from)
    }

    #[test]
    fn only_names_under_the_configured_one_are_principals() {
        let spiffe = || NamePattern::UrisUnder("spiffe://prod.example.com/".to_owned());
        let found = |uris: &[&str]| find(spiffe(), uris, &[]);
        let billing = "spiffe://prod.example.com/billing";
        assert_eq!(found(&[billing]).as_deref(), Some(billing));
        assert_eq!(
            found(&["spiffe://test.example.com/a", billing]).as_deref(),
            Some(billing)
        );
        assert_eq!(found(&["spiffe://prod.example.com/"]), None);
        assert_eq!(found(&["spiffe://prod.example.com.example.net/a"]), None);
        assert_eq!(find(spiffe(), &[], &[billing]), None);

        let domain = || NamePattern::DnsUnder("example.com".to_owned());
        let found = |dns: &[&str]| find(domain(), &[], dns);
        assert_eq!(
            found(&["Billing.Example.com"]).as_deref(),
            Some("billing.example.com")
        );
        for other in [
            "example.com",
            "myexample.com",
            "*.example.com",
            "a.example.com.net",
        ] {
            assert_eq!(found(&[other]), None, "{other}");
        }
    }

    #[test]
    fn a_certificate_with_two_possible_names_identifies_nobody() {
        let domain = || NamePattern::DnsUnder("example.com".to_owned());
        assert_eq!(
            find(domain(), &[], &["a.example.com", "b.example.com"]),
            None
        );
        let same = find(domain(), &[], &["a.example.com", "A.example.com"]);
        assert_eq!(same.as_deref(), Some("a.example.com"));
    }
}
