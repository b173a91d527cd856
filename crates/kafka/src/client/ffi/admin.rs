//! Describes consumer groups, deletes groups and records, and has what all admin
//! requests share. All functions *block*.

use std::ptr;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_admin_op_t as Op;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{ClientContext, TopicPartitionList, bindings as sys};

use super::conversion::{borrow_array, copy_list, copy_text, error_code};
use super::writer_offsets::{admin_request, c_string};
use crate::admin::{GroupDescription, MemberDescription};

/// An error, with the broker's explanation if there is one.
pub(crate) type Refusal = (Code, String);

pub(super) fn unexplained(code: Code) -> Refusal {
    (code, code.to_string())
}

/// Borrows an array whose length `get` returns in its argument.
///
/// # Safety
/// `get` returns so many items, which are valid during `'a`.
pub(super) unsafe fn items<'a, T>(get: impl FnOnce(&mut usize) -> *mut T) -> &'a [T] {
    let mut count = 0;
    let start = get(&mut count);
    // SAFETY: as promised by the caller.
    unsafe { borrow_array(start, count) }
}

/// # Safety
/// `error` is valid or null.
pub(super) unsafe fn check_error(error: *const sys::rd_kafka_error_t) -> Result<(), Refusal> {
    // SAFETY: as promised by the caller. Both functions accept null.
    unsafe {
        let reason = copy_text(sys::rd_kafka_error_string(error));
        error_code(sys::rd_kafka_error_code(error)).map_or(Ok(()), |code| Err((code, reason)))
    }
}

/// # Safety
/// `options` are valid, and those of a request that Kafka can validate.
pub(super) unsafe fn set_validate_only(options: *mut sys::rd_kafka_AdminOptions_t, is_on: bool) {
    // SAFETY: as promised by the caller.
    unsafe {
        sys::rd_kafka_AdminOptions_set_validate_only(options, is_on.into(), ptr::null_mut(), 0);
    }
}

/// Deletes the records before these offsets.
pub(crate) fn delete_records<C: ClientContext>(
    client: &Client<C>,
    before: &TopicPartitionList,
    wait: Duration,
) -> Result<(), Code> {
    // SAFETY: the request copies the list, is copied by the call, and is destroyed once. A
    // successful event has a result.
    unsafe {
        let mut asked = sys::rd_kafka_DeleteRecords_new(before.ptr());
        let send = |options: *mut _, queue| {
            sys::rd_kafka_DeleteRecords(client.native_ptr(), &mut asked, 1, options, queue);
        };
        let result = admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_DELETERECORDS,
            wait,
            send,
            |event| {
                let result = sys::rd_kafka_event_DeleteRecords_result(event);
                let partitions = copy_list(sys::rd_kafka_DeleteRecords_result_offsets(result));
                partitions
                    .iter()
                    .find_map(|it| it.error)
                    .map_or(Ok(()), Err)
            },
        );
        sys::rd_kafka_DeleteRecords_destroy(asked);
        result
    }
}

pub(crate) fn delete_group<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    wait: Duration,
) -> Result<(), Code> {
    let group = c_string(group)?;
    // SAFETY: the request copies the name, is copied by the call, and is destroyed once. A
    // successful event has a result for the one group, whose error can be null.
    unsafe {
        let mut asked = sys::rd_kafka_DeleteGroup_new(group.as_ptr());
        let send = |options: *mut _, queue| {
            sys::rd_kafka_DeleteGroups(client.native_ptr(), &mut asked, 1, options, queue);
        };
        let result = admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_DELETEGROUPS,
            wait,
            send,
            |event| {
                let result = sys::rd_kafka_event_DeleteGroups_result(event);
                let groups = sys::rd_kafka_DeleteGroups_result_groups(result, &mut 0);
                let error = sys::rd_kafka_group_result_error(*groups);
                error_code(sys::rd_kafka_error_code(error)).map_or(Ok(()), Err)
            },
        );
        sys::rd_kafka_DeleteGroup_destroy(asked);
        result
    }
}

