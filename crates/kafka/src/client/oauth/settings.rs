//! Reads from the properties of a Kafka client how it gets its tokens.

use std::collections::BTreeMap;

use rdkafka::ClientConfig;
use reqwest::Url;

const METHOD: &str = "sasl.oauthbearer.method";
const GRANT_TYPE: &str = "sasl.oauthbearer.grant.type";
const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const CLIENT_ID: &str = "sasl.oauthbearer.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.secret";
const SCOPE: &str = "sasl.oauthbearer.scope";
const EXTENSIONS: &str = "sasl.oauthbearer.extensions";
const AWS_REGION: &str = "sasl.oauthbearer.aws.region";
const CA_FILE: &str = "https.ca.location";
const CA_PEM: &str = "https.ca.pem";

/// The properties that Sluice uses in place of librdkafka, which refuses them if it is built
/// without libcurl.
const OWN_PROPERTIES: [&str; 10] = [
    AWS_REGION,
    METHOD,
    GRANT_TYPE,
    URL,
    CLIENT_ID,
    CLIENT_SECRET,
    SCOPE,
    EXTENSIONS,
    CA_FILE,
    CA_PEM,
];

/// A property with which Kafka clients cannot log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} {reason}")]
pub struct InvalidProperty {
    pub name: &'static str,
    /// The reason, as a text that follows the name of the property.
    pub reason: &'static str,
}

/// How a Kafka client gets its tokens.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum TokenSettings {
    Oidc(Box<OidcSettings>),
    /// It signs them with its credentials of AWS.
    AwsMsk {
        region: String,
    },
}

/// The address and the credentials with which a Kafka client requests tokens from the
/// identity provider. It has no `Debug`, because it contains a secret.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct OidcSettings {
    pub(super) url: Url,
    pub(super) client_id: String,
    pub(super) client_secret: String,
    pub(super) scope: Option<String>,
    /// Names and values that the broker gets with the token.
    pub(super) extensions: Vec<(String, String)>,
    /// The issuers of the identity provider's certificate. `None` means those that the system
    /// trusts.
    pub(super) trusted: Option<TrustedIssuers>,
}

/// The CA certificates that are trusted for the identity provider, as a PEM file or PEM text.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum TrustedIssuers {
    File(String),
    Pem(String),
}

/// Returns whether Sluice uses this property in place of librdkafka.
pub(in crate::client) fn is_own_property(name: &str) -> bool {
    OWN_PROPERTIES.contains(&name)
}

/// Checks whether clients with these properties of librdkafka can log in, if they use SASL.
///
/// # Errors
/// The first property that is missing or has a wrong value.
pub fn check_login(properties: &BTreeMap<String, String>) -> Result<(), InvalidProperty> {
    TokenSettings::read(properties)?;
    let value = |name| properties.get(name).filter(|value| !value.is_empty());
    let protocol = value("security.protocol").map(|name| name.to_ascii_lowercase());
    if !protocol.is_some_and(|protocol| protocol.starts_with("sasl_")) {
        return Ok(());
    }
    let mut names = ["sasl.mechanisms", "sasl.mechanism"].into_iter();
    let mechanism = names.find_map(|name| Some((name, value(name)?.as_str())));
    let (name, mechanism) = mechanism.unwrap_or(("sasl.mechanisms", ""));
    let reason = match mechanism {
        "OAUTHBEARER" => return Ok(()),
        "PLAIN" | "SCRAM-SHA-256" | "SCRAM-SHA-512" => {
            let mut names = ["sasl.username", "sasl.password"].into_iter();
            let reason = "is missing: PLAIN and SCRAM need it";
            let missing = names.find(|name| value(name).is_none());
            return missing.map_or(Ok(()), |name| Err(InvalidProperty { name, reason }));
        }
        "AWS_MSK_IAM" => {
            "cannot be AWS_MSK_IAM, which only Java's clients have: set it to OAUTHBEARER, \
             sasl.oauthbearer.method to aws_msk_iam, and sasl.oauthbearer.aws.region"
        }
        _ => {
            "must be SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER, because \
             security.protocol uses SASL. Kerberos (GSSAPI) is not supported"
        }
    };
    Err(InvalidProperty { name, reason })
}

