//! Lists, creates and deletes Kafka's ACLs.

use std::fmt;
use std::str::FromStr;

use rdkafka::error::RDKafkaErrorCode as Code;

use super::Admin;
use super::changes::{change_error, check_texts};
use crate::Error;
use crate::client::ffi::{self, Request, Response};
use crate::client::{KafkaCluster, NeededAcl};

const DESCRIBE_ACLS: i16 = 29;

/// Defines an enum whose values have their numbers in Kafka's protocol, and their names in its tools.
macro_rules! protocol_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $number:literal $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            /// A value that a later Kafka has added.
            Unknown = 0,
            /// In a filter, matches every value.
            Any = 1,
            $($variant = $number,)+
        }

        impl $name {
            /// The values that can be parsed.
            pub const KNOWN: &[Self] = &[Self::Any, $(Self::$variant),+];

            pub(crate) fn from_number(number: i64) -> Self {
                let found = Self::KNOWN.iter().find(|it| **it as i64 == number);
                found.copied().unwrap_or(Self::Unknown)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    Self::Unknown => "UNKNOWN",
                    Self::Any => "ANY",
                    $(Self::$variant => $text,)+
                })
            }
        }

        impl FromStr for $name {
            type Err = &'static str;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                let mut known = Self::KNOWN.iter().copied();
                let found = known.find(|it| it.to_string().eq_ignore_ascii_case(text));
                found.ok_or(concat!("must be one of ANY" $(, ", ", $text)+))
            }
        }
    };
}

protocol_enum! {
    /// The kind of resource that an ACL is about.
    AclResource {
        Topic = 2 "TOPIC",
        Group = 3 "GROUP",
        Cluster = 4 "CLUSTER",
        TransactionalId = 5 "TRANSACTIONAL_ID",
        DelegationToken = 6 "DELEGATION_TOKEN",
        User = 7 "USER",
    }
}

protocol_enum! {
    /// How the name in an ACL is compared. In a filter, `Match` finds all ACLs that apply to a name.
    AclPattern {
        Match = 2 "MATCH",
        Literal = 3 "LITERAL",
        Prefixed = 4 "PREFIXED",
    }
}

protocol_enum! {
    AclOperation {
        All = 2 "ALL",
        Read = 3 "READ",
        Write = 4 "WRITE",
        Create = 5 "CREATE",
        Delete = 6 "DELETE",
        Alter = 7 "ALTER",
        Describe = 8 "DESCRIBE",
        ClusterAction = 9 "CLUSTER_ACTION",
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        AlterConfigs = 11 "ALTER_CONFIGS",
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        CreateTokens = 13 "CREATE_TOKENS",
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }
}

protocol_enum! {
    AclPermission {
        Deny = 2 "DENY",
        Allow = 3 "ALLOW",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl<Text = String> {
    pub resource: AclResource,
    pub name: Text,
    pub pattern: AclPattern,
    /// Such as `User:alice`.
    pub principal: Text,
    pub host: Text,
    pub operation: AclOperation,
    pub permission: AclPermission,
}

/// Selects ACLs. `None` matches every text.
pub type AclFilter = Acl<Option<String>>;

impl AclFilter {
    fn check_texts(&self) -> Result<(), Error> {
        let texts = [&self.name, &self.principal, &self.host];
        check_texts(texts.into_iter().flatten())
    }
}

impl Admin<'_> {
    /// Returns the ACLs that match, sorted. librdkafka's function is not used, because it reports a
    /// refusal as an empty list.
    ///
    /// # Errors
    /// If Kafka refuses the request or does not respond in time, or the broker is the embedded one.
    pub async fn list_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, Error> {
        self.require_real_broker("list ACLs")?;
        filter.check_texts()?;
        let request = Request::new(DESCRIBE_ACLS, 1)
            .int8(filter.resource as i8)
            .nullable_text(filter.name.as_deref())
            .int8(filter.pattern as i8)
            .nullable_text(filter.principal.as_deref())
            .nullable_text(filter.host.as_deref())
            .int8(filter.operation as i8)
            .int8(filter.permission as i8);
        let needed = NeededAcl::cluster(AclOperation::Describe);
        let listing = self.call_with_acl(None, request, Some(needed), |it| {
            let _throttle_time_ms = it.int32()?;
            let error = it.error()?;
            let reason = it.text()?;
            match error {
                None => read_acls(it).map(Ok),
                Some(Code::SecurityDisabled | Code::InvalidRequest) => {
                    Ok(Err(Error::TopicRefused(reason)))
                }
                Some(code) => Err(code),
            }
        });
        listing.await?
    }

    /// Creates ACLs. One that exists is no error.
    ///
    /// # Errors
    /// [`Error::TopicRefused`], [`Error::OutcomeUnknown`]. The latter also if Kafka refuses only some.
    pub async fn create_acls(&self, acls: Vec<Acl>) -> Result<(), Error> {
        self.require_real_broker("create ACLs")?;
        check_texts(
            acls.iter()
                .flat_map(|it| [&it.name, &it.principal, &it.host]),
        )?;
        if acls.is_empty() {
            return Ok(());
        }
        self.run(move |cluster, deadline| {
            let results = ffi::create_acls(cluster.native(), &acls, deadline.remaining());
            let results = results.map_err(|refusal| acl_change_error(cluster, refusal))?;
            let is_partial = results.iter().any(Result::is_ok);
            match results.into_iter().find_map(Result::err) {
                None => Ok(()),
                Some((_, reason)) if is_partial => Err(Error::OutcomeUnknown(format!(
                    "kafka has created only some of the ACLs: {reason}"
                ))),
                Some(refusal) => Err(acl_change_error(cluster, refusal)),
            }
        })
        .await
    }

    /// Deletes the ACLs that match, and returns them, sorted.
    ///
    /// # Errors
    /// [`Error::TopicRefused`], [`Error::OutcomeUnknown`].
    pub async fn delete_acls(&self, filter: AclFilter) -> Result<Vec<Acl>, Error> {
        self.require_real_broker("delete ACLs")?;
        filter.check_texts()?;
        self.run(move |cluster, deadline| {
            let deleted = ffi::delete_acls(cluster.native(), &filter, deadline.remaining());
            let mut deleted = deleted.map_err(|refusal| acl_change_error(cluster, refusal))?;
            deleted.sort();
            Ok(deleted)
        })
        .await
    }
}

fn acl_change_error(cluster: &KafkaCluster, refusal: ffi::Refusal) -> Error {
    let needed = NeededAcl::cluster(AclOperation::Alter);
    change_error(cluster, "the ACLs", needed, refusal)
}

fn read_acls(response: &mut Response) -> Result<Vec<Acl>, Code> {
    let mut acls = Vec::new();
    for _resource in 0..response.count()? {
        let resource = AclResource::from_number(response.int8()?.into());
        let name = response.text()?;
        let pattern = AclPattern::from_number(response.int8()?.into());
        for _acl in 0..response.count()? {
            acls.push(Acl {
                resource,
                name: name.clone(),
                pattern,
                principal: response.text()?,
                host: response.text()?,
                operation: AclOperation::from_number(response.int8()?.into()),
                permission: AclPermission::from_number(response.int8()?.into()),
            });
        }
    }
    acls.sort();
    Ok(acls)
}
