//! Runs the tests that use a real Kafka and real node processes.
//!
//! All of them are one program, so that they run side by side and share the Kafka and the nodes
//! that they do not break. A module or a single test can be chosen by its name:
//!
//! ```sh
//! cargo test --workspace --test all -- failover::
//! ```

#![allow(clippy::unwrap_used, reason = "test helpers may panic, as tests do")]

mod access;
mod cluster;
mod consumer;
mod errors;
mod failover;
mod formats;
mod harness;
mod invariants;
mod one_call;
mod operations;
mod produce;
mod queues;
mod replies;
mod rest_proxy;
mod sessions;
mod streams;
mod topics;
mod transactions;
mod upgrade;

/// Cargo does not look for further programs in this folder, so a file that is not listed above, or
/// in the `mod.rs` of its feature, would never run.
#[test]
fn every_file_in_this_folder_is_a_module() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let mut lists = vec![root.join("main.rs")];
    while let Some(list) = lists.pop() {
        let text = std::fs::read_to_string(&list).unwrap();
        for entry in list.parent().unwrap().read_dir().unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let mut items = text.lines().map(|it| it.trim_start_matches("pub(crate) "));
            let is_listed = items.any(|item| item == format!("mod {name};"));
            assert!(path == list || is_listed, "add `mod {name};` to {list:?}");
            lists.extend(Some(path.join("mod.rs")).filter(|list| list.exists()));
        }
    }
}
