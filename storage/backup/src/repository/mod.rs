//! A backup destination: named objects in a directory or an S3 bucket.
//!
//! Objects are compressed, checksummed and optionally encrypted (`object.rs`). The descriptor holds
//! the format version and verifies the key (`descriptor.rs`). All calls block.

mod config;
mod descriptor;
mod directory;
mod object;
mod s3;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

use ring::rand::{SecureRandom as _, SystemRandom};

pub use self::config::{Config, S3Config};
use self::{config::Location, directory::Directory, object::Key, s3::S3};

/// The size limit of an object before compression.
pub const MAX_OBJECT_BYTES: usize = 64 << 20;
/// Allows for the header and for zstd's expansion of incompressible data.
const MAX_STORED_BYTES: u64 = 65 << 20;
const MAX_NAME_BYTES: usize = 255;
const DESCRIPTOR: &str = "repository.json";

/// A failed repository operation. Messages contain no secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting or object name is invalid.
    #[error("{0}")]
    Config(String),
    /// The destination has no descriptor.
    #[error("{0} is not a backup repository: it has no repository.json")]
    NotARepository(String),
    /// A newer release wrote the repository.
    #[error("backup format version {0} is not supported; use a newer release")]
    UnsupportedVersion(u32),
    /// The repository is encrypted, but no key is set.
    #[error("the repository is encrypted; set backup.encryptionKey or use --key-file")]
    KeyRequired,
    /// A key is set, but the repository was created without one.
    #[error("the repository is not encrypted; remove the encryption key or use a new destination")]
    NotEncrypted,
    /// The descriptor is intact, but was created with another key.
    #[error("wrong encryption key")]
    WrongKey,
    /// The named object does not exist.
    #[error("backup object {0} is missing")]
    Missing(String),
    /// An object failed validation.
    #[error("backup object {name} is corrupt: {reason}")]
    Corrupt {
        /// The object.
        name: String,
        /// The check that failed.
        reason: &'static str,
    },
    /// The named object exceeds [`MAX_OBJECT_BYTES`].
    #[error("backup object {0} is larger than 64 MiB")]
    TooLarge(String),
    /// An I/O, network or S3 error. Transient S3 errors have already been retried.
    #[error("failed to {operation}: {reason}")]
    Unavailable {
        /// A verb and its target.
        operation: String,
        /// The underlying error.
        reason: String,
    },
}

fn corrupt(name: &str, reason: &'static str) -> Error {
    Error::Corrupt { name: name.to_owned(), reason }
}

fn unavailable(verb: &str, target: impl fmt::Display, reason: impl fmt::Display) -> Error {
    Error::Unavailable { operation: format!("{verb} {target}"), reason: reason.to_string() }
}

/// A listed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The full name.
    pub name: String,
    /// Stored bytes.
    pub size: u64,
    /// Unix time of the last write, by the destination's clock.
    pub modified_ms: u64,
}

/// Storage for encoded objects. Writes are atomic, and durable when they return.
trait Store: Send + Sync {
    /// Writes the descriptor if the destination is empty, and otherwise does nothing.
    fn initialize(&self, descriptor: &[u8]) -> Result<(), Error>;
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error>;
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Error>;
    fn delete(&self, name: &str) -> Result<(), Error>;
    /// `dir` is empty or ends with a slash. The result is unordered and may have foreign names.
    fn list(&self, dir: &str) -> Result<Vec<ObjectInfo>, Error>;
}

/// An open destination. Clones share its connections.
///
/// An object name consists of segments of `[A-Za-z0-9._-]` joined by `/`. No segment starts with a
/// dot.
#[derive(Clone)]
pub struct Repository {
    destination: Arc<str>,
    store: Arc<dyn Store>,
    key: Option<Key>,
}

impl Repository {
    /// Opens an existing repository without writing to it.
    ///
    /// # Errors
    /// The destination is unavailable or not a repository, or the key does not match.
    pub fn open(config: &Config) -> Result<Self, Error> {
        Self::load(config, connect(config)?)?
            .ok_or_else(|| Error::NotARepository(config.destination.clone()))
    }

