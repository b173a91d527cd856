//! Before protocol version 4, the Kafka user of a token was that of its name alone. A session from that
//! time gets the user of the first token that uses it, so that its client need not subscribe again.

use sluice_access_rules::{Caller, kafka_user_of_login};
use sluice_actors::SessionError;
use sluice_kafka::Error as KafkaError;
use sluice_kafka::admin::Admin;
use sluice_raft::Session;
use sluice_runtime::Deadline;
use sluice_types::{AssignmentMode, ConsumerId, GroupAcl, Principal};

use super::error::located;
use super::locate::locate;
use super::{Error, LocalSession, Ownership, RoutedRequest};
use crate::Located;

impl Ownership {
    /// Like [`find_session`](Self::find_session), but a token takes a session over that runs as the Kafka
    /// user of its name alone. It needs the same ACLs as for doing that with a subscribe.
    ///
    /// # Errors
    /// Those of `find_session`.
    pub async fn find_or_adopt_session(
        &self,
        id: &ConsumerId,
        deadline: Deadline,
        request: &mut RoutedRequest,
    ) -> Result<Located<LocalSession>, Error> {
        match self.find_session(id, deadline, request).await {
            Err(Error::ConsumerNotFound) => {}
            found => return found,
        }
        let known = self.core.registry.lookup(id);
        if !known.is_some_and(|session| can_adopt(&session, request.caller())) {
            return Err(Error::ConsumerNotFound);
        }
        // Boxed, because the future would enlarge that of every request.
        Box::pin(self.adopt(id, deadline, request)).await
    }

    async fn adopt(
        &self,
        id: &ConsumerId,
        deadline: Deadline,
        request: &mut RoutedRequest,
    ) -> Result<Located<LocalSession>, Error> {
        let session = match located(locate(&self.core, id, deadline, request, None).await)? {
            Located::Here(session) => session,
            Located::At(owner) => return Ok(Located::At(owner)),
        };
        let caller = request.caller();
        // Another request may have adopted it meanwhile.
        if can_adopt(session.entry(), caller) {
            let changed = self.change_user(&session, caller, deadline).await;
            changed.map_err(|error| match error {
                SessionError::Kafka(KafkaError::AccessDenied(_)) => Error::ConsumerNotFound,
                // The client's own request has not begun, so it can try again.
                _ => Error::OwnerUnavailable,
            })?;
        }
        self.find_session(id, deadline, request).await
    }

    async fn change_user(
        &self,
        session: &LocalSession,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(), SessionError> {
        let mut spec = session.entry().spec.clone();
        let admin = Admin {
            kafka: &self.core.host.kafka,
            identity: caller.kafka_identity(),
            deadline,
        };
        admin
            .require_group_acl(&spec.group_id, GroupAcl::Read)
            .await?;
        spec.update_roles(caller.principal());
        spec.kafka_user = caller.kafka_user().cloned();
        self.resubscribe(session, spec, deadline).await
    }
}

/// A manually assigned session is left out, because the change of its user would end its assignment.
fn can_adopt(session: &Session, caller: &Caller) -> bool {
    let Some(principal) = caller.principal() else {
        return false;
    };
    let user_of_name = kafka_user_of_login(&Principal::named(principal.name.clone()));
    user_of_name.is_some()
        && session.spec.kafka_user == user_of_name
        && caller.kafka_user() != user_of_name.as_ref()
        && session.is_active()
        && session.mode == AssignmentMode::Subscribed
}
