//! Reads the Kafka users: `[kafka.billing]`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use sluice_types::{KafkaUserName, PrincipalName, RoleName};

use super::reader::{MistakeLog, TableReader};
use crate::Rules;

/// The credentials with which Sluice logs in to Kafka as a user other than its own. The
/// files are not read here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KafkaUser {
    /// Logs in to Kafka with a name and a password (SASL).
    Password {
        username: String,
        password_file: PathBuf,
    },
    /// Logs in to Kafka with a client certificate (mutual TLS). Both files are in PEM.
    Certificate {
        /// The file with the certificate, and with those of its issuers.
        certificate_file: PathBuf,
        key_file: PathBuf,
    },
}

/// Reads all Kafka users, and reports roles that name an undefined user.
pub(super) fn parse_all(file: &mut TableReader<'_>, rules: &mut Rules, log: &MistakeLog) {
    let mut names = BTreeSet::new();
    for (name, table) in file.named_tables::<KafkaUserName>("kafka") {
        names.insert(name.clone());
        if let Some(user) = parse(table) {
            rules.kafka_users.insert(name, user);
        }
    }
    for (role, rights) in &rules.roles {
        let user = rights.kafka_user.as_ref();
        if let Some(user) = user.filter(|user| !names.contains(*user)) {
            let message = format!("there is no Kafka user {user}: define it as [kafka.{user}]");
            log.add(format!("role.{role}.kafka"), message);
        }
    }
}

fn parse(mut table: TableReader<'_>) -> Option<KafkaUser> {
    let mut text = |key| {
        table.value(key, "a text that is not empty", |value| {
            let text = value.as_str().filter(|text| !text.is_empty());
            text.map(str::to_owned)
        })
    };
    let password = (text("username"), text("password_file"));
    let certificate = (text("certificate_file"), text("key_file"));
    let user = match (password, certificate) {
        ((Some(username), Some(password_file)), (None, None)) => Some(KafkaUser::Password {
            username,
            password_file: password_file.into(),
        }),
        ((None, None), (Some(certificate_file), Some(key_file))) => Some(KafkaUser::Certificate {
            certificate_file: certificate_file.into(),
            key_file: key_file.into(),
        }),
        _ => {
            table.report_table(
                "must have username and password_file, or certificate_file and key_file",
            );
            None
        }
    };
    table.finish();
    user
}

/// Reports a principal whose roles have different Kafka users, because a session can have only one.
pub(super) fn check_principal(
    rules: &Rules,
    name: &PrincipalName,
    roles: &[RoleName],
    log: &MistakeLog,
) {
    let rights = roles.iter().filter_map(|role| rules.roles.get(role));
    let users: BTreeSet<&str> = rights
        .filter_map(|rights| Some(rights.kafka_user.as_ref()?.as_str()))
        .collect();
    if users.len() > 1 {
        let users: Vec<&str> = users.into_iter().collect();
        let message = format!(
            "must not have different Kafka users, but have {}",
            users.join(" and ")
        );
        log.add(format!("principal.{name}.roles"), message);
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::Principal;

    use super::*;

    const USERS: &str = r#"
        [kafka.billing]
        username = "billing@EXAMPLE"
        password_file = "/etc/billing/password"
        [kafka.audit]
        certificate_file = "/etc/audit/user.crt"
        key_file = "/etc/audit/user.key"
        [role.billing]
        kafka = "billing"
        [role.audit]
        kafka = "audit"
        [role.reader]
    "#;

    fn mistakes(text: &str) -> String {
        Rules::parse(&format!("{USERS}{text}"))
            .unwrap_err()
            .to_string()
    }

    #[test]
    fn a_role_gives_its_kafka_user_to_its_principals() {
        let text = format!("{USERS}[principal.a]\nroles = [\"reader\", \"billing\"]");
        let rules = Rules::parse(&text).unwrap();
        let identity = rules.identify(Principal::named("a".parse().unwrap()));
        let user = identity.rights().kafka_user().unwrap();
        assert_eq!(
            rules.kafka_user(user),
            Some(&KafkaUser::Password {
                username: "billing@EXAMPLE".to_owned(),
                password_file: "/etc/billing/password".into(),
            })
        );
    }

    #[test]
    fn of_the_kafka_users_of_a_token_the_first_by_name_counts() {
        let rules = Rules::parse(USERS).unwrap();
        for roles in [["billing", "audit"], ["audit", "billing"]] {
            let identity = rules.identify(Principal {
                name: "a".parse().unwrap(),
                roles: roles.map(|role| role.parse().unwrap()).to_vec(),
                claims: Default::default(),
            });
            let user = identity.rights().kafka_user().unwrap();
            assert_eq!(user.as_str(), "audit");
        }
    }

    #[test]
    fn mistakes_are_reported() {
        let reported = mistakes("[principal.a]\nroles = [\"billing\", \"audit\"]");
        assert!(reported.starts_with("principal.a.roles:"), "{reported}");
        assert!(reported.contains("audit and billing"), "{reported}");
        let reported = mistakes("[role.other]\nkafka = \"bililng\"");
        assert!(reported.starts_with("role.other.kafka:"), "{reported}");
        for incomplete in [
            "username = \"x\"",
            "key_file = \"x\"",
            "username = \"x\"\npassword_file = \"x\"\nkey_file = \"x\"",
        ] {
            let reported = mistakes(&format!("[kafka.x]\n{incomplete}"));
            assert!(
                reported.starts_with("kafka.x: must have username"),
                "{reported}"
            );
        }
    }
}
