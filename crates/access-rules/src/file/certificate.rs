//! Reads which client certificates belong to principals: `[certificate.mesh]`.

use std::str::FromStr;

use super::reader::TableReader;
use crate::Issuer;
use crate::certificate::{CertificateRule, NamePattern, TrustedHeader};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameKind {
    Uri,
    Dns,
    CommonName,
}

/// The text is not a kind of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"uri\", \"dns\" or \"cn\"")]
struct UnknownNameKind;

impl FromStr for NameKind {
    type Err = UnknownNameKind;

    fn from_str(text: &str) -> Result<Self, UnknownNameKind> {
        match text {
            "uri" => Ok(Self::Uri),
            "dns" => Ok(Self::Dns),
            "cn" => Ok(Self::CommonName),
            _ => Err(UnknownNameKind),
        }
    }
}

/// Reads which names in client certificates are principals. Returns `None` if something required is
/// missing or invalid.
pub(super) fn parse(
    name: &str,
    mut certificate: TableReader<'_>,
    issuers: &[Issuer],
) -> Option<CertificateRule> {
    let kind = certificate.required_text("name", "uri");
    if kind == Some(NameKind::CommonName) {
        let is_taken = issuers.iter().any(|issuer| issuer.name.as_str() == name);
        let name = name.parse().ok().filter(|_| !is_taken);
        if name.is_none() {
            certificate.report_table(
                "needs a name of A-Z a-z 0-9 . _ - that no issuer has: its principals begin with it",
            );
        }
        certificate.finish();
        return Some(CertificateRule {
            pattern: NamePattern::CommonNames(name?),
            header: None,
        });
    }
    let under: Option<String> = certificate.required_text("under", "spiffe://prod.example.com/");
    let pattern = kind.zip(under).and_then(|(kind, under)| {
        let pattern = pattern(kind, &under);
        if let Err(allowed) = pattern {
            certificate.report("under", format!("must be {allowed}, not \"{under}\""));
        }
        pattern.ok()
    });
    let has_header = certificate.has("header");
    let header = certificate.text("header");
    let from = certificate.list("from");
    if has_header && from.is_empty() {
        let message = "must list who sends the header, such as [\"localhost\"] for a sidecar: \
            from anybody else it is refused";
        certificate.report("from", message);
    }
    if !has_header && !from.is_empty() {
        certificate.report("from", "needs a header");
    }
    certificate.finish();
    Some(CertificateRule {
        pattern: pattern?,
        header: header.map(|header| TrustedHeader { header, from }),
    })
}

/// # Errors
/// Returns a description of the values that are allowed for `under`.
fn pattern(kind: NameKind, under: &str) -> Result<NamePattern, &'static str> {
    match kind {
        // Without the slash, it would also include domains that only begin like this one.
        NameKind::Uri if under.contains("://") && under.ends_with('/') => {
            Ok(NamePattern::UrisUnder(under.to_owned()))
        }
        NameKind::Uri => Err("the beginning of the URIs, with a slash at the end"),
        NameKind::Dns | NameKind::CommonName => {
            let domain = under.trim_start_matches('.').to_ascii_lowercase();
            let is_domain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
            if !domain.is_empty() && domain.chars().all(is_domain) {
                Ok(NamePattern::DnsUnder(domain))
            } else {
                Err("the domain of the names, such as \"prod.example.com\"")
            }
        }
    }
}
