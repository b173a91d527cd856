//! Manages the ACLs of users of the SASL listener.

use futures::future::try_join_all;
use kacrab_protocol::generated::create_acls_request::{AclCreation, CreateAclsRequestData};
use kacrab_protocol::generated::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequestData};
use kacrab_protocol::generated::describe_acls_request::DescribeAclsRequestData;

use super::kafka::{REQUEST_TIMEOUT, TestKafka};
use super::raw_request::{send_raw, text};
use crate::{Error, wait};

// The numbers of Kafka's `ResourceType`, `PatternType` and `AclPermissionType`.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const TRANSACTIONAL_ID: i8 = 5;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALLOW: i8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic(&'a str),
    /// All topics whose names have this prefix.
    TopicsWithPrefix(&'a str),
    /// The consumer group with this id.
    Group(&'a str),
    /// All consumer groups whose ids have this prefix.
    GroupsWithPrefix(&'a str),
    /// All transactional ids with this prefix.
    TransactionalIdsWithPrefix(&'a str),
}

/// Names the operation that an ACL allows, with its number in Kafka's protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AclOperation {
    All = 2,
    /// Reading a topic, or being a member of a group.
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    /// Seeing that the resource exists. `Read` and `Write` include this.
    Describe = 8,
    DescribeConfigs = 10,
    AlterConfigs = 11,
}

impl TestKafka {
    /// Allows `user` to perform `operations` on `resource`, and waits until all brokers know this.
    ///
    /// # Errors
    /// If Kafka refuses, for example because it runs without
    /// [`sasl`](super::TestKafkaBuilder::sasl).
    pub async fn allow(
        &self,
        user: &str,
        operations: &[AclOperation],
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        let what = format!("allow {user} {operations:?} on {resource:?}");
        let acls = acls(user, operations, resource);
        let request = CreateAclsRequestData::default().with_creations(acls.clone());
        send_raw(self.first_address(), &what, &request).await?;
        self.wait_for_acls(what, &acls, true).await
    }

    /// Removes permissions that [`allow`](Self::allow) has granted, and waits until all brokers
    /// know this.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn revoke(
        &self,
        user: &str,
        operations: &[AclOperation],
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        let what = format!("revoke {operations:?} on {resource:?} from {user}");
        let acls = acls(user, operations, resource);
        let filters = acls.iter().map(deletion).collect();
        let request = DeleteAclsRequestData::default().with_filters(filters);
        send_raw(self.first_address(), &what, &request).await?;
        self.wait_for_acls(what, &acls, false).await
    }

    /// Waits until each broker has all of these ACLs, or none of them. The controller confirms a
    /// change before the brokers have applied it. A broker answers `DescribeAcls` from the ACLs
    /// that it applies.
    async fn wait_for_acls(
        &self,
        what: String,
        acls: &[AclCreation],
        exist: bool,
    ) -> Result<(), Error> {
        let requests: Vec<_> = acls.iter().map(description).collect();
        let is_applied = async || {
            let mut responses = Vec::new();
            for address in self.bootstrap().split(',') {
                responses.extend(requests.iter().map(|it| send_raw(address, &what, it)));
            }
            let responses = try_join_all(responses).await;
            responses.is_ok_and(|all| all.iter().all(|it| it.resources.is_empty() != exist))
        };
        let applied = wait::wait_for(REQUEST_TIMEOUT, is_applied).await;
        applied.ok_or(Error::Timeout {
            what,
            deadline: REQUEST_TIMEOUT,
        })
    }
}

fn acls(user: &str, operations: &[AclOperation], resource: Resource<'_>) -> Vec<AclCreation> {
    let (resource_type, pattern_type, name) = match resource {
        Resource::Topic(name) => (TOPIC, LITERAL, name),
        Resource::TopicsWithPrefix(prefix) => (TOPIC, PREFIXED, prefix),
        Resource::Group(name) => (GROUP, LITERAL, name),
        Resource::GroupsWithPrefix(prefix) => (GROUP, PREFIXED, prefix),
        Resource::TransactionalIdsWithPrefix(prefix) => (TRANSACTIONAL_ID, PREFIXED, prefix),
    };
    let acl = |operation: &AclOperation| {
        AclCreation::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_resource_pattern_type(pattern_type)
            .with_principal(text(format!("User:{user}")))
            .with_host(text("*"))
            .with_operation(*operation as i8)
            .with_permission_type(ALLOW)
    };
    operations.iter().map(acl).collect()
}

/// Returns the filter that deletes only this ACL.
fn deletion(acl: &AclCreation) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(acl.resource_type)
        .with_resource_name_filter(Some(acl.resource_name.clone()))
        .with_pattern_type_filter(acl.resource_pattern_type)
        .with_principal_filter(Some(acl.principal.clone()))
        .with_host_filter(Some(acl.host.clone()))
        .with_operation(acl.operation)
        .with_permission_type(acl.permission_type)
}

/// Returns the request that finds only this ACL.
fn description(acl: &AclCreation) -> DescribeAclsRequestData {
    DescribeAclsRequestData::default()
        .with_resource_type_filter(acl.resource_type)
        .with_resource_name_filter(Some(acl.resource_name.clone()))
        .with_pattern_type_filter(acl.resource_pattern_type)
        .with_principal_filter(Some(acl.principal.clone()))
        .with_host_filter(Some(acl.host.clone()))
        .with_operation(acl.operation)
        .with_permission_type(acl.permission_type)
}
