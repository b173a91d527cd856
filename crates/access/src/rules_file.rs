//! Reads the access file when the node starts, and again when its content changes. Does the same
//! with the files of passwords and secrets that it names.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use prometheus::{IntGauge, Registry};
use prometheus_metric_storage::MetricStorage;
use sluice_access_rules::{Mistake, Mistakes, Rules, Signing};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::{AccessControl, StartError};

/// The check of a webhook sender's `query`, whose parameters only the API knows.
pub type QueryCheck = fn(&Signing) -> Result<(), String>;

/// The time between two looks at the file. It is read and compared, because Kubernetes replaces a
/// mounted file by changing a link beside it, which a watch on the file does not notice.
const READ_INTERVAL: Duration = Duration::from_secs(5);

/// How long a changed file must stay the same before it is used. A program may still be writing it,
/// and with half of the rules, sessions would end whose rights come in the other half.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// The metrics that show whether the node has accepted the access file.
#[derive(MetricStorage)]
struct RulesFileMetrics {
    #[metric(
        name = "sluice_access_file_rejected",
        help = "1 if the access file cannot be read or has mistakes, so that the last good rules stay in force"
    )]
    is_rejected: IntGauge,
    /// When the access rules that are in force were loaded, as Unix time
    #[metric(name = "sluice_access_file_loaded_timestamp_seconds")]
    loaded_at: IntGauge,
}

/// The reason why a node cannot use an access file.
#[derive(Debug, thiserror::Error)]
pub enum RulesFileError {
    #[error("{} cannot be read: {reason}", path.display())]
    Unreadable { path: PathBuf, reason: io::Error },
    #[error("{} has mistakes:\n{mistakes}", path.display())]
    Invalid { path: PathBuf, mistakes: Mistakes },
}

/// Reads an access file. Returns its text and its rules.
///
/// # Errors
/// If it cannot be read, or if it has mistakes. An empty file is one: a shell empties the file in
/// `command > access.toml` before the command begins, and all sessions would end.
pub fn load_rules(path: &Path, check: QueryCheck) -> Result<(String, Rules), RulesFileError> {
    let read = std::fs::read_to_string(path);
    let text = read.map_err(|reason| unreadable(path, reason))?;
    let rules = parse(path, &text, check)?;
    Ok((text, rules))
}

/// Does the same if the file has another text than `known`, otherwise returns `None`. Waits until
/// the text stays the same.
async fn load_changed_rules(
    path: &Path,
    known: &str,
    check: QueryCheck,
) -> Result<Option<(String, Rules)>, RulesFileError> {
    let read_text = async || {
        let read = tokio::fs::read_to_string(path).await;
        read.map_err(|reason| unreadable(path, reason))
    };
    let mut text = read_text().await?;
    while text != known {
        sleep(SETTLE_TIME).await;
        let again = read_text().await?;
        if again == text {
            let rules = parse(path, &text, check)?;
            return Ok(Some((text, rules)));
        }
        text = again;
    }
    Ok(None)
}

/// Makes the rules of a file accept Kafka logins, if the node does.
///
/// # Errors
/// If the file cannot be combined with them.
pub fn add_logins(path: &Path, rules: Rules, has_logins: bool) -> Result<Rules, RulesFileError> {
    if !has_logins {
        return Ok(rules);
    }
    let combined = rules.with_kafka_logins();
    combined.map_err(|mistakes| RulesFileError::Invalid {
        path: path.to_owned(),
        mistakes,
    })
}

fn unreadable(path: &Path, reason: io::Error) -> RulesFileError {
    RulesFileError::Unreadable {
        path: path.to_owned(),
        reason,
    }
}

fn parse(path: &Path, text: &str, check: QueryCheck) -> Result<Rules, RulesFileError> {
    let parsed = if text.trim().is_empty() {
        Err(Mistakes(vec![Mistake::new(
            "the file",
            "is empty, so nobody could do anything",
        )]))
    } else {
        Rules::parse(text)
    };
    let parsed = parsed.and_then(|rules| {
        let mistakes = Vec::from_iter(rules.signers().iter().filter_map(|(identity, signing)| {
            let key = format!("principal.{}.query", identity.principal().name);
            Some(Mistake::new(&key, &check(signing).err()?))
        }));
        mistakes
            .is_empty()
            .then_some(rules)
            .ok_or(Mistakes(mistakes))
    });
    parsed.map_err(|mistakes| RulesFileError::Invalid {
        path: path.to_owned(),
        mistakes,
    })
}

