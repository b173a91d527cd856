//! Reads the access file, whose rules say who may use which topics and groups. All mistakes are
//! reported together.
//!
//! ```text
//! reader.rs       reads the keys of a table, and collects mistakes
//! role.rs         [role.NAME]
//! kafka_user.rs   [kafka.NAME]
//! principal.rs    [principal.NAME]
//! issuer.rs       [issuer.NAME]
//! certificate.rs  [certificate.NAME]
//! ```

mod certificate;
mod issuer;
mod kafka_user;
mod principal;
mod reader;
mod role;
#[cfg(test)]
mod tests;

use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use sluice_types::{IssuerName, PrincipalName, RoleName};
use toml::{Table, Value};

use crate::Issuer;
use crate::kafka_login::LOGIN_ISSUER;
use crate::key::{contains_key, hide_keys};
use crate::rules::{KeyEntry, Mode, Rules};
use crate::value_rule::{Conflict, ValueRule};
pub use kafka_user::KafkaUser;
use principal::PrincipalEntry;
use reader::{MistakeLog, TableReader};

const FINGERPRINT_BYTES: usize = 6;

/// One mistake in a node's access file. It shows no API key, because nodes log it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    pub(crate) key: String,
    message: String,
}

impl Mistake {
    /// Creates a mistake about a key of the access file. `key` is where it is, such as
    /// `role.billing.read`. `message` says what is wrong, and what is allowed.
    pub fn new(key: &str, message: &str) -> Self {
        Self {
            key: hide_keys(key),
            message: hide_keys(message),
        }
    }
}

/// All mistakes in a node's access file; never empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Mistakes(pub Vec<Mistake>);

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Mistake { key, message }) in self.0.iter().enumerate() {
            let line_break = if index > 0 { "\n" } else { "" };
            write!(f, "{line_break}{key}: {message}")?;
        }
        Ok(())
    }
}

impl Rules {
    /// Parses the text of an access file into the rules that requests are checked against.
    ///
    /// # Errors
    /// All mistakes together.
    pub fn parse(text: &str) -> Result<Self, Mistakes> {
        let parsed = text.parse::<Table>();
        let table = parsed.map_err(|error| Mistakes(vec![syntax_mistake(text, &error)]))?;
        let log = MistakeLog::default();
        report_keys(text, &log);
        let rules = read(text, TableReader::new(String::new(), table, &log), &log);
        match log.into_mistakes() {
            mistakes if mistakes.is_empty() => Ok(rules),
            mistakes => Err(Mistakes(mistakes)),
        }
    }
}

/// Reports API keys wherever they are in the file. In a name, for example, a key would be valid,
/// and then be shown to others.
fn report_keys(text: &str, log: &MistakeLog) {
    let lines = (1..).zip(text.lines());
    for (number, _) in lines.filter(|(_, line)| contains_key(line)) {
        let message = "has an API key, but the file must have only its hash: create a new key with \
            `sluice key new`, and add the line that it prints to the keys of the principal";
        log.add(format!("line {number}"), message);
    }
}

/// Reports where the file is not valid TOML, but not the text there, which may be an API key.
fn syntax_mistake(text: &str, error: &toml::de::Error) -> Mistake {
    let line = error.span().map(|span| {
        let before = text.get(..span.start).unwrap_or(text);
        format!("line {}", before.matches('\n').count() + 1)
    });
    let message = match duplicate_key(text, error) {
        Some(key) => format!("{key} is already defined: combine the two, or use another name"),
        None => format!("is not valid TOML: {}", error.message()),
    };
    Mistake::new(line.as_deref().unwrap_or("the file"), &message)
}

