//! Asks Kafka for the members of a consumer group.

use std::ffi::CString;
use std::time::Duration;

use rdkafka::bindings as sys;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::conversion::{copy_list, copy_text, error_code};
use super::writer_offsets::admin_request;
use crate::client::offset_lookup::to_topic_partition;
use crate::groups::Member;

/// *Blocking.* Returns the members of a group; none if there is no such group.
pub(crate) fn group_members<C: rdkafka::ClientContext>(
    client: &rdkafka::client::Client<C>,
    group: &str,
    wait: Duration,
) -> Result<Vec<Member>, Code> {
    let group = CString::new(group).map_err(|_| Code::InvalidArgument)?;
    let op = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS;
    // SAFETY: the request copies the name. A successful event has a description of the one group,
    // with as many members as it says. Their texts and lists are null or valid, and are copied.
    unsafe {
        let send = |options: *mut _, queue| {
            let (rk, mut name) = (client.native_ptr(), group.as_ptr());
            sys::rd_kafka_DescribeConsumerGroups(rk, &mut name, 1, options, queue);
        };
        admin_request(client, op, wait, send, |event| {
            let result = sys::rd_kafka_event_DescribeConsumerGroups_result(event);
            let group = *sys::rd_kafka_DescribeConsumerGroups_result_groups(result, &mut 0);
            let error = sys::rd_kafka_ConsumerGroupDescription_error(group);
            match error_code(sys::rd_kafka_error_code(error)) {
                Some(Code::GroupIdNotFound) => return Ok(Vec::new()),
                Some(code) => return Err(code),
                None => {}
            }
            let count = sys::rd_kafka_ConsumerGroupDescription_member_count(group);
            let members = (0..count).map(|index| {
                let member = sys::rd_kafka_ConsumerGroupDescription_member(group, index);
                let instance = copy_text(sys::rd_kafka_MemberDescription_group_instance_id(member));
                let assignment = sys::rd_kafka_MemberDescription_assignment(member);
                let partitions = copy_list(sys::rd_kafka_MemberAssignment_partitions(assignment));
                Member {
                    member_id: copy_text(sys::rd_kafka_MemberDescription_consumer_id(member)),
                    instance_id: Some(instance).filter(|id| !id.is_empty()),
                    client_id: copy_text(sys::rd_kafka_MemberDescription_client_id(member)),
                    host: copy_text(sys::rd_kafka_MemberDescription_host(member)),
                    partitions: partitions.iter().filter_map(to_topic_partition).collect(),
                }
            });
            Ok(members.collect())
        })
    }
}
