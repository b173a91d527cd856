//! Serves the API of Confluent's REST Proxy, which Strimzi's bridge and Karapace also have.
//!
//! ```text
//! metadata.rs   v2: brokers, topics, partitions and their offsets
//! produce.rs    v2: writes records
//! instances.rs  v2: creates and deletes consumer instances, and chooses what they read
//! consume.rs    v2: polls an instance, and seeks
//! commit.rs     v2: commits the offsets of an instance
//! resources.rs  v3: clusters, topics, consumer groups and their lag
//! replicas.rs   v3: the replicas, reassignments and offsets of partitions
//! topic_changes.rs  v3: creates and deletes topics, and adds partitions
//! configs.rs    v3: reads and changes the settings of topics and brokers
//! acls.rs       v3: lists, creates and deletes Kafka's ACLs
//! cluster_admin.rs  v3: who may read and change ACLs and the settings of brokers
//! cluster.rs    v3: the cluster of a path, and the links in responses
//! records.rs    v3: writes records, also as a stream
//! batch.rs      v3: writes the records of `records:batch`
//! writing.rs    converts and sends the records of both versions
//! source.rs     registers the schemas that their requests bring
//! input.rs      media types, paths and bodies, parsed as leniently as those servers do
//! errors.rs     the body, the number and the status of an error
//! strimzi.rs    v2: where the errors of Strimzi's bridge differ
//! karapace.rs   v2: where those of Karapace differ
//! ```
//! The OpenAPI document leaves these routes out: Confluent's describes them, and
//! `docs/reference/rest-proxy.md` lists them.

mod acls;
mod batch;
mod cluster;
mod cluster_admin;
mod commit;
mod configs;
mod consume;
mod errors;
mod input;
mod instances;
mod karapace;
mod metadata;
mod produce;
mod records;
mod replicas;
mod resources;
mod source;
mod strimzi;
#[cfg(test)]
mod tests;
mod topic_changes;
mod writing;

use sluice_types::RestServer;

use crate::prelude::*;

macro_rules! instance {
    ($rest:literal) => {
        concat!("/consumers/{group}/instances/{instance}", $rest)
    };
}

macro_rules! cluster {
    ($rest:literal) => {
        concat!("/v3/clusters/{cluster}", $rest)
    };
}

use records::serve_records;

const V2_TYPE: &str = "application/vnd.kafka.v2+json";

const DIALECT: Dialect = Dialect {
    request_types: input::MEDIA_TYPES,
    media_type: V2_TYPE,
    accepted_type: input::accepted_type,
    error_type: V2_TYPE,
    error_body: errors::body,
    error_status: errors::status,
    correct_path: input::correct_path,
    is_preferred: |headers, state| {
        state.config.rest_proxy.default_api
            || input::accepted_type(headers).is_some_and(|it| it != JSON)
    },
    configured: |_| None,
};

static STRIMZI: Dialect = Dialect {
    error_body: strimzi::body,
    error_status: strimzi::status,
    ..DIALECT
};

static KARAPACE: Dialect = Dialect {
    error_body: karapace::body,
    error_status: karapace::status,
    ..DIALECT
};

pub(crate) static V2: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    tag: "REST Proxy v2",
    dialect: &Dialect {
        configured: |state| match state.config.rest_proxy.effective_server() {
            RestServer::Confluent => None,
            RestServer::Strimzi => Some(&STRIMZI),
            RestServer::Karapace => Some(&KARAPACE),
        },
        ..DIALECT
    },
    routes: &V2_ROUTES,
};

pub(crate) static V3: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    tag: "REST Proxy v3",
    dialect: &Dialect {
        media_type: JSON,
        error_type: JSON,
        error_body: errors::v3_body,
        error_status: errors::v3_status,
        ..DIALECT
    },
    routes: &V3_ROUTES,
};

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[
    PeerRoute::call::<instances::Create>(),
    PeerRoute::call::<instances::Subscribe>(),
    PeerRoute::call::<instances::GetSubscription>(),
    PeerRoute::call::<instances::Assign>(),
    PeerRoute::call::<instances::GetAssignment>(),
    PeerRoute::call::<consume::PollRecords>(),
    PeerRoute::call::<commit::SentOffsets>(),
    PeerRoute::call::<commit::GetCommitted>(),
    PeerRoute::call::<consume::SeekWhenAssigned>(),
];

