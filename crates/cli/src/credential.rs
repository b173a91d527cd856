//! Reads the credential that the commands send.
//!
//! No flag takes a password, because every user of a machine can see the arguments of its processes.

use std::env;
use std::path::{Path, PathBuf};

use reqwest::RequestBuilder;

const PASSWORD_VARIABLE: &str = "SLUICE_PASSWORD";

/// The flags that say who runs a command.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CredentialArgs {
    /// An API key or a token, if access control is on
    #[arg(
        long,
        global = true,
        value_name = "KEY",
        env = "SLUICE_API_KEY",
        hide_env_values = true
    )]
    api_key: Option<String>,
    /// Your Kafka user, if the nodes accept Kafka's logins. Its password is in SLUICE_PASSWORD or in
    /// --password-file
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        env = "SLUICE_USER",
        hide_env_values = true
    )]
    user: Option<String>,
    /// The file with the password of --user
    #[arg(long, global = true, value_name = "FILE", env = "SLUICE_PASSWORD_FILE")]
    password_file: Option<PathBuf>,
}

pub(super) enum Credential {
    None,
    Bearer(String),
    Basic { user: String, password: String },
}

impl CredentialArgs {
    /// # Errors
    /// What is wrong with the flags. It has no credential.
    pub(super) fn read(&self) -> Result<Credential, String> {
        // An empty variable is how a shell unsets it for one command.
        let api_key = self.api_key.clone().filter(|key| !key.is_empty());
        let Some(user) = self.user.clone().filter(|user| !user.is_empty()) else {
            return Ok(api_key.map_or(Credential::None, Credential::Bearer));
        };
        if api_key.is_some() {
            return Err(
                "set either --user (SLUICE_USER) or --api-key (SLUICE_API_KEY), not both"
                    .to_owned(),
            );
        }
        if user.contains(':') {
            return Err(format!(
                "--user must have no colon: put the password into {PASSWORD_VARIABLE} or --password-file"
            ));
        }
        let password = match &self.password_file {
            Some(path) => read_password(path)?,
            None => env::var(PASSWORD_VARIABLE).unwrap_or_default(),
        };
        if password.is_empty() {
            return Err(format!(
                "--user needs a password, in {PASSWORD_VARIABLE} or --password-file"
            ));
        }
        Ok(Credential::Basic { user, password })
    }
}

/// A password can end with a space, but not with the line break that an editor adds.
fn read_password(path: &Path) -> Result<String, String> {
    let read = std::fs::read_to_string(path);
    // Somebody may have given the password in place of the path.
    let text = read.map_err(|error| format!("--password-file cannot be read: {error}"))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

impl Credential {
    pub(super) fn add_to(&self, request: RequestBuilder) -> RequestBuilder {
        match self {
            Self::None => request,
            Self::Bearer(token) => request.bearer_auth(token),
            Self::Basic { user, password } => request.basic_auth(user, Some(password)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(user: &str, api_key: &str, password_file: &str) -> Result<Credential, String> {
        let args = CredentialArgs {
            api_key: Some(api_key.to_owned()),
            user: Some(user.to_owned()),
            password_file: Some(password_file.into()),
        };
        args.read()
    }

    #[test]
    fn a_mistake_is_named_without_the_password() {
        for (result, expected) in [
            (login("alice:hunter2", "", "/dev/null"), "no colon"),
            (login("alice", "hunter2", "/dev/null"), "not both"),
            (login("alice", "", "/dev/null"), "needs a password"),
            (login("alice", "", "hunter2"), "cannot be read"),
        ] {
            let mistake = result.err().unwrap();
            assert!(mistake.contains(expected), "{mistake}");
            assert!(!mistake.contains("hunter2"), "{mistake}");
        }
    }
}
