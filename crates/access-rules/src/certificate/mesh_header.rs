//! Reads the headers in which the sidecar of a service mesh names the client.

use std::net::IpAddr;
use std::str::FromStr;

use super::CertificateNames;

/// The HTTP header in which a sidecar names the client whose certificate it has checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MeshHeader {
    /// The header of Envoy, and so of Istio.
    ForwardedClientCert,
    LinkerdClientId,
}

/// A sidecar's HTTP header and the senders from which a node accepts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrustedHeader {
    pub(crate) header: MeshHeader,
    pub(crate) from: Vec<TrustedPeer>,
}

/// A sender from which a node accepts a sidecar's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrustedPeer {
    /// Processes on the machine or in the pod of this node, whichever of its addresses they use.
    ThisMachine,
    Address(IpAddr),
}

/// The other end of the connection on which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteEnd {
    /// The IP address from which the connection comes.
    pub address: IpAddr,
    /// Whether the sender is on the same machine as this node, or in the same pod.
    pub is_this_machine: bool,
}

/// The reason why the header of a sidecar is not trusted. It is for the log: the sender must not
/// see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMeshHeader {
    /// The header comes from an address that is not trusted to send it.
    #[error("{address} sends the header {header}, but is not in `from` of the access file")]
    UntrustedPeer {
        header: &'static str,
        address: IpAddr,
    },
    /// The value of the header does not have the expected format.
    #[error("the header {0} cannot be read")]
    Malformed(&'static str),
}

/// The error for a text that is not the name of a supported HTTP header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"x-forwarded-client-cert\" or \"l5d-client-id\"")]
pub(crate) struct UnknownMeshHeader;

/// The error for a text that is not the address of a trusted sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an IP address, or \"localhost\" for every address of the machine or pod itself")]
pub(crate) struct InvalidTrustedPeer;

impl MeshHeader {
    /// All supported sidecar headers.
    pub(crate) const ALL: [Self; 2] = [Self::ForwardedClientCert, Self::LinkerdClientId];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ForwardedClientCert => "x-forwarded-client-cert",
            Self::LinkerdClientId => "l5d-client-id",
        }
    }

    /// Reads the names of the client from all values that a request has for this header. Returns
    /// `None` if the format is another one.
    pub(crate) fn read(self, values: &[&[u8]]) -> Option<CertificateNames> {
        let values: Result<Vec<_>, _> = values.iter().copied().map(std::str::from_utf8).collect();
        let values = values.ok()?;
        match self {
            Self::ForwardedClientCert => parse_forwarded_client_cert(&values.join(",")),
            Self::LinkerdClientId => {
                let [id] = values.as_slice() else {
                    return None;
                };
                let mut names = CertificateNames::default();
                let kind = if id.contains("://") {
                    &mut names.uris
                } else {
                    &mut names.dns
                };
                kind.push((*id).to_owned());
                Some(names)
            }
        }
    }
}

impl FromStr for MeshHeader {
    type Err = UnknownMeshHeader;

    fn from_str(text: &str) -> Result<Self, UnknownMeshHeader> {
        let header = |header: &Self| header.name().eq_ignore_ascii_case(text);
        Self::ALL.into_iter().find(header).ok_or(UnknownMeshHeader)
    }
}

impl TrustedHeader {
    /// Returns whether the header is believed if this remote end sends it.
    pub(crate) fn trusts(&self, remote_end: RemoteEnd) -> bool {
        self.from.iter().any(|trusted| match trusted {
            TrustedPeer::ThisMachine => remote_end.is_this_machine,
            TrustedPeer::Address(address) => *address == remote_end.address,
        })
    }
}

impl FromStr for TrustedPeer {
    type Err = InvalidTrustedPeer;

    fn from_str(text: &str) -> Result<Self, InvalidTrustedPeer> {
        if text == "localhost" {
            return Ok(Self::ThisMachine);
        }
        let address = text.parse().map_err(|_| InvalidTrustedPeer)?;
        Ok(Self::Address(address))
    }
}

/// Reads `x-forwarded-client-cert`. It has an element for each proxy on the way, in the form
/// `By=…;Hash=…;Subject="…";URI=…,…`. The last element comes from the proxy next to this node. The
/// others may come from anybody, but nothing in them may change how the last one is read. So the
/// whole text must be valid.
fn parse_forwarded_client_cert(text: &str) -> Option<CertificateNames> {
    let mut rest = text;
    let mut names = CertificateNames::default();
    loop {
        let (key, after_key) = rest.split_once('=')?;
        let key = key.trim_start();
        if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return None;
        }
        let (value, after_value) = parse_value(after_key)?;
        // Envoy writes an empty value for a certificate without such a name.
        if !value.is_empty() {
            if key.eq_ignore_ascii_case("uri") {
                names.uris.push(value);
            } else if key.eq_ignore_ascii_case("dns") {
                names.dns.push(value);
            }
        }
        if after_value.is_empty() {
            return Some(names);
        }
        rest = match after_value.strip_prefix(',') {
            Some(next_element) => {
                names = CertificateNames::default();
                next_element
            }
            None => after_value.strip_prefix(';')?,
        };
    }
}

