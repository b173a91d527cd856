//! Defines the errors of a configuration, which are all reported together.

use std::fmt;

/// One invalid or missing value of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The key as it is written in the file (`drain.timeout`), or the variable or flag that set it.
    pub key: String,
    /// The invalid value. `None` if a value is missing or must not be shown.
    pub value: Option<String>,
    /// What is allowed, or why the value is refused.
    pub allowed: String,
}

impl ConfigError {
    /// Creates an error about a configuration key without a value to show.
    pub fn new(key: impl Into<String>, allowed: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            value: None,
            allowed: allowed.into(),
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{} = {value}: {}", self.key, self.allowed),
            None => write!(f, "{}: {}", self.key, self.allowed),
        }
    }
}

/// All errors of a configuration; never empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            error.fmt(f)?;
        }
        Ok(())
    }
}