/// Returns the section or key that the file has twice, such as `principal.billing`. Returns `None`
/// for a key inside a value, because somebody may have written an API key there.
fn duplicate_key<'a>(text: &'a str, error: &toml::de::Error) -> Option<&'a str> {
    if error.message() != "duplicate key" {
        return None;
    }
    let span = error.span()?;
    let before = text.get(..span.start)?;
    let line_start = before.rfind('\n').map_or(0, |end| end + 1);
    let key = text.get(line_start..span.end)?;
    let key = key.trim_start_matches([' ', '\t', '[']);
    let parents = key.strip_suffix(text.get(span)?)?;
    let is_in_line = parents.contains(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    // If a value begins in an earlier line, the text before this line is not valid by itself.
    let is_in_value = is_in_line || text.get(..line_start)?.parse::<Table>().is_err();
    (!is_in_value).then_some(key)
}

fn read(text: &str, mut file: TableReader<'_>, log: &MistakeLog) -> Rules {
    let mode = file.value("mode", "\"enforce\" or \"observe\"", mode);
    let mut rules = Rules {
        mode: mode.unwrap_or_default(),
        fingerprint: fingerprint(text),
        ..Rules::default()
    };
    for (name, role) in file.named_tables::<RoleName>("role") {
        rules.roles.insert(name, Arc::new(role::parse(role)));
    }
    let templates = rules.roles.values().flat_map(|it| it.allowing_templates());
    rules.value_rule = ValueRule::new(&Vec::from_iter(templates));
    for (name, table) in file.named_tables::<IssuerName>("issuer") {
        if let Some(issuer) = issuer::parse(name, table) {
            add_issuer(&mut rules, issuer, log);
        }
    }
    let certificates = file.named_tables::<String>("certificate").into_iter();
    rules.certificates = certificates
        .filter_map(|(name, table)| certificate::parse(&name, table, &rules.issuers))
        .collect();
    kafka_user::parse_all(&mut file, &mut rules, log);
    let principals = file.named_tables::<PrincipalName>("principal");
    let principals = principals.into_iter();
    let principals: Vec<_> = principals
        .map(|(name, table)| (name, principal::parse(table)))
        .collect();
    file.finish();
    for (name, entry) in &principals {
        check_roles(
            &rules,
            &format!("principal.{name}.roles"),
            &entry.roles,
            log,
        );
        check_name(&rules, name, entry, log);
        check_name_fits_roles(&rules, name, &entry.roles, log);
        let roles = entry.roles.clone();
        match name.as_str().strip_suffix('*') {
            Some(prefix) => rules.principal_prefixes.push((prefix.to_owned(), roles)),
            None => drop(rules.principals.insert(name.clone(), roles)),
        }
    }
    for (name, _) in &principals {
        let roles: Vec<_> = rules.configured_roles(name).cloned().collect();
        kafka_user::check_principal(&rules, name, &roles, log);
    }
    // The credentials come last, because each of them refers to all rights of its principal.
    for (name, entry) in principals {
        add_credentials(&mut rules, name, &entry, log);
    }
    rules
}

fn mode(value: &Value) -> Option<Mode> {
    match value.as_str()? {
        "enforce" => Some(Mode::Enforce),
        "observe" => Some(Mode::Observe),
        _ => None,
    }
}

/// Reports roles that the file does not define.
fn check_roles(rules: &Rules, key: &str, roles: &[RoleName], log: &MistakeLog) {
    for role in roles.iter().filter(|role| !rules.has_role(role)) {
        let message = format!("there is no role {role}: define it as [role.{role}]");
        log.add(key, message);
    }
}

/// Adds an issuer. Its tokens name it only by its URL, so this must be unique.
fn add_issuer(rules: &mut Rules, issuer: Issuer, log: &MistakeLog) {
    let same_url = |other: &&Issuer| other.url == issuer.url;
    if let Some(other) = rules.issuers.iter().find(same_url) {
        let message = format!("is also the url of issuer.{}", other.name);
        log.add(format!("issuer.{}.url", issuer.name), message);
    }
    for (value, roles) in &issuer.role_map {
        let key = format!("issuer.{}.role_map.{value}", issuer.name);
        check_roles(rules, &key, roles, log);
    }
    rules.issuers.push(issuer);
}