/// Reads the access file and puts its rules in force. The returned future keeps them and the
/// secrets that they name up to date, and never ends.
pub(crate) fn watch_file(
    path: PathBuf,
    check: QueryCheck,
    access: AccessControl,
    metrics: &Registry,
) -> Result<impl Future<Output = ()> + use<>, StartError> {
    let has_logins = access.logins.is_some();
    let (mut known_text, rules) = load_rules(&path, check)?;
    let rules = add_logins(&path, rules, has_logins)?;
    let metrics = RulesFileMetrics::new(metrics)?;
    metrics
        .loaded_at
        .set(access.clock.now().as_millis() / 1_000);
    access.read_secrets(&rules);
    let mut rules = Arc::new(rules);
    access.set_rules(Arc::clone(&rules));
    Ok(async move {
        let mut ticks = interval(READ_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_error = None;
        loop {
            ticks.tick().await;
            let loaded = load_changed_rules(&path, &known_text, check).await;
            let loaded = loaded.and_then(|changed| match changed {
                Some((text, rules)) => Ok(Some((text, add_logins(&path, rules, has_logins)?))),
                None => Ok(None),
            });
            access.set_file_rejected(loaded.is_err());
            metrics.is_rejected.set(loaded.is_err().into());
            let (changed, error) = match loaded {
                Ok(changed) => (changed, None),
                Err(error) => (None, Some(error.to_string())),
            };
            let new_rules = changed.map(|(text, rules)| {
                known_text = text;
                Arc::new(rules)
            });
            // Before new rules are in force, so that requests find the secrets that they name.
            read_secrets(&access, new_rules.as_ref().unwrap_or(&rules)).await;
            if let Some(new_rules) = new_rules {
                tracing::info!(
                    fingerprint = new_rules.fingerprint(),
                    "new access rules are in force"
                );
                metrics
                    .loaded_at
                    .set(access.clock.now().as_millis() / 1_000);
                rules = Arc::clone(&new_rules);
                access.set_rules(new_rules);
            }
            if error.is_some() && error != last_error {
                tracing::error!(
                    error,
                    "the access file is not used: the last good rules stay in force"
                );
            }
            last_error = error;
        }
    })
}

/// Reads the secrets on a thread of its own, because a file system can be slow.
async fn read_secrets(access: &AccessControl, rules: &Arc<Rules>) {
    let access = access.clone();
    let rules = Arc::clone(rules);
    if let Err(error) = spawn_blocking(move || access.read_secrets(&rules)).await {
        tracing::error!(%error, "the secrets that the access file names cannot be read");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use sluice_kafka::KafkaCredentials;
    use tokio::time::timeout;

    use super::*;

    /// How long it may take until a changed file is in force.
    const MAX_DELAY: Duration = Duration::from_secs(10);

    const FIRST_HALF: &str = "[role.a]\nread = [\"a\"]\n";
    const WHOLE: &str = "[role.a]\nread = [\"a\"]\n[role.b]\nread = [\"b\"]\n";

    fn watch(path: &Path, registry: &Registry) -> AccessControl {
        let access = AccessControl::for_tests();
        tokio::spawn(watch_file(path.to_owned(), |_| Ok(()), access.clone(), registry).unwrap());
        access
    }

    #[tokio::test(start_paused = true)]
    async fn changed_rules_are_in_force_within_ten_seconds_and_faulty_ones_never() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("access.toml");
        fs::write(&file, "[role.first]").unwrap();
        let registry = Registry::new();
        let mut rules = watch(&file, &registry).watch_rules();
        let is_rejected = || {
            let families = registry.gather();
            let name = "sluice_access_file_rejected";
            let family = families.iter().find(|family| family.name() == name);
            family.unwrap().get_metric()[0].get_gauge().get_value() > 0.0
        };

        fs::write(&file, "[role.second]").unwrap();
        let changed = timeout(MAX_DELAY, rules.changed()).await;
        changed.unwrap().unwrap();
        let has_role = |name: &str| {
            let rules = rules.borrow();
            rules.as_ref().unwrap().has_role(&name.parse().unwrap())
        };
        assert!(has_role("second") && !has_role("first"));

        fs::write(&file, "[role.third]\nreads = []").unwrap();
        sleep(MAX_DELAY).await;
        assert!(is_rejected() && has_role("second"));
        fs::write(&file, "[role.second]").unwrap();
        sleep(MAX_DELAY).await;
        assert!(!is_rejected() && has_role("second"));
    }

    /// Kubernetes replaces the files of a mounted Secret by changing a link beside them.
    #[tokio::test(start_paused = true)]
    async fn a_replaced_password_of_a_kafka_user_is_read_within_ten_seconds() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let link_to = |version: &str| {
            fs::create_dir(path(version)).unwrap();
            fs::write(path(version).join("password"), version).unwrap();
            symlink(version, path("new")).unwrap();
            fs::rename(path("new"), path("data")).unwrap();
        };
        link_to("first");
        let password = path("data").join("password");
        let text = format!("[kafka.billing]\nusername = \"alice\"\npassword_file = {password:?}");
        fs::write(path("access.toml"), text).unwrap();
        let users = watch(&path("access.toml"), &Registry::new()).kafka_users;
        let has_password = |expected: &str| {
            let (_, status) = users.statuses().remove(0);
            let known = status.in_files.unwrap();
            matches!(&*known, KafkaCredentials::Password { password, .. } if password == expected)
        };
        assert!(has_password("first"));
        link_to("second");
        sleep(MAX_DELAY).await;
        assert!(has_password("second"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_is_empty_or_still_being_written_is_not_used() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("access.toml");
        fs::write(&path, "[role.old]\nread = [\"old\"]\n").unwrap();
        let mut rules = watch(&path, &Registry::new()).watch_rules();
        sleep(SETTLE_TIME / 2).await;
        fs::write(&path, "").unwrap();
        sleep(2 * READ_INTERVAL + SETTLE_TIME).await;
        fs::write(&path, FIRST_HALF).unwrap();
        // The second half comes just after the file was read.
        sleep(READ_INTERVAL - SETTLE_TIME).await;
        fs::write(&path, WHOLE).unwrap();
        assert!(!rules.has_changed().unwrap());
        rules.changed().await.unwrap();
        let used = rules.borrow().clone().unwrap();
        assert_eq!(
            used.fingerprint(),
            Rules::parse(WHOLE).unwrap().fingerprint()
        );
    }
}