#[rustfmt::skip]
static V2_ROUTES: [&sluice_http::route::Route; 24] = [
    operation!(GET "/", Read View, serve_here(metadata::root), access: Public),
    operation!(GET "/brokers", Read View, serve_here(metadata::brokers)),
    operation!(GET "/topics", Read View, serve_here(metadata::topics)),
    operation!(GET "/topics/{topic}", Read View, serve_here(metadata::topic)),
    operation!(GET "/topics/{topic}/partitions", Read View, serve_here(metadata::partitions)),
    operation!(GET "/topics/{topic}/partitions/{partition}", Read View, serve_here(metadata::partition)),
    operation!(GET "/topics/{topic}/partitions/{partition}/offsets", Read View, serve_here(metadata::offsets)),
    operation!(POST "/topics/{topic}", WriteOnce Produce, serve_write(produce::produce), when_busy: Refuse(Write)),
    operation!(POST "/topics/{topic}/partitions/{partition}", WriteOnce Produce, serve_write(produce::produce), when_busy: Refuse(Write)),
    operation!(POST "/admin/topics", WriteOnce CreateTopic, serve_here(topic_changes::create_topic)),
    operation!(POST "/consumers/{group}", Subscribe, instances::Create => instances::create),
    operation!(DELETE instance!(""), Delete, crate::sessions::Delete => instances::delete),
    operation!(GET instance!("/subscription"), View, instances::GetSubscription => instances::subscription),
    operation!(POST instance!("/subscription"), Subscribe, instances::Subscribe => instances::subscribe),
    operation!(DELETE instance!("/subscription"), Subscribe, instances::Subscribe => instances::unsubscribe),
    operation!(GET instance!("/assignments"), View, instances::GetAssignment => instances::assignment),
    operation!(POST instance!("/assignments"), Assign, instances::Assign => instances::assign),
    operation!(GET instance!("/records"), Consume, consume::PollRecords => consume::poll),
    operation!(GET instance!("/offsets"), View, commit::GetCommitted => commit::committed),
    operation!(POST instance!("/offsets"), Commit, commit::SentOffsets => commit::commit),
    operation!(POST instance!("/positions"), Seek, consume::SeekWhenAssigned => consume::seek),
    operation!(POST instance!("/positions/beginning"), Seek, consume::SeekWhenAssigned => consume::seek_to_beginning),
    operation!(POST instance!("/positions/end"), Seek, consume::SeekWhenAssigned => consume::seek_to_end),
    operation!(GET instance!("/topics/{topic}"), Read View, serve_here(errors::v1_read)),
];

