//! Secrets from the worker's environment or from files.

use std::path::PathBuf;

use crate::handlers::{SecretError, Secrets};

/// The prefix of environment variables that hold secrets.
const PREFIX: &str = "STANDFAST_SECRET_";

/// Reads the variable `STANDFAST_SECRET_NAME`, or else the file `NAME` in the secrets folder.
#[derive(Clone, Debug, Default)]
pub struct EnvironmentSecrets {
    /// A folder with one file per secret, as mounted by container platforms.
    pub folder: Option<PathBuf>,
}

impl Secrets for EnvironmentSecrets {
    fn resolve(&self, name: &str) -> Result<String, SecretError> {
        if let Ok(value) = std::env::var(format!("{PREFIX}{name}")) {
            return Ok(value);
        }
        let Some(folder) = &self.folder else { return Err(SecretError::Unknown(name.to_owned())) };
        match std::fs::read_to_string(folder.join(name)) {
            Ok(text) => Ok(text.trim_end_matches(['\n', '\r']).to_owned()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Err(SecretError::Unknown(name.to_owned()))
            }
            Err(error) => {
                Err(SecretError::Unreadable { name: name.to_owned(), why: error.to_string() })
            }
        }
    }
}