/// Reports a principal that no credential can have.
fn check_name(rules: &Rules, name: &PrincipalName, entry: &PrincipalEntry, log: &MistakeLog) {
    if *name == PrincipalName::anonymous() && !entry.keys.is_empty() {
        let message = "must be empty: this principal is everybody who sends no credential";
        log.add(format!("principal.{name}.keys"), message);
    }
    let is_shared = *name == PrincipalName::anonymous() || name.as_str().contains('*');
    if is_shared && entry.signing.is_some() {
        let message =
            "must be left out: a secret belongs to one sender, and this name stands for many";
        log.add(format!("principal.{name}.signature"), message);
    }
    if let Some((prefix, rest)) = name.as_str().split_once('*') {
        if !rest.is_empty() || !prefix.contains('/') {
            let message = "can have * only at its end, and after a slash, such as \"corp/team-*\"";
            log.add(format!("principal.{name}"), message);
        }
        if !entry.keys.is_empty() {
            let message = "must be empty: a key belongs to one principal, and * stands for many";
            log.add(format!("principal.{name}.keys"), message);
        }
    }
    let issuer = name.as_str().split_once('/');
    let issuer = issuer.and_then(|(issuer, _)| issuer.parse::<IssuerName>().ok());
    let is_unknown = |name: &IssuerName| {
        name.as_str() != LOGIN_ISSUER
            && rules.issuers.iter().all(|issuer| issuer.name != *name)
            && !rules.has_common_names_of(name.as_str())
    };
    let has_credential = !entry.keys.is_empty() || entry.signing.is_some();
    if let Some(issuer) = issuer.filter(|name| !has_credential && is_unknown(name)) {
        let message = format!("has no keys, and there is no issuer {issuer}");
        log.add(format!("principal.{name}"), message);
    }
}

/// Reports a principal to which `{name}` in one of its roles would give nothing.
fn check_name_fits_roles(
    rules: &Rules,
    name: &PrincipalName,
    roles: &[RoleName],
    log: &MistakeLog,
) {
    let mut roles = roles.iter().filter_map(|it| rules.roles.get(it));
    if !roles.any(|role| role.allows_by_name()) {
        return;
    }
    let text = name.as_str().trim_end_matches('*');
    let message = match rules.value_rule.conflict(text) {
        None => return,
        Some(Conflict::Character(separator)) => format!(
            "must not have {separator:?} in its name, because that follows a placeholder in a \
             role, so its names could be those of another principal: rename it, or use another \
             separator in the roles"
        ),
        Some(Conflict::Prefix(prefix)) => format!(
            "would get names with {prefix:?}, which precedes a placeholder in a role, so they \
             could be those of another principal: rename it, or use another prefix in the roles"
        ),
    };
    log.add(format!("principal.{name}"), message);
}

fn add_credentials(
    rules: &mut Rules,
    name: PrincipalName,
    entry: &PrincipalEntry,
    log: &MistakeLog,
) {
    let identity = rules.identify_name(name.clone());
    if let Some(signing) = &entry.signing {
        rules.signers.push((identity.clone(), signing.clone()));
    }
    for key in &entry.keys {
        match rules.keys.entry(key.hash) {
            Entry::Vacant(free) => {
                free.insert(KeyEntry {
                    identity: identity.clone(),
                    end: key.end,
                });
            }
            Entry::Occupied(taken) => {
                let other = &taken.get().identity.principal().name;
                let message = format!("{} is also a key of {other}: create a new one", key.hash);
                log.add(format!("principal.{name}.keys"), message);
            }
        }
    }
}

fn fingerprint(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    let bytes = hash.as_ref().iter().take(FINGERPRINT_BYTES);
    bytes.map(|byte| format!("{byte:02x}")).collect()
}
