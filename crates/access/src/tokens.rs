//! Finds out who sends a token, with the keys of its issuer.

use std::sync::Arc;

use parking_lot::Mutex;
use sluice_access_rules::{Identity, InvalidToken, Issuer, KeyHash, Rules};
use sluice_runtime::Deadline;
use sluice_types::{IssuerName, Timestamp};
use tokio::time::timeout_at;

use crate::NotIdentified;
use crate::issuer_keys::IssuerKeys;
use crate::verified_tokens::{CachedToken, VerifiedTokens};

/// A verifier of the tokens of the issuers that the access rules name.
#[derive(Default)]
pub(crate) struct TokenVerifier {
    issuers: Mutex<Vec<IssuerKeys>>,
    verified: VerifiedTokens,
}

impl TokenVerifier {
    /// Fetches the keys of these issuers from now on. Those with the same settings as before are
    /// kept. Call it within a tokio runtime.
    pub(crate) fn set_issuers(&self, issuers: &[Issuer]) {
        let keys = issuers.iter().map(|issuer| {
            let known = self.keys_of(issuer);
            known.unwrap_or_else(|| IssuerKeys::start(issuer))
        });
        let keys = keys.collect();
        *self.issuers.lock() = keys;
    }

    /// Returns who sends a token, and when it expires. `hash` is the hash of this token. If the keys of the issuer must
    /// be fetched first, waits for them until `deadline`.
    pub(crate) async fn identify(
        &self,
        rules: &Arc<Rules>,
        token: &str,
        hash: KeyHash,
        now: Timestamp,
        deadline: Deadline,
    ) -> Result<(Identity, Timestamp), NotIdentified> {
        if let Some(known) = self.verified.get(&hash, rules, now) {
            return Ok(known);
        }
        let issuer = rules.issuer_of(token)?;
        let unavailable = || NotIdentified::IssuerUnavailable(issuer.name.clone());
        let identifying = async {
            let source = self.keys_of(issuer).ok_or_else(unavailable)?;
            let mut keys = source.get().await.ok_or_else(unavailable)?;
            let mut identified = rules.identify_token(token, issuer, &keys, now);
            if identified == Err(InvalidToken::UnknownKey) {
                keys = source.newest().await.ok_or_else(unavailable)?;
                identified = rules.identify_token(token, issuer, &keys, now);
            }
            let (identity, end) = identified?;
            Ok::<_, NotIdentified>((identity, end, keys))
        };
        let result = timeout_at(deadline.instant(), identifying).await;
        let (identity, end, keys) = result.unwrap_or_else(|_| Err(unavailable()))?;
        let verified = CachedToken {
            identity: identity.clone(),
            end,
            rules: Arc::downgrade(rules),
            keys: Arc::downgrade(&keys),
        };
        self.verified.insert(hash, verified);
        Ok((identity, end))
    }

    /// Returns the issuers, each with whether its keys could not be fetched at the last attempt.
    pub(crate) fn issuers(&self) -> Vec<(IssuerName, bool)> {
        let issuers = self.issuers.lock();
        let states = issuers.iter().map(|keys| {
            let name = keys.issuer().name.clone();
            (name, keys.has_failed())
        });
        states.collect()
    }

    fn keys_of(&self, issuer: &Issuer) -> Option<IssuerKeys> {
        let known = self.issuers.lock();
        known.iter().find(|keys| keys.issuer() == issuer).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use sluice_types::{Clock, SystemClock};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_keys_of_an_issuer_only_until_its_deadline() {
        // It accepts connections, but does not respond.
        let issuer = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", issuer.local_addr().unwrap());
        let file = format!("[issuer.corp]\nurl = \"{url}\"\naudience = \"sluice\"");
        let rules = Arc::new(Rules::parse(&file).unwrap());
        let tokens = TokenVerifier::default();
        tokens.set_issuers(rules.issuers());

        let claims = URL_SAFE_NO_PAD.encode(format!(r#"{{"iss":"{url}"}}"#));
        let token = format!("header.{claims}.signature");
        let hash = KeyHash::of(&token);
        let now = SystemClock.now();
        let begun = Instant::now();
        let deadline = Deadline::after(Duration::from_secs(1));
        let identified = tokens.identify(&rules, &token, hash, now, deadline).await;
        let unavailable = NotIdentified::IssuerUnavailable("corp".parse().unwrap());
        assert_eq!(identified, Err(unavailable));
        assert_eq!(begun.elapsed().as_secs(), 1);
    }
}
