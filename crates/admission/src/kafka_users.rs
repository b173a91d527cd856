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
#[derive(Default)]
pub(crate) struct KafkaUserFiles(RwLock<HashMap<KafkaUserName, KnownCredentials>>);

/// The credentials that were last read from the files of a Kafka user.
struct KnownCredentials {
    definition: KafkaUser,
    /// The last ones that could be read.
    credentials: Option<Arc<KafkaCredentials>>,
    /// Why the files cannot be read now.
    error: Option<String>,
}

impl KafkaUserFiles {
    /// Reads the files of all Kafka users in the rules, and forgets all others. This blocks.
    pub(crate) fn read(&self, rules: &Rules) {
        let known = self.0.read();
        let read = rules.kafka_users().map(|(name, definition)| {
            let before = known.get(name);
            let before = before.filter(|before| before.definition == *definition);
            (
                name.clone(),
                KnownCredentials::read(name, definition, before),
            )
        });
        let read: HashMap<_, _> = read.collect();
        drop(known);
        *self.0.write() = read;
    }
}

impl KnownCredentials {
    /// Reads the files of a Kafka user. If that fails, what was known `before` stays valid.
    fn read(name: &KafkaUserName, definition: &KafkaUser, before: Option<&Self>) -> Self {
        let (credentials, error) = match read(definition) {
            Ok(credentials) => (Some(Arc::new(credentials)), None),
            Err(error) => {
                let last_good = before.and_then(|before| before.credentials.clone());
                if before.and_then(|before| before.error.as_ref()) != Some(&error) {
                    tracing::error!(
                        kafka_user = %name,
                        error,
                        keeps_last = last_good.is_some(),
                        "the credentials of a kafka user cannot be read"
                    );
                }
                (last_good, Some(error))
            }
        };
        Self {
            definition: definition.clone(),
            credentials,
            error,
        }
    }
}

impl KafkaUsers for KafkaUserFiles {
    fn credentials(&self, user: &KafkaUserName) -> Result<Arc<KafkaCredentials>, String> {
        let known = self.0.read();
        let known = known.get(user);
        let known = known.ok_or("the access file of this node does not define it")?;
        let credentials = known.credentials.clone();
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
    fn a_missing_file_changes_nothing_and_is_reported_only_if_nothing_is_known() {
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
            assert_eq!(read_credentials(), password_of(password));
        }
        fs::remove_file(&file).unwrap();
        assert_eq!(read_credentials(), password_of("second"));
        assert!(users.credentials(&"other".parse().unwrap()).is_err());
        users.read(&Rules::default());
        assert!(users.credentials(&"billing".parse().unwrap()).is_err());
    }
}