/// Reads a value, and returns it with the text after it. In quotes, a backslash takes the special
/// meaning of the next character away.
fn parse_value(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_at(text.find([',', ';']).unwrap_or(text.len()));
        return (!value.contains('"')).then(|| (value.to_owned(), rest));
    };
    let mut value = String::new();
    let mut characters = quoted.chars();
    loop {
        match characters.next()? {
            '"' => return Some((value, characters.as_str())),
            '\\' => value.push(characters.next()?),
            character => value.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Option<CertificateNames> {
        MeshHeader::ForwardedClientCert.read(&[text.as_bytes()])
    }

    fn names(uris: &[&str], dns: &[&str]) -> Option<CertificateNames> {
        let owned = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
        Some(CertificateNames {
            uris: owned(uris),
            dns: owned(dns),
            common_names: Vec::new(),
        })
    }

    #[test]
    fn the_last_element_has_the_client_of_the_next_proxy() {
        let far = "By=spiffe://a/gateway;Hash=1f;URI=spiffe://a/admin";
        let near = r#"By=spiffe://a/sluice;Hash=2e;Subject="CN=x,O=\"a;b\"";URI=spiffe://a/shop"#;
        assert_eq!(read(near), names(&["spiffe://a/shop"], &[]));
        let both = read(&format!("{far},{near}"));
        assert_eq!(both, names(&["spiffe://a/shop"], &[]));
        let as_two_headers =
            MeshHeader::ForwardedClientCert.read(&[far.as_bytes(), near.as_bytes()]);
        assert_eq!(as_two_headers, both);
    }

    #[test]
    fn keys_have_any_case_and_can_be_repeated() {
        let read_names = read(r#"uri=;dns=a.example.com;DNS="b.example.com";Other=1"#);
        assert_eq!(read_names, names(&[], &["a.example.com", "b.example.com"]));
    }

    #[test]
    fn a_header_with_another_format_is_refused() {
        for text in [
            "",
            "spiffe://a/shop",
            "URI=spiffe://a/shop;",
            "URI=spiffe://a/shop,",
            ",URI=spiffe://a/shop",
            "URI=\"spiffe://a/shop",
            "URI=\"spiffe://a/shop\"x",
            "URI=spiffe://a/\"shop\"",
            "URI=\"spiffe://a/shop\\",
            "U RI=spiffe://a/shop",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(MeshHeader::ForwardedClientCert.read(&[b"URI=\xff"]), None);
    }

    #[test]
    fn linkerd_sends_one_name() {
        let read = |values: &[&[u8]]| MeshHeader::LinkerdClientId.read(values);
        let id = "billing.shop.serviceaccount.identity.linkerd.cluster.local";
        assert_eq!(read(&[id.as_bytes()]), names(&[], &[id]));
        assert_eq!(
            read(&[b"spiffe://a/shop"]),
            names(&["spiffe://a/shop"], &[])
        );
        assert_eq!(read(&[id.as_bytes(), b"other"]), None);
    }

    #[test]
    fn only_configured_peers_are_believed() {
        let address: IpAddr = "127.0.0.6".parse().unwrap();
        let trusts = |from: &str, is_this_machine| {
            let header = TrustedHeader {
                header: MeshHeader::LinkerdClientId,
                from: vec![from.parse().unwrap()],
            };
            header.trusts(RemoteEnd {
                address,
                is_this_machine,
            })
        };
        assert!(trusts("127.0.0.6", true));
        assert!(!trusts("127.0.0.1", true));
        assert!(trusts("localhost", true));
        assert!(!trusts("localhost", false));
        assert!("sidecar".parse::<TrustedPeer>().is_err());
    }

    fn quote(value: &str) -> String {
        format!("\"{}\"", value.replace('\\', r"\\").replace('"', "\\\""))
    }

    proptest! {
        #[test]
        fn every_value_can_be_written_in_quotes(uri in ".+", subject in ".*", dns in ".+") {
            let text = format!(
                "Subject={};URI={};DNS={}",
                quote(&subject),
                quote(&uri),
                quote(&dns)
            );
            prop_assert_eq!(read(&text), names(&[&uri], &[&dns]));
        }

        #[test]
        fn nothing_before_the_last_element_changes_its_names(
            forged in r#"([a-zA-Z]{0,3}[=";,\\ ]?){0,12}"#,
        ) {
            let own = r#"By=spiffe://a/sluice;Subject="CN=x";URI=spiffe://a/shop"#;
            let read = read(&format!("{forged},{own}"));
            prop_assert!(read.is_none() || read == names(&["spiffe://a/shop"], &[]), "{:?}", read);
        }
    }
}
