//! Limits the descriptors of librdkafka, returns a node's freed memory to the system, and ends its
//! process.

/// Keeps the descriptors from this number on free of librdkafka's sockets and pipes. A new
/// descriptor has the lowest free number (POSIX), so librdkafka is refused only if all below are in
/// use.
pub fn limit_descriptors(limit: u64) {
    unsafe extern "C" {
        /// Added by `23-descriptor-limit.patch`.
        fn sluice_limit_descriptors(limit: std::ffi::c_int);
    }
    // SAFETY: any thread may call it at any time.
    unsafe { sluice_limit_descriptors(limit.try_into().unwrap_or(i32::MAX)) }
}

/// Returns the node's freed memory to the system, if the C library supports it.
pub(crate) fn trim_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        unsafe extern "C" {
            fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        // SAFETY: any thread may call it at any time. It does not change memory that is in use.
        unsafe { malloc_trim(0) };
    }
}

/// Makes the C library return large blocks to the system when they are freed. By default, glibc keeps
/// up to 64 MiB in each of its heaps once such a block has been freed (mallopt(3)).
pub fn limit_retained_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (parameter, bytes) in [
        (libc::M_MMAP_THRESHOLD, 4 << 20),
        (libc::M_TRIM_THRESHOLD, 8 << 20),
    ] {
        // SAFETY: it takes the lock of the heap, and changes no memory that is in use.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}

/// Ends the node's process at once, without the cleanup functions of its libraries. These free
/// memory that threads of librdkafka still use, if Kafka is unavailable and its clients could not
/// be closed.
pub fn exit_without_cleanup(status: u8) -> ! {
    unsafe extern "C" {
        fn _exit(status: std::ffi::c_int) -> !;
    }
    // SAFETY: any thread may call it at any time. Nothing runs after it.
    unsafe { _exit(status.into()) }
}