impl TokenSettings {
    /// Takes the token settings out of the properties of a client, so that librdkafka accepts the
    /// others. Returns `None` if the client does not log in with tokens.
    pub(super) fn take_from(client: &mut ClientConfig) -> Result<Option<Self>, InvalidProperty> {
        let settings = Self::read_with(|name| client.get(name))?;
        for name in OWN_PROPERTIES {
            client.remove(name);
        }
        Ok(settings)
    }

    /// Reads the token settings from the properties of a Kafka client. Returns `None` if a client
    /// with these properties does not log in with tokens.
    pub(super) fn read(
        properties: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, InvalidProperty> {
        Self::read_with(|name| properties.get(name).map(String::as_str))
    }

    fn read_with<'p>(
        get: impl Fn(&str) -> Option<&'p str>,
    ) -> Result<Option<Self>, InvalidProperty> {
        let value = |name| get(name).filter(|value| !value.is_empty());
        let invalid = |name, reason| InvalidProperty { name, reason };
        let protocol = value("security.protocol").unwrap_or_default();
        let mechanism = value("sasl.mechanisms").or_else(|| value("sasl.mechanism"));
        let has_sasl = protocol.to_ascii_lowercase().starts_with("sasl_");
        if !has_sasl || mechanism != Some("OAUTHBEARER") {
            let reason = "is used only with security.protocol = \"SASL_SSL\" (or SASL_PLAINTEXT) and \
                          sasl.mechanisms = \"OAUTHBEARER\"";
            let unused = [URL, AWS_REGION]
                .into_iter()
                .find(|name| value(name).is_some());
            return unused.map_or(Ok(None), |name| Err(invalid(name, reason)));
        }
        if value(METHOD) == Some("aws_msk_iam") {
            let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
            let region = value(AWS_REGION).filter(|region| region.chars().all(is_valid));
            let reason = "must be the region of the cluster, such as eu-central-1";
            let region = region.ok_or(invalid(AWS_REGION, reason))?.to_owned();
            return Ok(Some(Self::AwsMsk { region }));
        }
        if value(METHOD).is_some_and(|method| method != "oidc") {
            return Err(invalid(METHOD, "must be oidc or aws_msk_iam"));
        }
        if value(GRANT_TYPE).is_some_and(|grant_type| grant_type != "client_credentials") {
            return Err(invalid(GRANT_TYPE, "must be client_credentials"));
        }
        let url = value(URL).ok_or(invalid(
            URL,
            "is missing: set it to the URL at which the identity provider issues tokens",
        ))?;
        let url = Url::parse(url).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let client_id = value(CLIENT_ID).ok_or(invalid(
            CLIENT_ID,
            "is missing: set it to the client that the identity provider has for Sluice",
        ))?;
        let client_secret = value(CLIENT_SECRET).ok_or(invalid(
            CLIENT_SECRET,
            "is missing: set it to the secret of sasl.oauthbearer.client.id",
        ))?;
        let extensions = read_extensions(value(EXTENSIONS).unwrap_or_default());
        let file = value(CA_FILE).filter(|path| *path != "probe");
        let pem = value(CA_PEM).map(|pem| TrustedIssuers::Pem(pem.to_owned()));
        Ok(Some(Self::Oidc(Box::new(OidcSettings {
            url: url.ok_or(invalid(URL, "must begin with https:// or http://"))?,
            client_id: client_id.to_owned(),
            client_secret: client_secret.to_owned(),
            scope: value(SCOPE).map(str::to_owned),
            extensions: extensions.ok_or(invalid(
                EXTENSIONS,
                "must be name=value,name=value, with names of letters only",
            ))?,
            trusted: pem.or_else(|| file.map(|path| TrustedIssuers::File(path.to_owned()))),
        }))))
    }
}

/// Takes all token settings out of the properties of a client that has its token. Returns the
/// extensions, which the broker needs with every token.
pub(super) fn take_extensions(client: &mut ClientConfig) -> Vec<(String, String)> {
    let extensions = client.get(EXTENSIONS).and_then(read_extensions);
    for name in OWN_PROPERTIES {
        client.remove(name);
    }
    extensions.unwrap_or_default()
}

