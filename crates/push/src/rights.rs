//! Checks that the principal that has configured a push still has the rights for it.

use sluice_access_rules::{Caller, CredentialKind, IdentifiedSender, Mode, Rules};
use sluice_cluster::queues::push_rights;
use sluice_types::{QueueName, Timestamp};

use crate::pusher::Assignment;

/// Returns that principal with the rights that it has now. The error says what it lacks.
pub(crate) fn check_rights(
    rules: Option<&Rules>,
    queue: &QueueName,
    assignment: &Assignment,
    now: Timestamp,
) -> Result<Caller, String> {
    let principal = &assignment.push.principal;
    if let Some(rules) = rules
        && let Some(principal) = principal
        && rules.mode() == Mode::Enforce
        && !rules.can_authenticate(&principal.name, now)
    {
        let name = &principal.name;
        return Err(format!("{name} has no key, issuer or certificate rule"));
    }
    let sender = principal.clone().map(|principal| IdentifiedSender {
        principal,
        // Rights do not depend on the credential.
        credential: CredentialKind::Anonymous,
    });
    let caller = Caller::of_sender(rules, sender)
        .ok_or("it was configured without access rules: send the PUT again with a credential")?;
    if let Err(denied) = caller.check(&push_rights(queue, &assignment.spec.topics)) {
        let missing = Vec::from_iter(denied.missing.iter().map(ToString::to_string));
        let missing = missing.join(", ");
        return Err(format!("{} may not {missing}", denied.principal));
    }
    Ok(caller)
}
