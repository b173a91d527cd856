//! Links librdkafka with our patches. `docs/internals/librdkafka.md` says what they change, and why.
//!
//! ```text
//!   patches/           changes to the source that rdkafka-sys contains
//!   broker_list.c      makes a client leave the brokers that the cluster no longer lists
//!   fair_fetch.c       reads partitions in turn, and limits the memory of all consumers
//!   produce_request.c  sends the batches of all ready partitions in one request
//!   send_queue.c       removes refused and withdrawn records from a producer's queue
//!   request.c          sends the requests that librdkafka's API lacks
//!   build.rs           applies the patches to a copy of the source, and compiles it
//! ```
//!
//! The crate has no items. A program that calls rdkafka must link it, directly or through another
//! crate, with `use sluice_librdkafka as _;`.

use libz_sys as _;
use openssl_sys as _;
// A crate is linked before those that it uses, so this puts our librdkafka before the original.
use rdkafka_sys as _;
use zstd_sys as _;
