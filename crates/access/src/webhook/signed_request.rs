//! Finds the principal that has signed a request.

use std::sync::Arc;

use sluice_access_rules::{Caller, CredentialKind, Identity, Mode, Rules};
use sluice_types::{Timestamp, TopicName};

use super::Secret;
use super::claim::{Claim, signature_headers};
use crate::control::caller;
use crate::{AccessControl, InvalidCredential, NotIdentified, RequestCredentials};

/// The signature of a request whose body has not been read yet.
pub struct SignedRequest {
    rules: Arc<Rules>,
    received_at: Timestamp,
    /// The principals that can have sent it.
    candidates: Vec<(Identity, Claim, Arc<[Secret]>)>,
}

impl AccessControl {
    /// Returns the signature of a request to write to this topic, if it decides who the sender is:
    /// the request has no key or token, and a principal with its scheme may write to the topic.
    /// Otherwise, use [`identify`](Self::identify).
    ///
    /// Principals of other topics are left out, because each costs a pass over the body.
    pub fn find_signature(
        &self,
        request: &impl RequestCredentials,
        topic: &TopicName,
    ) -> Option<SignedRequest> {
        let rules = self.rules().filter(|_| request.secret() == Ok(None))?;
        let signers = rules.signers().iter();
        let writers = signers.filter(|(identity, _)| identity.rights().can_write(topic));
        let candidates = Vec::from_iter(writers.filter_map(|(identity, signing)| {
            let claim = Claim::read(signing.scheme, |name| request.header(name).pop())?;
            let secrets = self.secret_files.secrets(signing);
            Some((identity.clone(), claim, secrets))
        }));
        (!candidates.is_empty()).then(|| SignedRequest {
            rules,
            received_at: self.clock.now(),
            candidates,
        })
    }

    /// Returns the query that the access file has for a caller who has signed its request.
    pub fn fixed_query(&self, caller: &Caller) -> Option<String> {
        let is_signed = caller.credential() == Some(CredentialKind::Signature);
        let name = caller.sharing_principal().filter(|_| is_signed)?;
        let rules = self.rules()?;
        let mut signers = rules.signers().iter();
        let signer = signers.find(|(identity, _)| identity.principal().name == *name);
        // Without one, the principal has just been removed from the file.
        Some(signer.map_or_else(String::new, |(_, signing)| signing.query.clone()))
    }

    /// Returns the names of the headers whose signature can stand in for a key to write to this
    /// topic. While rules are only observed, there are none.
    pub fn credential_headers(&self, topic: &TopicName) -> Vec<&'static str> {
        let rules = self.rules().filter(|rules| rules.mode() == Mode::Enforce);
        let signers = rules.iter().flat_map(|rules| rules.signers());
        let writers = signers.filter(|(identity, _)| identity.rights().can_write(topic));
        let names = writers.flat_map(|(_, signing)| signature_headers(signing.scheme));
        names.copied().collect()
    }
}

impl SignedRequest {
    /// Returns whether the rules can refuse the request.
    pub fn is_enforced(&self) -> bool {
        self.rules.mode() == Mode::Enforce
    }

    /// Returns how often [`identify`](Self::identify) reads the body at most.
    pub fn passes(&self) -> usize {
        let candidates = self.candidates.iter();
        candidates.map(|(_, _, secrets)| secrets.len()).sum()
    }

    /// Returns the principal that has signed this body, as it was sent.
    ///
    /// # Errors
    /// No secret matches, or the signed time is more than 5 minutes away. While rules are only
    /// observed, there is no error.
    pub fn identify(self, body: &[u8]) -> Result<Caller, NotIdentified> {
        let mut candidates = self.candidates.into_iter();
        let signer = candidates
            .find(|(_, claim, secrets)| secrets.iter().any(|secret| claim.matches(secret, body)));
        let sender = match signer {
            Some((identity, claim, _)) if claim.is_recent(self.received_at) => Ok(
                Caller::restricted(identity, CredentialKind::Signature, self.rules.mode()),
            ),
            Some(_) => Err(InvalidCredential::SignatureTime.into()),
            None => Err(InvalidCredential::Signature.into()),
        };
        caller(&self.rules, sender)
    }
}