/// Returns the ids of all consumer groups. It fails if one broker does.
pub(crate) fn list_groups<C: ClientContext>(
    client: &Client<C>,
    wait: Duration,
) -> Result<Vec<String>, Code> {
    // SAFETY: the client lives through the call. A successful event has a result.
    unsafe {
        let send = |options: *mut _, queue| {
            sys::rd_kafka_ListConsumerGroups(client.native_ptr(), options, queue);
        };
        admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS,
            wait,
            send,
            |event| {
                let result = sys::rd_kafka_event_ListConsumerGroups_result(event);
                for error in
                    items(|count| sys::rd_kafka_ListConsumerGroups_result_errors(result, count))
                {
                    error_code(sys::rd_kafka_error_code(*error)).map_or(Ok(()), Err)?;
                }
                let groups =
                    items(|count| sys::rd_kafka_ListConsumerGroups_result_valid(result, count));
                let id = |group: &*const _| {
                    copy_text(sys::rd_kafka_ConsumerGroupListing_group_id(*group))
                };
                Ok(groups.iter().map(id).collect())
            },
        )
    }
}

/// Describes different groups, at least one.
pub(crate) fn describe_groups<C: ClientContext>(
    client: &Client<C>,
    ids: &[&str],
    wait: Duration,
) -> Result<Vec<Result<GroupDescription, Code>>, Code> {
    let ids = ids
        .iter()
        .map(|id| c_string(id))
        .collect::<Result<Vec<_>, _>>()?;
    let mut names: Vec<_> = ids.iter().map(|id| id.as_ptr()).collect();
    // SAFETY: the call copies the names. A successful event has a result.
    unsafe {
        let send = |options: *mut _, queue| {
            sys::rd_kafka_DescribeConsumerGroups(
                client.native_ptr(),
                names.as_mut_ptr(),
                ids.len(),
                options,
                queue,
            );
        };
        admin_request(
            client,
            Op::RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS,
            wait,
            send,
            |event| {
                let result = sys::rd_kafka_event_DescribeConsumerGroups_result(event);
                let groups = items(|count| {
                    sys::rd_kafka_DescribeConsumerGroups_result_groups(result, count)
                });
                Ok(groups.iter().map(|group| copy_group(*group)).collect())
            },
        )
    }
}

/// # Safety
/// `group` is valid.
unsafe fn copy_group(
    group: *const sys::rd_kafka_ConsumerGroupDescription_t,
) -> Result<GroupDescription, Code> {
    // SAFETY: a valid group has as many members as it says, each with an assignment. Its texts, its
    // error and its coordinator can be null.
    unsafe {
        let error = sys::rd_kafka_ConsumerGroupDescription_error(group);
        error_code(sys::rd_kafka_error_code(error)).map_or(Ok(()), Err)?;
        let member = |index| {
            let member = sys::rd_kafka_ConsumerGroupDescription_member(group, index);
            let assignment = sys::rd_kafka_MemberDescription_assignment(member);
            let partitions = copy_list(sys::rd_kafka_MemberAssignment_partitions(assignment));
            let instance_id = copy_text(sys::rd_kafka_MemberDescription_group_instance_id(member));
            MemberDescription {
                member_id: copy_text(sys::rd_kafka_MemberDescription_consumer_id(member)),
                instance_id: Some(instance_id).filter(|id| !id.is_empty()),
                client_id: copy_text(sys::rd_kafka_MemberDescription_client_id(member)),
                host: copy_text(sys::rd_kafka_MemberDescription_host(member)),
                partitions: partitions.into_iter().map(|listed| listed.at).collect(),
            }
        };
        let state = sys::rd_kafka_ConsumerGroupDescription_state(group);
        let protocol = sys::rd_kafka_ConsumerGroupDescription_type(group);
        let coordinator = sys::rd_kafka_ConsumerGroupDescription_coordinator(group);
        Ok(GroupDescription {
            id: copy_text(sys::rd_kafka_ConsumerGroupDescription_group_id(group)),
            state: copy_text(sys::rd_kafka_consumer_group_state_name(state)),
            is_simple: sys::rd_kafka_ConsumerGroupDescription_is_simple_consumer_group(group) != 0,
            protocol: copy_text(sys::rd_kafka_consumer_group_type_name(protocol)),
            assignor: copy_text(sys::rd_kafka_ConsumerGroupDescription_partition_assignor(
                group,
            )),
            coordinator: (!coordinator.is_null()).then(|| sys::rd_kafka_Node_id(coordinator)),
            members: (0..sys::rd_kafka_ConsumerGroupDescription_member_count(group))
                .map(member)
                .collect(),
        })
    }
}
