//! Reads and stores the credentials of the Kafka users that the access rules define.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use sluice_access_rules::{KafkaUser, Rules};
use sluice_kafka::{KafkaCredentials, KafkaUsers};
use sluice_types::KafkaUserName;

/// How the settings of a Java client begin that have a password in them.
const JAAS_PREFIX: &str = "org.apache.kafka.common.security.";

/// The credentials of all Kafka users, as they were last read. `rules_file.rs` has them read
/// again regularly, so requests never wait for a file.
///
/// The first credentials of a definition are used at once. Later ones are used only after
/// [`accept`](Self::accept), so that a half-written file does not replace credentials that work.
#[derive(Default)]
pub struct KafkaUserFiles(RwLock<HashMap<KafkaUserName, KnownCredentials>>);

/// The credentials that were last read from the files of a Kafka user.
struct KnownCredentials {
    definition: KafkaUser,
    status: KafkaUserStatus,
}

/// The credentials of a Kafka user that are in use, and those that its files have now.
#[derive(Clone, Debug)]
pub struct KafkaUserStatus {
    /// `None` if the files could never be read.
    pub in_use: Option<Arc<KafkaCredentials>>,
    /// The error names the file that cannot be read.
    pub in_files: Result<Arc<KafkaCredentials>, String>,
}

impl KafkaUserFiles {
    /// Reads the files of all Kafka users in the rules, and forgets all others. This blocks.
    pub(crate) fn read(&self, rules: &Rules) {
        let read = rules
            .kafka_users()
            .map(|(name, definition)| (name, definition, read(definition)));
        // Requests need the lock, so the files are read before it is taken.
        let read = Vec::from_iter(read);
        let mut known = self.0.write();
        let mut before = std::mem::take(&mut *known);
        for (name, definition, in_files) in read {
            let in_files = in_files.map(Arc::new);
            let previous = before
                .remove(name)
                .filter(|it| it.definition == *definition);
            let in_use = previous.and_then(|it| it.status.in_use);
            let status = KafkaUserStatus {
                in_use: in_use.or_else(|| in_files.clone().ok()),
                in_files,
            };
            let definition = definition.clone();
            known.insert(name.clone(), KnownCredentials { definition, status });
        }
    }

    /// Returns the status of each Kafka user in the rules.
    pub fn statuses(&self) -> Vec<(KafkaUserName, KafkaUserStatus)> {
        let known = self.0.read();
        let statuses = known
            .iter()
            .map(|(name, it)| (name.clone(), it.status.clone()));
        statuses.collect()
    }

    /// Puts changed credentials of a user in force, unless its files have others by now.
    pub fn accept(&self, user: &KafkaUserName, credentials: Arc<KafkaCredentials>) {
        if let Some(known) = self.0.write().get_mut(user)
            && known.status.in_files.as_ref() == Ok(&credentials)
        {
            known.status.in_use = Some(credentials);
        }
    }
}

impl KafkaUsers for KafkaUserFiles {
    fn credentials(&self, user: &KafkaUserName) -> Result<Arc<KafkaCredentials>, String> {
        let known = self.0.read();
        let known = known.get(user);
        let known = known.ok_or("the access file of this node does not define it")?;
        let credentials = known.status.in_use.clone();
        credentials.ok_or_else(|| "this node cannot read its credentials".to_owned())
    }
}

/// Reads the files of a Kafka user. The error names the file.
fn read(user: &KafkaUser) -> Result<KafkaCredentials, String> {
    match user {
        KafkaUser::Password {
            username,
            password_file,
        } => Ok(KafkaCredentials::Password {
            username: username.clone(),
            password: password(&read_file(password_file)?),
        }),
        KafkaUser::Certificate {
            certificate_file,
            key_file,
        } => Ok(KafkaCredentials::Certificate {
            certificate: read_file(certificate_file)?,
            key: read_file(key_file)?,
        }),
    }
}

pub(crate) fn read_file(path: &Path) -> Result<String, String> {
    match fs::read_to_string(path) {
        Ok(text) if !text.trim().is_empty() => Ok(text),
        Ok(_) => Err(format!("{} is empty", path.display())),
        Err(error) => Err(format!("{} cannot be read: {error}", path.display())),
    }
}

/// Returns the password in the text of a file: the whole text, or the password of a
/// `sasl.jaas.config`. Strimzi's Secrets have both.
fn password(text: &str) -> String {
    let text = text.trim();
    let from_jaas = text
        .starts_with(JAAS_PREFIX)
        .then(|| jaas_password(text))
        .flatten();
    from_jaas.unwrap_or_else(|| text.to_owned())
}

/// Returns the password of a `sasl.jaas.config`: `… password="secret";`. A backslash comes before
/// special characters.
fn jaas_password(text: &str) -> Option<String> {
    let (_, quoted) = text.split_once(" password=\"")?;
    let mut password = String::new();
    let mut characters = quoted.chars();
    loop {
        match characters.next()? {
            '"' => return Some(password),
            '\\' => password.push(characters.next()?),
            character => password.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_read_from_both_files_of_strimzi() {
        assert_eq!(password("kUDYxYnEIkJd\n"), "kUDYxYnEIkJd");
        let jaas = r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="orders-reader" password="a\"b\\c";"#;
        assert_eq!(password(jaas), r#"a"b\c"#);
    }

    #[test]
    fn a_changed_file_is_used_only_once_it_is_accepted_and_a_missing_one_changes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("password");
        let text = format!("[kafka.billing]\nusername = \"alice\"\npassword_file = {file:?}");
        let rules = Rules::parse(&text).unwrap();
        let users = KafkaUserFiles::default();
        let read_credentials = || {
            users.read(&rules);
            users.credentials(&"billing".parse().unwrap())
        };
        let password_of = |password: &str| {
            Ok(Arc::new(KafkaCredentials::Password {
                username: "alice".to_owned(),
                password: password.to_owned(),
            }))
        };
        assert!(read_credentials().is_err());
        for password in ["first", "second"] {
            fs::write(&file, password).unwrap();
            assert_eq!(read_credentials(), password_of("first"));
        }
        for (accepted, in_use) in [("outdated", "first"), ("second", "second")] {
            users.accept(&"billing".parse().unwrap(), password_of(accepted).unwrap());
            assert_eq!(read_credentials(), password_of(in_use));
        }
        fs::remove_file(&file).unwrap();
        assert_eq!(read_credentials(), password_of("second"));
        assert!(users.credentials(&"other".parse().unwrap()).is_err());
        users.read(&Rules::default());
        assert!(users.credentials(&"billing".parse().unwrap()).is_err());
    }
}