    /// Opens a repository, or creates one if the destination is empty.
    ///
    /// # Errors
    /// As for [`Self::open`]. A destination with other files is rejected, because pruning could
    /// delete them.
    pub fn open_or_create(config: &Config) -> Result<Self, Error> {
        let store = connect(config)?;
        if let Some(repository) = Self::load(config, store.clone())? {
            return Ok(repository);
        }
        store.initialize(&descriptor::create(&config.encryption_key)?)?;
        // A concurrent creator may have won, with a different salt.
        Self::load(config, store)?.ok_or_else(|| {
            let reason = "it is not empty and has no repository.json";
            unavailable("create a repository in", &config.destination, reason)
        })
    }

    fn load(config: &Config, store: Arc<dyn Store>) -> Result<Option<Self>, Error> {
        let Some(bytes) = store.get(DESCRIPTOR)? else { return Ok(None) };
        let key = descriptor::unlock(&bytes, &config.encryption_key)?;
        Ok(Some(Self { destination: config.destination.as_str().into(), store, key }))
    }

    /// Whether objects are encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// Writes or replaces an object atomically and durably. Returns its stored size.
    ///
    /// # Errors
    /// The object is too large or the destination is unavailable.
    pub fn put(&self, name: &str, data: &[u8]) -> Result<u64, Error> {
        let bytes = object::encode(checked(name)?, data, self.key.as_ref())?;
        self.store.put(name, &bytes)?;
        Ok(bytes.len() as u64)
    }

    /// Reads and verifies an object.
    ///
    /// # Errors
    /// The object is missing or corrupt, or the destination is unavailable.
    pub fn get(&self, name: &str) -> Result<Vec<u8>, Error> {
        let bytes = self.store.get(checked(name)?)?;
        let mut bytes = bytes.ok_or_else(|| Error::Missing(name.to_owned()))?;
        object::decode(name, &mut bytes, self.key.as_ref())
    }

    /// Deletes an object durably, if it exists.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        self.store.delete(checked(name)?)
    }

    /// Lists the objects below `dir` recursively, sorted by name. An empty `dir` selects all.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn list(&self, dir: &str) -> Result<Vec<ObjectInfo>, Error> {
        let mut objects = match dir.trim_end_matches('/') {
            "" => self.store.list("")?,
            dir => self.store.list(&format!("{}/", checked(dir)?))?,
        };
        objects.retain(|object| is_valid_name(&object.name));
        objects.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Deletes the leftovers of writes that were interrupted before this Unix time.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn remove_partial(&self, older_than_ms: u64) -> Result<(), Error> {
        let partial = self.store.list(directory::PARTIAL)?;
        let mut expired = partial.iter().filter(|file| {
            let name = file.name.strip_prefix(directory::PARTIAL);
            file.modified_ms < older_than_ms && name.is_some_and(is_valid_name)
        });
        expired.try_for_each(|file| self.store.delete(&file.name))
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.destination)
    }
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Repository").field(&self.destination).finish()
    }
}

fn connect(config: &Config) -> Result<Arc<dyn Store>, Error> {
    Ok(match config.location()? {
        Location::Directory(root) => Arc::new(Directory { root: root.to_owned() }),
        Location::S3 { bucket, prefix } => Arc::new(S3::new(bucket, prefix, &config.s3)?),
    })
}

fn is_valid_segment(segment: &str) -> bool {
    !segment.is_empty()
        && !segment.starts_with('.')
        && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES && name != DESCRIPTOR && name.split('/').all(is_valid_segment)
}

/// Names come from manifests and command lines, and must not leave the destination.
fn checked(name: &str) -> Result<&str, Error> {
    match is_valid_name(name) {
        true => Ok(name),
        false => Err(Error::Config(format!("invalid backup object name {name:?}"))),
    }
}

fn random() -> Result<[u8; 16], Error> {
    let mut bytes = [0; 16];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| unavailable("generate", "random bytes", "getrandom failed"))?;
    Ok(bytes)
}

/// Runs every parser of this module on arbitrary input.
#[cfg(any(test, fuzzing))]
pub fn fuzz(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    object::fuzz(data);
    s3::fuzz(&text);
    let _ = descriptor::unlock(data, "");
    let _ = Config { destination: text.into_owned(), ..Config::default() }.validate();
}
