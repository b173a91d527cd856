//! Checks that each promise in docs/internals/invariants.md ends with a link to a test that exists.

use sluice_tests::workspace;

#[test]
fn every_promise_names_a_test() {
    let folder = workspace::root().join("docs/internals");
    let page = std::fs::read_to_string(folder.join("invariants.md")).unwrap();
    let promises: Vec<_> = page.lines().filter(|it| it.starts_with("- ")).collect();
    assert!(!promises.is_empty(), "the page has no promises");
    for promise in promises {
        let link = promise
            .strip_suffix(')')
            .and_then(|it| it.rsplit_once("[`"));
        let link = link.and_then(|(_, link)| link.split_once("`]("));
        let (test, file) = link.unwrap_or_else(|| panic!("no test is linked: {promise}"));
        let source = std::fs::read_to_string(folder.join(file)).unwrap_or_default();
        let found = source.split_once(&format!("fn {test}("));
        let head = found.and_then(|(before, _)| before.rsplit("\n\n").next());
        let is_test = head.is_some_and(|it| it.contains("#[test]") || it.contains("::test"));
        assert!(is_test, "{file} has no test {test}");
    }
}
