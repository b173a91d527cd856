//! Decides who may read and change Kafka's ACLs and the settings of brokers.
//!
//! They concern all teams, so a role needs the right `admin`. A change is also made only as the caller's
//! own Kafka user. Otherwise, the node's user would need the power to give anybody any ACL, and every
//! operator of Sluice would have it.

use serde::de::DeserializeOwned;
use sluice_kafka::admin::Admin;
use sluice_types::AdminRight;

use super::input::read;
use crate::prelude::*;

/// The right that the caller's roles must have. For a Kafka login that no role limits, Kafka decides alone.
pub(super) struct ClusterRight(Option<AdminRight>);

impl ClusterRight {
    pub(super) fn new(request: &RequestContext, right: AdminRight) -> Self {
        Self((!request.caller().is_left_to_acls()).then_some(right))
    }

    pub(super) fn required(&self) -> RequiredRights<'_> {
        RequiredRights {
            admin: self.0,
            ..RequiredRights::default()
        }
    }
}

/// A request that only reads.
pub(super) struct ClusterQuery(ClusterRight);

impl Input for ClusterQuery {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.read_json().await?;
        Ok(Self(ClusterRight::new(request, AdminRight::Read)))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.required()
    }
}

/// A request that changes something, with its body.
pub(super) struct ClusterChange<T> {
    pub(super) body: T,
    right: ClusterRight,
}

impl<T: DeserializeOwned> Input for ClusterChange<T> {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        Ok(Self {
            body: read(request).await?,
            right: ClusterRight::new(request, AdminRight::Write),
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.right.required()
    }
}

/// Returns what makes a change as the caller's own Kafka user.
///
/// # Errors
/// If the caller has none.
pub(super) fn own_admin(request: &RequestContext) -> Result<Admin<'_>, Problem> {
    if request.caller().kafka_user().is_some() {
        return Ok(request.admin());
    }
    let detail = "Sluice changes ACLs and brokers only as the caller's own Kafka user, and you have none: give your role one with the key kafka.";
    Err(Problem::new(Code::KafkaAccessDenied, detail))
}
