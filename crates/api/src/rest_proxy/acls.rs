//! Lists, creates and deletes Kafka's ACLs, in version 3.

use std::fmt::Display;
use std::str::FromStr;

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderValue, LOCATION};
use serde::de::IgnoredAny;
use sluice_kafka::admin::{
    Acl, AclFilter, AclOperation, AclPattern, AclPermission, AclResource, MetadataScope,
};

use super::cluster::Cluster;
use super::cluster_admin::{ClusterChange, ClusterQuery, own_admin};
use super::input::{Bounded, Lenient, query_parameter};
use crate::prelude::*;

#[derive(Deserialize)]
pub(super) struct NewAcl {
    resource_type: Lenient<AclResource>,
    resource_name: String,
    pattern_type: Lenient<AclPattern>,
    principal: String,
    host: String,
    operation: Lenient<AclOperation>,
    permission: Lenient<AclPermission>,
}

impl From<NewAcl> for Acl {
    fn from(sent: NewAcl) -> Self {
        Self {
            resource: sent.resource_type.0,
            name: sent.resource_name,
            pattern: sent.pattern_type.0,
            principal: sent.principal,
            host: sent.host,
            operation: sent.operation.0,
            permission: sent.permission.0,
        }
    }
}

#[derive(Deserialize)]
pub(super) struct NewAcls {
    data: Bounded<NewAcl>,
}

/// Returns the members of an ACL or of a filter.
fn members<Text: Serialize>(acl: &Acl<Text>) -> Value {
    json!({
        "resource_type": acl.resource.to_string(),
        "resource_name": acl.name,
        "pattern_type": acl.pattern.to_string(),
        "principal": acl.principal,
        "host": acl.host,
        "operation": acl.operation.to_string(),
        "permission": acl.permission.to_string(),
    })
}

/// Returns the path that finds an ACL, or those of a filter.
fn path_of<Text: Serialize>(acl: &Acl<Text>) -> String {
    let members = members(acl);
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in members.as_object().into_iter().flatten() {
        query.append_pair(name, value.as_str().unwrap_or_default());
    }
    format!("/acls?{}", query.finish())
}

fn describe(cluster: &Cluster<'_>, acl: &Acl) -> Value {
    let mut described = cluster.resource("Acl", &path_of(acl), members(acl));
    described["metadata"]["resource_name"] = Value::Null;
    described
}

/// Reads the filter in the query. So that a forgotten parameter cannot delete all ACLs, a deletion
/// must name every choice, if only as `ANY`.
fn read_filter(request: &RequestContext, is_deletion: bool) -> Result<AclFilter, Problem> {
    fn choice<T: FromStr<Err: Display>>(
        request: &RequestContext,
        name: &str,
        default: Option<T>,
    ) -> Result<T, Problem> {
        let chosen = query_parameter(request, name)?.or(default);
        chosen.ok_or_else(|| invalid_field(name, "is required to delete ACLs, and can be ANY"))
    }
    let has_defaults = !is_deletion;
    Ok(AclFilter {
        resource: choice(
            request,
            "resource_type",
            has_defaults.then_some(AclResource::Any),
        )?,
        name: query_parameter(request, "resource_name")?,
        pattern: choice(
            request,
            "pattern_type",
            has_defaults.then_some(AclPattern::Any),
        )?,
        principal: query_parameter(request, "principal")?,
        host: query_parameter(request, "host")?,
        operation: choice(
            request,
            "operation",
            has_defaults.then_some(AclOperation::Any),
        )?,
        permission: choice(
            request,
            "permission",
            has_defaults.then_some(AclPermission::Any),
        )?,
    })
}

pub(super) async fn list(request: &RequestContext, _: ClusterQuery) -> Result<Reply, Problem> {
    let filter = read_filter(request, false)?;
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let acls = request.admin().list_acls(&filter).await?;
    let items = acls.iter().map(|acl| describe(&cluster, acl));
    cluster.list("Acl", &path_of(&filter), items)
}

pub(super) async fn create(
    request: &RequestContext,
    input: ClusterChange<NewAcl>,
) -> Result<Reply, Problem> {
    let acl = Acl::from(input.body);
    let path = path_of(&acl);
    let cluster = create_all(request, vec![acl]).await?;
    let reply = Reply::no_content().with_status(StatusCode::CREATED);
    Ok(
        match HeaderValue::try_from(format!("{}{path}", cluster.url)) {
            Ok(location) => reply.header(LOCATION, location),
            Err(_) => reply,
        },
    )
}

pub(super) async fn create_batch(
    request: &RequestContext,
    input: ClusterChange<NewAcls>,
) -> Result<Reply, Problem> {
    let acls = input.body.data.0.into_iter().map(Acl::from);
    create_all(request, acls.collect()).await?;
    Ok(Reply::no_content().with_status(StatusCode::CREATED))
}

async fn create_all(request: &RequestContext, acls: Vec<Acl>) -> Result<Cluster<'_>, Problem> {
    request.note_change(|| acls.iter().map(members).collect());
    let admin = own_admin(request)?;
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    admin.create_acls(acls).await?;
    Ok(cluster)
}

pub(super) async fn delete(
    request: &RequestContext,
    _: ClusterChange<IgnoredAny>,
) -> Result<Reply, Problem> {
    let admin = own_admin(request)?;
    let filter = read_filter(request, true)?;
    request.note_change(|| members(&filter));
    let cluster = Cluster::find(request, MetadataScope::NoTopics).await?;
    let deleted = admin.delete_acls(filter).await?;
    let data: Value = deleted.iter().map(|acl| describe(&cluster, acl)).collect();
    Reply::json(&json!({"data": data}))
}