/// Returns the names and values, or `None` if RFC 7628 does not allow them (section 3.1).
fn read_extensions(text: &str) -> Option<Vec<(String, String)>> {
    let entries = text.split(',').filter(|entry| !entry.trim().is_empty());
    let extensions = entries.map(|entry| {
        let (name, value) = entry.trim().split_once('=')?;
        // The token itself has the name `auth`.
        let is_name =
            !matches!(name, "" | "auth") && name.bytes().all(|letter| letter.is_ascii_alphabetic());
        let is_value = value
            .bytes()
            .all(|letter| letter == b' ' || letter.is_ascii_graphic());
        (is_name && is_value).then(|| (name.to_owned(), value.to_owned()))
    });
    extensions.collect()
}

#[cfg(test)]
impl OidcSettings {
    /// Returns the settings of a client at an identity provider that does not exist.
    pub(super) fn of_client(client_id: &str, client_secret: &str) -> Self {
        Self {
            url: Url::parse("https://id.example.com/token").unwrap(),
            client_id: client_id.to_owned(),
            client_secret: client_secret.to_owned(),
            scope: None,
            extensions: Vec::new(),
            trusted: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPLETE: [(&str, &str); 5] = [
        ("security.protocol", "sasl_ssl"),
        ("sasl.mechanism", "OAUTHBEARER"),
        (URL, "https://id.example.com/token"),
        (CLIENT_ID, "sluice"),
        (CLIENT_SECRET, "hunter2"),
    ];

    /// Returns complete properties with one change. An empty value counts as missing.
    fn properties(name: &str, value: &str) -> BTreeMap<String, String> {
        let complete = COMPLETE.iter().copied().chain([(name, value)]);
        let text = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        complete.map(text).collect()
    }

    #[test]
    fn what_is_missing_or_wrong_is_named() {
        assert_eq!(check_login(&BTreeMap::new()), Ok(()));
        assert_eq!(check_login(&properties(METHOD, "oidc")), Ok(()));
        let cases = [
            ("security.protocol", "ssl", URL, "is used only with"),
            ("sasl.mechanisms", "PLAIN", URL, "is used only with"),
            (METHOD, "default", METHOD, "must be oidc"),
            (METHOD, "aws_msk_iam", AWS_REGION, "must be the region"),
            (GRANT_TYPE, "password", GRANT_TYPE, "client_credentials"),
            (URL, "", URL, "is missing"),
            (URL, "id.example.com", URL, "must begin with"),
            (CLIENT_ID, "", CLIENT_ID, "is missing"),
            (CLIENT_SECRET, "", CLIENT_SECRET, "is missing"),
            (EXTENSIONS, "logicalCluster", EXTENSIONS, "name=value"),
            (EXTENSIONS, "auth=x", EXTENSIONS, "name=value"),
        ];
        for (name, value, invalid, reason) in cases {
            let refused = check_login(&properties(name, value)).unwrap_err();
            assert_eq!(refused.name, invalid, "{name} = {value}");
            assert!(refused.reason.contains(reason), "{refused}");
        }
    }

    #[test]
    fn a_mechanism_that_cannot_be_used_is_refused() {
        for (mechanism, message) in [
            ("", "sasl.mechanisms must be SCRAM"),
            ("GSSAPI", "sasl.mechanism must be SCRAM"),
            ("plain", "sasl.mechanism must be SCRAM"),
            ("AWS_MSK_IAM", "sasl.mechanism cannot be AWS_MSK_IAM"),
            ("PLAIN", "sasl.username is missing"),
        ] {
            let mut all = properties("sasl.mechanism", mechanism);
            all.remove(URL);
            let refused = check_login(&all).unwrap_err().to_string();
            assert!(refused.starts_with(message), "{refused}");
        }
    }

    #[test]
    fn librdkafka_accepts_the_rest_of_the_properties() {
        let all = properties(EXTENSIONS, "logicalCluster=lkc-1, identityPoolId=pool");
        let mut client: ClientConfig = all.into_iter().collect();
        let Ok(Some(TokenSettings::Oidc(settings))) = TokenSettings::take_from(&mut client) else {
            panic!("these are settings for OIDC");
        };
        let expected = [("logicalCluster", "lkc-1"), ("identityPoolId", "pool")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(settings.extensions, expected);
        assert!(client.create_native_config().is_ok());
        assert_eq!(client.get("sasl.mechanism"), Some("OAUTHBEARER"));
    }
}
