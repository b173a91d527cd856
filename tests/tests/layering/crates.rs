//! Checks which crates depend on each other: `types ← {access, raft, actors, queues} ← node ←
//! tests`.

use cargo_metadata::MetadataCommand;

const TYPES: &str = "sluice-types";
const ACCESS: &str = "sluice-access";
const RAFT: &str = "sluice-raft";
const ACTORS: &str = "sluice-actors";
const QUEUES: &str = "sluice-queues";
const NODE: &str = "sluice-node";
const TESTS: &str = "sluice-tests";

/// Third-party crates that only some of our crates may use.
const RESERVED: [(&str, &[&str]); 7] = [
    ("kacrab-protocol", &[QUEUES, TESTS]),
    ("rdkafka", &[ACTORS, TESTS]),
    ("rdkafka-sys", &[ACTORS, TESTS]),
    ("actix-web", &[NODE]),
    ("actix-http", &[NODE]),
    ("openraft", &[RAFT]),
    ("redb", &[RAFT]),
];

/// Returns an error if `from` must not depend on `to`. Build and dev dependencies count too.
fn violation(from: &str, to: &str) -> Option<String> {
    let ours: Option<&[&str]> = match from {
        TYPES => Some(&[]),
        ACCESS | RAFT | ACTORS | QUEUES => Some(&[TYPES]),
        NODE => Some(&[TYPES, ACCESS, RAFT, ACTORS, QUEUES]),
        TESTS => Some(&[TYPES, ACCESS, RAFT, ACTORS, QUEUES, NODE]),
        _ => None,
    };
    let Some(allowed) = ours else {
        return Some(format!("{from} is not in the list of layers: add it here"));
    };
    if to.starts_with("sluice-") && !allowed.contains(&to) {
        return Some(format!(
            "{from} must not depend on {to}, only on {allowed:?}"
        ));
    }
    let reserved = RESERVED.iter().find(|(name, _)| *name == to);
    reserved.and_then(|(_, owners)| {
        let message = format!("{from} must not depend on {to}: it belongs to {owners:?}");
        (!owners.contains(&from)).then_some(message)
    })
}

// INV-33
#[test]
fn no_crate_depends_on_what_is_not_below_it() {
    let metadata = MetadataCommand::new()
        .manifest_path(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
        .no_deps()
        .exec()
        .unwrap();
    let packages = metadata.workspace_packages();
    assert!(packages.len() >= 7, "{} packages", packages.len());
    let violations: Vec<String> = packages
        .iter()
        .flat_map(|package| {
            let edges = package.dependencies.iter();
            edges.filter_map(|dependency| violation(&package.name, &dependency.name))
        })
        .collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[track_caller]
fn refused(from: &str, to: &str) {
    assert!(violation(from, to).is_some(), "{from} -> {to} was allowed");
}

#[test]
fn edges_up_or_sideways_are_refused() {
    refused(RAFT, ACTORS);
    refused(ACTORS, RAFT);
    refused(QUEUES, ACTORS);
    refused(TYPES, RAFT);
    refused(RAFT, NODE);
    refused(NODE, TESTS);
    refused("sluice-extra", TYPES);
    assert_eq!(violation(NODE, RAFT), None);
}

// INV-33
#[test]
fn reserved_crates_stay_where_they_belong() {
    refused(NODE, "rdkafka");
    refused(NODE, "kacrab-protocol");
    refused(RAFT, "rdkafka-sys");
    refused(ACTORS, "actix-web");
    refused(NODE, "openraft");
    refused(TESTS, "redb");
    assert_eq!(violation(RAFT, "openraft"), None);
    assert_eq!(violation(ACTORS, "serde"), None);
}
