//! Creates unique names for topics, groups and ids of tests.

use uuid::Uuid;

/// Returns a name for a topic, a group or a session: `prefix` with a random suffix. So tests can
/// share a broker and run at the same time without using the same topic, group or id.
///
/// ```
/// assert_ne!(sluice_tests::unique("orders"), sluice_tests::unique("orders"));
/// ```
pub fn unique(prefix: &str) -> String {
    let random = Uuid::new_v4().simple().to_string();
    format!("{prefix}-{}", &random[..10])
}
