//! Asks librdkafka whether properties fit together. Its public API tells that only by creating a
//! client, which reads files and connects to brokers.

use std::ffi::{CStr, c_char};

use rdkafka::bindings as sys;
use rdkafka::config::NativeClientConfig;
use rdkafka::types::RDKafkaType;

unsafe extern "C" {
    /// The first step of `rd_kafka_new`, declared in `rdkafka_conf.h`.
    fn rd_kafka_conf_finalize(kind: RDKafkaType, conf: *mut sys::rd_kafka_conf_t) -> *const c_char;
}

/// Returns why librdkafka would create no client of this kind. The text names properties in
/// backticks, and has none of their values.
pub(crate) fn find_conflict(config: NativeClientConfig, kind: RDKafkaType) -> Option<String> {
    // SAFETY: the configuration is valid, and nothing else has it.
    let reason = unsafe { rd_kafka_conf_finalize(kind, config.ptr()) };
    if reason.is_null() {
        return None;
    }
    // SAFETY: the function returns string literals.
    let reason = unsafe { CStr::from_ptr(reason) };
    Some(reason.to_string_lossy().into_owned())
}