#[rustfmt::skip]
static V3_ROUTES: [&sluice_http::route::Route; 56] = [
    operation!(GET "/v3/clusters", Read View, serve_here(resources::clusters)),
    operation!(GET cluster!(""), Read View, serve_here(resources::clusters)),
    operation!(GET cluster!("/brokers"), Read View, serve_here(resources::brokers)),
    operation!(GET cluster!("/brokers/{broker}"), Read View, serve_here(resources::brokers)),
    operation!(GET cluster!("/topics"), Read View, serve_here(resources::topics)),
    operation!(POST cluster!("/topics"), WriteOnce CreateTopic, serve_here(topic_changes::create_topic)),
    operation!(GET cluster!("/topics/{topic}"), Read View, serve_here(resources::topics)),
    operation!(DELETE cluster!("/topics/{topic}"), WriteOnce DeleteTopic, serve_here(topic_changes::delete_topic)),
    operation!(GET cluster!("/topics/{topic}/partitions"), Read View, serve_here(resources::partitions)),
    operation!(GET cluster!("/topics/{topic}/partitions/{partition}"), Read View, serve_here(resources::partitions)),
    operation!(POST cluster!("/topics/{topic}/records"), WriteOnce Produce, serve_records(), when_busy: Refuse(Write)),
    operation!(POST cluster!("/topics/{topic}/records:batch"), WriteOnce Produce, serve_write(batch::produce), when_busy: Refuse(Write)),
    operation!(GET cluster!("/consumer-groups"), Read View, serve_here(resources::groups)),
    operation!(GET cluster!("/consumer-groups/{group}"), Read View, serve_here(resources::groups)),
    operation!(GET cluster!("/consumer-groups/{group}/consumers"), Read View, serve_here(resources::consumers)),
    operation!(GET cluster!("/consumer-groups/{group}/consumers/{consumer}"), Read View, serve_here(resources::consumers)),
    operation!(GET cluster!("/consumer-groups/{group}/lags"), Read View, serve_here(resources::lags)),
    operation!(GET cluster!("/consumer-groups/{group}/lags/{topic}/partitions/{partition}"), Read View, serve_here(resources::lags)),
    operation!(GET cluster!("/consumer-groups/{group}/lag-summary"), Read View, serve_here(resources::lag_summary)),
    operation!(PATCH cluster!("/topics/{topic}"), Write ChangeTopic, serve_here(topic_changes::add_partitions)),
    operation!(GET cluster!("/consumer-groups/{group}/consumers/{consumer}/assignments"), Read View, serve_here(resources::assignments)),
    operation!(GET cluster!("/consumer-groups/{group}/consumers/{consumer}/assignments/{topic}/partitions/{partition}"), Read View, serve_here(resources::assignments)),
    operation!(GET cluster!("/topics/{topic}/partitions/{partition}/offset"), Read View, serve_here(replicas::offsets)),
    operation!(GET cluster!("/topics/{topic}/partitions/{partition}/replicas"), Read View, serve_here(replicas::of_partition)),
    operation!(GET cluster!("/topics/{topic}/partitions/{partition}/replicas/{broker}"), Read View, serve_here(replicas::of_partition)),
    operation!(GET cluster!("/brokers/{broker}/partition-replicas"), Read View, serve_here(replicas::of_broker)),
    operation!(GET cluster!("/topics/-/partitions/-/reassignment"), Read View, serve_here(replicas::reassignments)),
    operation!(GET cluster!("/topics/{topic}/partitions/-/reassignment"), Read View, serve_here(replicas::reassignments)),
    operation!(GET cluster!("/topics/{topic}/partitions/{partition}/reassignment"), Read View, serve_here(replicas::reassignments)),
    operation!(GET cluster!("/topics/-/configs"), Read View, serve_here(configs::of_topics)),
    operation!(POST cluster!("/topics/-/configs:alter"), Write ChangeTopic, serve_here(configs::alter_topics)),
    operation!(GET cluster!("/brokers/-/configs"), Read View, serve_here(configs::of_brokers)),
    operation!(GET cluster!("/topics/{topic}/configs"), Read View, serve_here(configs::of_topics)),
    operation!(GET cluster!("/topics/{topic}/configs/{config}"), Read View, serve_here(configs::of_topics)),
    operation!(PUT cluster!("/topics/{topic}/configs/{config}"), Write ChangeTopic, serve_here(configs::alter_topic)),
    operation!(DELETE cluster!("/topics/{topic}/configs/{config}"), Write ChangeTopic, serve_here(configs::alter_topic)),
    operation!(POST cluster!("/topics/{topic}/configs:alter"), Write ChangeTopic, serve_here(configs::alter_topic)),
    operation!(GET cluster!("/brokers/{broker}/configs"), Read View, serve_here(configs::of_brokers)),
    operation!(GET cluster!("/brokers/{broker}/configs/{config}"), Read View, serve_here(configs::of_brokers)),
    operation!(PUT cluster!("/brokers/{broker}/configs/{config}"), Write ChangeBroker, serve_here(configs::alter_brokers)),
    operation!(DELETE cluster!("/brokers/{broker}/configs/{config}"), Write ChangeBroker, serve_here(configs::alter_brokers)),
    operation!(POST cluster!("/brokers/{broker}/configs:alter"), Write ChangeBroker, serve_here(configs::alter_brokers)),
    operation!(GET cluster!("/broker-configs"), Read View, serve_here(configs::of_cluster)),
    operation!(GET cluster!("/broker-configs/{config}"), Read View, serve_here(configs::of_cluster)),
    operation!(PUT cluster!("/broker-configs/{config}"), Write ChangeBroker, serve_here(configs::alter_brokers)),
    operation!(DELETE cluster!("/broker-configs/{config}"), Write ChangeBroker, serve_here(configs::alter_brokers)),
    operation!(POST cluster!("/broker-configs:alter"), Write ChangeBroker, serve_here(configs::alter_brokers)),
    operation!(GET cluster!("/acls"), Read View, serve_here(acls::list)),
    operation!(POST cluster!("/acls"), Write CreateAcls, serve_here(acls::create)),
    operation!(POST cluster!("/acls:batch"), Write CreateAcls, serve_here(acls::create_batch)),
    operation!(DELETE cluster!("/acls"), Write DeleteAcls, serve_here(acls::delete)),
    operation!(GET "/v3/{rest:.*}", Read View, serve_here(errors::left_out)),
    operation!(POST "/v3/{rest:.*}", Read View, serve_here(errors::left_out)),
    operation!(PUT "/v3/{rest:.*}", Read View, serve_here(errors::left_out)),
    operation!(PATCH "/v3/{rest:.*}", Read View, serve_here(errors::left_out)),
    operation!(DELETE "/v3/{rest:.*}", Read View, serve_here(errors::left_out)),
];
