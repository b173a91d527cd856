//! Describes the principals whose webhooks have a signature instead of a key.

use std::path::PathBuf;
use std::str::FromStr;

use crate::{Identity, Rules};

/// The way in which a sender signs its webhooks. All use HMAC-SHA256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SignatureScheme {
    GitHub,
    Stripe,
    Shopify,
    Slack,
    /// [Standard Webhooks](https://www.standardwebhooks.com), with signatures of version `v1`.
    Standard,
}

impl FromStr for SignatureScheme {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "github" => Self::GitHub,
            "stripe" => Self::Stripe,
            "shopify" => Self::Shopify,
            "slack" => Self::Slack,
            "standard-webhooks" => Self::Standard,
            _ => return Err("github, stripe, shopify, slack or standard-webhooks"),
        })
    }
}

/// How the signatures of a principal are checked. The file is not read here.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Signing {
    pub scheme: SignatureScheme,
    pub secret_file: PathBuf,
    /// The query with which its bodies become records, in place of what the signature does not cover.
    /// It is empty if the file has none.
    pub query: String,
}

impl Rules {
    /// Returns the principals that sign their webhooks, in the order of their names.
    pub fn signers(&self) -> &[(Identity, Signing)] {
        &self.signers
    }
}
