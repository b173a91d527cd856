//! Reads a signature from the headers of a request, and compares it with the body.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use sluice_access_rules::SignatureScheme;
use sluice_types::Timestamp;

use super::Secret;

/// How far a signed time may be from this node's clock. The libraries of Stripe, Slack and Standard
/// Webhooks allow as much.
const TOLERANCE_SECONDS: u64 = 300;

/// A sender has one signature for each of its valid secrets. Further ones are ignored.
const MAX_SIGNATURES: usize = 16;

/// Returns the headers in which a scheme sends its signature. Shopify's Events and Svix have names
/// of their own.
pub fn signature_headers(scheme: SignatureScheme) -> &'static [&'static str] {
    match scheme {
        SignatureScheme::GitHub => &["x-hub-signature-256"],
        SignatureScheme::Stripe => &["stripe-signature"],
        SignatureScheme::Shopify => &["x-shopify-hmac-sha256", "shopify-hmac-sha256"],
        SignatureScheme::Slack => &["x-slack-signature"],
        SignatureScheme::Standard => &["webhook-signature", "svix-signature"],
    }
}

/// What the headers of a request claim about its body.
#[derive(Default)]
pub(super) struct Claim {
    /// The text that is signed before the body.
    prefix: String,
    /// In seconds since 1970; `None` if the scheme signs no time.
    time: Option<i64>,
    signatures: Vec<Vec<u8>>,
}

impl Claim {
    /// Returns `None` if the request has no signature of this scheme. A malformed one matches no
    /// body.
    pub(super) fn read<'a>(
        scheme: SignatureScheme,
        header: impl Fn(&'static str) -> Option<&'a [u8]>,
    ) -> Option<Self> {
        let text = |names: &[&'static str]| {
            let value = names.iter().find_map(|&name| header(name))?;
            Some(str::from_utf8(value).unwrap_or_default())
        };
        let sent = text(signature_headers(scheme))?;
        Some(Self::parse(scheme, sent, text).unwrap_or_default())
    }

    fn parse<'a>(
        scheme: SignatureScheme,
        sent: &'a str,
        header: impl Fn(&[&'static str]) -> Option<&'a str>,
    ) -> Option<Self> {
        let base64: fn(&str) -> Option<Vec<u8>> = |text| STANDARD.decode(text).ok();
        let signatures = |separator: char, label: &str, decode: fn(&str) -> Option<Vec<u8>>| {
            let labelled = sent
                .split(separator)
                .filter_map(|it| it.strip_prefix(label));
            Vec::from_iter(labelled.take(MAX_SIGNATURES).filter_map(decode))
        };
        let (prefix, time, signatures) = match scheme {
            SignatureScheme::GitHub => (String::new(), None, signatures(',', "sha256=", hex)),
            SignatureScheme::Shopify => (String::new(), None, signatures(',', "", base64)),
            SignatureScheme::Stripe => {
                let time = sent.split(',').find_map(|it| it.strip_prefix("t="))?;
                (format!("{time}."), Some(time), signatures(',', "v1=", hex))
            }
            SignatureScheme::Slack => {
                let time = header(&["x-slack-request-timestamp"])?;
                let prefix = format!("v0:{time}:");
                (prefix, Some(time), signatures(',', "v0=", hex))
            }
            SignatureScheme::Standard => {
                // With a dot, the beginning of a signed body could be passed off as id and time.
                let id = header(&["webhook-id", "svix-id"]).filter(|id| !id.contains('.'))?;
                let time = header(&["webhook-timestamp", "svix-timestamp"])?;
                let prefix = format!("{id}.{time}.");
                (prefix, Some(time), signatures(' ', "v1,", base64))
            }
        };
        Some(Self {
            prefix,
            time: time.map(str::parse).transpose().ok()?,
            signatures,
        })
    }

    /// Returns whether one of the signatures was made for this body with this secret.
    pub(super) fn matches(&self, secret: &Secret, body: &[u8]) -> bool {
        // `ring` compares in constant time only within `verify`, so both sides are signed again.
        let expected = hmac::sign(&secret.0, secret.sign(&self.prefix, body).as_ref());
        let mut signatures = self.signatures.iter();
        signatures.any(|sent| hmac::verify(&secret.0, sent, expected.as_ref()).is_ok())
    }

    pub(super) fn is_recent(&self, now: Timestamp) -> bool {
        let now = now.as_millis() / 1_000;
        self.time
            .is_none_or(|time| time.abs_diff(now) <= TOLERANCE_SECONDS)
    }
}

fn hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
    text.as_bytes().chunks(2).map(byte).collect()
}
