//! Tests what needs no Kafka, and that the reference lists the routes.

use std::collections::BTreeSet;

use sluice_runtime::Budget;

use super::produce::reserve_for_many;
use super::records::Splitter;
use super::{V2, V3};

#[test]
fn the_reference_lists_every_route() {
    let page = include_str!("../../../../docs/reference/rest-proxy.md");
    let rows = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let listed = rows
        .map(|(route, _)| route)
        .filter(|route| route.contains(" /"));
    let listed: BTreeSet<String> = listed.map(str::to_owned).collect();
    let routes = V2
        .routes
        .iter()
        .chain(V3.routes)
        .filter(|route| !route.path.contains(":.*"));
    let routes = routes.map(|route| format!("{} {}", route.method, route.path));
    assert_eq!(listed, routes.collect());
}

#[test]
fn objects_are_found_wherever_the_parts_of_a_body_end() {
    let objects = [r#"{"a":"}\"\\"}"#, r#"{"b":{"c":[{}]}}"#, "{}"];
    let body = format!(" {}\r\n{}{} ", objects[0], objects[1], objects[2]);
    for size in 1..=body.len() {
        let mut splitter = Splitter::default();
        let mut found = Vec::new();
        for part in body.as_bytes().chunks(size) {
            splitter.buffer.extend_from_slice(part);
            found.extend(splitter.take_objects(10));
        }
        assert_eq!(found, objects, "{size}");
        assert!(splitter.check_end().is_ok());
    }
    let mut splitter = Splitter::default();
    splitter.buffer.extend_from_slice(b"{}[{}]");
    assert_eq!(splitter.take_objects(10), ["{}"]);
    assert!(splitter.check_end().is_err());
}

#[test]
fn many_small_records_need_their_memory_before_they_are_parsed() {
    let body = format!(r#"{{"records":[{}]}}"#, vec!["{}"; 2_048].join(","));
    let budget = Budget::bytes(4 << 20);
    let mut kept = budget.of(None).begin();
    let mut of_others = budget.of(None).begin();
    of_others.try_grow(4 << 20).unwrap();
    assert!(reserve_for_many(body.as_bytes(), 2_048, &mut kept).is_ok());
    assert!(reserve_for_many(body.as_bytes(), 1_000, &mut kept).is_err());

    drop(of_others);
    assert!(reserve_for_many(body.as_bytes(), 1_000, &mut kept).is_ok());
    assert!(kept.amount() > 10 * body.len() as u64);
}
