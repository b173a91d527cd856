//! Creates and deletes ACLs. All functions *block*.

use std::ffi::{CString, c_char};
use std::ptr;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_admin_op_t as Op;
use rdkafka::client::Client;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{ClientContext, bindings as sys};

use super::admin::{Refusal, check_error, items, unexplained};
use super::conversion::copy_text;
use super::writer_offsets::{admin_request, c_string};
use crate::admin::{Acl, AclFilter, AclOperation, AclPattern, AclPermission, AclResource};

/// The signature of librdkafka's constructors of an ACL and of a filter.
type Constructor = unsafe extern "C" fn(
    resource: u32,
    name: *const c_char,
    pattern: u32,
    principal: *const c_char,
    host: *const c_char,
    operation: u32,
    permission: u32,
    reason: *mut c_char,
    reason_size: usize,
) -> *mut sys::rd_kafka_AclBinding_t;

// The bindings have enums for the numbers of Kafka's protocol. librdkafka checks the numbers itself.
unsafe extern "C" {
    fn rd_kafka_AclBinding_new(
        resource: u32,
        name: *const c_char,
        pattern: u32,
        principal: *const c_char,
        host: *const c_char,
        operation: u32,
        permission: u32,
        reason: *mut c_char,
        reason_size: usize,
    ) -> *mut sys::rd_kafka_AclBinding_t;

    fn rd_kafka_AclBindingFilter_new(
        resource: u32,
        name: *const c_char,
        pattern: u32,
        principal: *const c_char,
        host: *const c_char,
        operation: u32,
        permission: u32,
        reason: *mut c_char,
        reason_size: usize,
    ) -> *mut sys::rd_kafka_AclBinding_t;
}

/// Owns librdkafka's form of an ACL or of a filter, which is not null.
struct NativeAcl(*mut sys::rd_kafka_AclBinding_t);

impl NativeAcl {
    fn new<Text>(
        constructor: Constructor,
        acl: &Acl<Text>,
        text: fn(&Text) -> Option<&str>,
    ) -> Result<Self, Refusal> {
        let copy = |field| text(field).map(c_string).transpose().map_err(unexplained);
        let name = copy(&acl.name)?;
        let principal = copy(&acl.principal)?;
        let host = copy(&acl.host)?;
        let pointer = |text: &Option<CString>| text.as_ref().map_or(ptr::null(), |it| it.as_ptr());
        let mut reason: [c_char; 128] = [0; 128];
        // SAFETY: the call copies the texts. If it returns null, it has written a reason that ends
        // with NUL.
        unsafe {
            let native = constructor(
                acl.resource as u32,
                pointer(&name),
                acl.pattern as u32,
                pointer(&principal),
                pointer(&host),
                acl.operation as u32,
                acl.permission as u32,
                reason.as_mut_ptr(),
                reason.len(),
            );
            if native.is_null() {
                return Err((Code::InvalidArgument, copy_text(reason.as_ptr())));
            }
            Ok(Self(native))
        }
    }
}

impl Drop for NativeAcl {
    fn drop(&mut self) {
        // SAFETY: the ACL is valid, and requests have their own copies.
        unsafe { sys::rd_kafka_AclBinding_destroy(self.0) }
    }
}

/// Creates ACLs, at least one, and returns the result of each.
pub(crate) fn create_acls<C: ClientContext>(
    client: &Client<C>,
    acls: &[Acl],
    wait: Duration,
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let native = |acl: &Acl| NativeAcl::new(rd_kafka_AclBinding_new, acl, |it| Some(it.as_str()));
    let acls = acls.iter().map(native).collect::<Result<Vec<_>, _>>()?;
    let mut asked = Vec::from_iter(acls.iter().map(|it| it.0));
    // SAFETY: the ACLs live through the call. A successful event has a result.
    unsafe {
        let send = |options: *mut _, queue| {
            let client = client.native_ptr();
            sys::rd_kafka_CreateAcls(client, asked.as_mut_ptr(), asked.len(), options, queue);
        };
        let read = |event| {
            let result = sys::rd_kafka_event_CreateAcls_result(event);
            let created = items(|count| sys::rd_kafka_CreateAcls_result_acls(result, count));
            let errors = created.iter().map(|it| sys::rd_kafka_acl_result_error(*it));
            Ok(errors.map(|error| check_error(error)).collect())
        };
        admin_request(client, Op::RD_KAFKA_ADMIN_OP_CREATEACLS, wait, send, read)
            .map_err(unexplained)
    }
}

/// Deletes the ACLs that match, and returns them.
pub(crate) fn delete_acls<C: ClientContext>(
    client: &Client<C>,
    filter: &AclFilter,
    wait: Duration,
) -> Result<Vec<Acl>, Refusal> {
    let mut filter = NativeAcl::new(rd_kafka_AclBindingFilter_new, filter, |it| it.as_deref())?;
    // SAFETY: the filter lives through the call. A successful event has a result.
    unsafe {
        let send = |options: *mut _, queue| {
            sys::rd_kafka_DeleteAcls(client.native_ptr(), &mut filter.0, 1, options, queue);
        };
        let read = |event| {
            let result = sys::rd_kafka_event_DeleteAcls_result(event);
            let responses = items(|count| sys::rd_kafka_DeleteAcls_result_responses(result, count));
            let response = responses.first().ok_or(Code::BadMessage)?;
            Ok(copy_deleted(*response))
        };
        admin_request(client, Op::RD_KAFKA_ADMIN_OP_DELETEACLS, wait, send, read)
            .map_err(unexplained)?
    }
}

/// # Safety
/// `response` is valid.
unsafe fn copy_deleted(
    response: *const sys::rd_kafka_DeleteAcls_result_response_t,
) -> Result<Vec<Acl>, Refusal> {
    // SAFETY: a valid response has as many ACLs as it says. librdkafka replaces the numbers that it
    // does not know.
    unsafe {
        check_error(sys::rd_kafka_DeleteAcls_result_response_error(response))?;
        let matching =
            items(|count| sys::rd_kafka_DeleteAcls_result_response_matching_acls(response, count));
        let mut deleted = Vec::new();
        for &acl in matching {
            check_error(sys::rd_kafka_AclBinding_error(acl))?;
            let pattern = sys::rd_kafka_AclBinding_resource_pattern_type(acl);
            let permission = sys::rd_kafka_AclBinding_permission_type(acl);
            deleted.push(Acl {
                resource: AclResource::from_number(sys::rd_kafka_AclBinding_restype(acl) as i64),
                name: copy_text(sys::rd_kafka_AclBinding_name(acl)),
                pattern: AclPattern::from_number(pattern as i64),
                principal: copy_text(sys::rd_kafka_AclBinding_principal(acl)),
                host: copy_text(sys::rd_kafka_AclBinding_host(acl)),
                operation: AclOperation::from_number(sys::rd_kafka_AclBinding_operation(acl) as i64),
                permission: AclPermission::from_number(permission as i64),
            });
        }
        Ok(deleted)
    }
}
