//! The settings of a repository and their validation.

use std::{fmt, path::Path};

use super::{Error, is_valid_segment, s3};

/// The key that disables encryption explicitly.
pub(super) const NO_KEY: &str = "none";
const MIN_KEY_BYTES: usize = 16;
/// S3 limits a key, which is the prefix and the object name, to 1,024 bytes.
const MAX_PREFIX_BYTES: usize = 512;

/// The location and secrets of a repository.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Config {
    /// A directory or `s3://BUCKET[/PREFIX]`.
    pub destination: String,
    /// A secret of at least 16 bytes. `none` disables encryption, and so does an empty one, except
    /// for a new S3 repository.
    pub encryption_key: String,
    /// Ignored for a directory.
    pub s3: S3Config,
}

/// S3 settings. Empty fields fall back to the standard `AWS_*` variables and credentials file.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct S3Config {
    /// The service URL. A host that starts with `{bucket}.` forces virtual-hosted addressing.
    pub endpoint: String,
    /// The signing region.
    pub region: String,
    /// The access key ID.
    pub access_key_id: String,
    /// The secret access key.
    pub secret_access_key: String,
    /// The token of temporary credentials.
    pub session_token: String,
    /// A file with credentials, which is read for each request.
    pub credentials_file: String,
    /// A command that prints credentials.
    pub credential_process: String,
    /// A PEM file with CAs to trust in addition to the system's.
    pub ca_file: String,
}

pub(super) enum Location<'a> {
    Directory(&'a Path),
    /// A prefix that is not empty ends with a slash.
    S3 {
        bucket: &'a str,
        prefix: String,
    },
}

impl Config {
    /// An unencrypted repository in a directory.
    pub fn directory(path: &Path) -> Self {
        Self { destination: path.display().to_string(), ..Self::default() }
    }

    /// The secret that encrypts the repository; empty if there is none.
    pub fn secret(&self) -> &str {
        if self.encryption_key == NO_KEY { "" } else { &self.encryption_key }
    }

    /// Checks the syntax, without I/O.
    ///
    /// # Errors
    /// A setting is invalid. The message omits its value, which may contain a secret.
    pub fn validate(&self) -> Result<(), Error> {
        match self.location()? {
            Location::Directory(_) => Ok(()),
            Location::S3 { bucket, .. } => {
                s3::credentials::validate(&self.s3)?;
                s3::settings::endpoint(bucket, &self.s3, &|_| None).map(drop)
            }
        }
    }

    pub(super) fn location(&self) -> Result<Location<'_>, Error> {
        let invalid = |message: &str| Err(Error::Config(message.to_owned()));
        if (1..MIN_KEY_BYTES).contains(&self.secret().len()) {
            return invalid("the encryption key must have at least 16 bytes");
        }
        let destination = self.destination.as_str();
        let Some(path) = destination.strip_prefix("s3://") else {
            // A mistyped URL must not become a local directory.
            let is_url = destination.contains(":/") || destination.starts_with("s3:");
            if is_url || destination.is_empty() {
                return invalid("the destination must be a directory or s3://BUCKET/PREFIX");
            }
            return Ok(Location::Directory(Path::new(destination)));
        };
        let path = path.trim_end_matches('/');
        if path.len() > MAX_PREFIX_BYTES || !path.split('/').all(is_valid_segment) {
            return invalid(
                "the S3 bucket and prefix must be names of letters, digits, '.', '_' and '-' that do not start with '.', at most 512 bytes in total",
            );
        }
        Ok(match path.split_once('/') {
            Some((bucket, prefix)) => Location::S3 { bucket, prefix: format!("{prefix}/") },
            None => Location::S3 { bucket: path, prefix: String::new() },
        })
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("destination", &self.destination)
            .field("s3", &self.s3)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for S3Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Config").field("region", &self.region).finish_non_exhaustive()
    }
}
