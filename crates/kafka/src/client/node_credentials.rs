//! Reads the files with which the node itself logs in to Kafka, and verifies its brokers.
//!
//! librdkafka reads a file whenever a client is created. It gets the path of a copy instead, so that
//! a file that is invalid or half written cannot keep the node from creating clients.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

use rdkafka::ClientConfig;

use super::ffi::{MemoryFile, keystore_chain};
use crate::Config;

/// The properties whose value is the path of a file for TLS.
const TLS_FILE_PROPERTIES: [&str; 5] = [
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.crl.location",
    "ssl.key.location",
    "ssl.keystore.location",
];

/// The contents of the node's certificate, key, CA and password files at one time. The default has
/// no files. `Debug` shows only the names of their properties.
#[derive(Default, PartialEq, Eq)]
pub struct NodeCredentials {
    tls_files: BTreeMap<&'static str, TlsFile>,
    /// The values of [`Config::property_files`].
    values: BTreeMap<String, String>,
}

struct TlsFile {
    configured_path: String,
    content: Vec<u8>,
    copy: MemoryFile,
}

impl PartialEq for TlsFile {
    fn eq(&self, other: &Self) -> bool {
        self.content == other.content
    }
}

impl Eq for TlsFile {}

impl fmt::Debug for NodeCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set()
            .entries(self.tls_files.keys())
            .entries(self.values.keys())
            .finish()
    }
}

impl NodeCredentials {
    /// Reads the files that the properties for all clients name. *Blocks.*
    ///
    /// # Errors
    /// A sentence with the path of a file that cannot be read or is empty.
    pub fn read(config: &Config) -> Result<Self, String> {
        let mut credentials = Self::default();
        for property in TLS_FILE_PROPERTIES {
            let Some(path) = config.properties.get(property) else {
                continue;
            };
            // `probe` is a keyword of librdkafka. OpenSSL reads a folder of CAs only when it needs one.
            if path == "probe" || Path::new(path).is_dir() {
                continue;
            }
            credentials.tls_files.insert(property, TlsFile::read(path)?);
        }
        for (property, path) in &config.property_files {
            credentials
                .values
                .insert(property.clone(), read_value(path)?);
        }
        Ok(credentials)
    }

    /// Returns the certificate of a client with these properties, and those of its issuers, in PEM
    /// format. *Blocks.*
    pub fn certificate_chain(&self, properties: &BTreeMap<String, String>) -> Vec<u8> {
        // librdkafka prefers a keystore to the other properties.
        if let Some(keystore) = self.content_of(properties, "ssl.keystore.location") {
            let password = properties.get("ssl.keystore.password");
            return keystore_chain(&keystore, password.map_or("", String::as_str))
                .unwrap_or_default();
        }
        self.pem_of(
            properties,
            "ssl.certificate.location",
            "ssl.certificate.pem",
        )
    }

    /// Returns the certificates of the CAs that a client with these properties trusts, in PEM format.
    /// *Blocks.*
    pub fn ca_certificates(&self, properties: &BTreeMap<String, String>) -> Vec<u8> {
        self.pem_of(properties, "ssl.ca.location", "ssl.ca.pem")
    }

    pub(super) fn has_same_tls_files(&self, other: &Self) -> bool {
        self.tls_files == other.tls_files
    }

    /// Joins the file that one property names, and the text of another.
    fn pem_of(&self, properties: &BTreeMap<String, String>, file: &str, text: &str) -> Vec<u8> {
        let in_file = self.content_of(properties, file).unwrap_or_default();
        let in_text = properties.get(text).map_or("", String::as_str);
        [&in_file, "\n".as_bytes(), in_text.as_bytes()].concat()
    }

    /// Returns what a client gets for a file: the copy, unless consumers or producers have their own.
    fn content_of(&self, properties: &BTreeMap<String, String>, property: &str) -> Option<Vec<u8>> {
        let path = properties.get(property)?;
        match self.tls_files.get(property) {
            Some(file) if file.configured_path == *path => Some(file.content.clone()),
            _ => fs::read(path).ok(),
        }
    }

    /// Gives a client these credentials, except where consumers or producers have their own. They
    /// must not be dropped before the client is created.
    pub(super) fn apply(&self, client: &mut ClientConfig) {
        for (property, file) in &self.tls_files {
            if client.get(property) == Some(file.configured_path.as_str()) {
                client.set(*property, file.copy.path());
            }
        }
        for (property, value) in &self.values {
            if client.get(property).is_none() {
                client.set(property, value);
            }
        }
    }
}

impl TlsFile {
    fn read(path: &str) -> Result<Self, String> {
        let content = read_file(Path::new(path))?;
        let copy = MemoryFile::create(&content)
            .map_err(|error| format!("{path} cannot be copied: {error}"))?;
        Ok(Self {
            configured_path: path.to_owned(),
            content,
            copy,
        })
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    match fs::read(path) {
        Ok(content) if content.trim_ascii().is_empty() => {
            Err(format!("{} is empty", path.display()))
        }
        Ok(content) => Ok(content),
        Err(error) => Err(format!("{} cannot be read: {error}", path.display())),
    }
}

/// Returns the text of a file without the line break at its end.
fn read_value(path: &Path) -> Result<String, String> {
    let text = String::from_utf8(read_file(path)?)
        .map_err(|_| format!("{} is not UTF-8", path.display()))?;
    Ok(text.trim_end_matches(['\n', '\r']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_keystore_or_revocation_list_gives_other_credentials() {
        for property in ["ssl.keystore.location", "ssl.crl.location"] {
            let file = MemoryFile::create(b"\xffold").unwrap();
            let config = Config {
                properties: [(property.to_owned(), file.path())].into(),
                ..Config::default()
            };
            let old = NodeCredentials::read(&config).unwrap();
            assert_eq!(NodeCredentials::read(&config).unwrap(), old);

            fs::write(file.path(), b"\xffnew").unwrap();
            let new = NodeCredentials::read(&config).unwrap();
            assert_ne!(new, old, "{property}");
            assert!(!new.has_same_tls_files(&old), "{property}");
        }
    }
}
