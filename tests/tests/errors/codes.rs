//! Checks that a test provokes each error code.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use sluice_api_types::problem::Code;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");

/// Codes that no test can provoke. They would need an unknown bug in Sluice.
const UNTESTED_CODES: [&str; 1] = ["internal"];

/// Returns the problems that tests expect literally: `expect_problem(404, "code")`.
fn expected_by_tests() -> BTreeSet<(u16, String)> {
    let mut found = BTreeSet::new();
    let mut folders = vec![Path::new(TESTS).to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                collect_expected(&fs::read_to_string(path).unwrap(), &mut found);
            }
        }
    }
    found
}

fn collect_expected(source: &str, found: &mut BTreeSet<(u16, String)>) {
    let dense: String = source.chars().filter(|c| !c.is_whitespace()).collect();
    for call in dense.split(".expect_problem(").skip(1) {
        let Some((status, rest)) = call.split_once(",\"") else {
            continue;
        };
        if let (Ok(status), Some((code, _))) = (status.parse(), rest.split_once('"')) {
            found.insert((status, code.to_owned()));
        }
    }
}

#[test]
fn every_code_is_provoked_by_a_test() {
    let provoked = expected_by_tests();
    for info in Code::ALL.map(Code::info) {
        let code = info.code;
        let status = info.status;
        let is_provoked = provoked.contains(&(status, code.to_owned()));
        let is_fault = UNTESTED_CODES.contains(&code);
        assert!(
            is_provoked != is_fault,
            "{code}: provoked by a test: {is_provoked}, listed as untestable: {is_fault}"
        );
    }
}
