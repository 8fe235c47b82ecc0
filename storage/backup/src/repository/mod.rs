//! A backup destination: named objects in a directory or an S3 bucket.
//!
//! Objects are compressed, checksummed and optionally encrypted (`object.rs`). The descriptor holds
//! the format version and verifies the key (`descriptor.rs`). All calls block.

mod config;
mod control;
mod descriptor;
mod directory;
#[cfg(test)]
mod faults;
mod object;
mod s3;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use ring::rand::{SecureRandom as _, SystemRandom};

#[cfg(test)]
pub(crate) use self::faults::{Faults, Verb, mock_config};
use self::{config::Location, control::Control, directory::Directory, object::Key, s3::S3};
pub use self::{
    config::{Config, S3Config},
    control::Retry,
};

/// The size limit of an object before compression.
pub const MAX_OBJECT_BYTES: usize = 64 << 20;
/// Allows for the header and for zstd's expansion of incompressible data.
const MAX_STORED_BYTES: u64 = 65 << 20;
const MAX_NAME_BYTES: usize = 255;
const DESCRIPTOR: &str = "repository.json";
const DELETE_THREADS: usize = 8;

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
    /// Access is denied, or the bucket does not exist.
    #[error("failed to {operation}: {reason}")]
    Rejected { operation: String, reason: String },
    /// A disk or a quota has no space left.
    #[error("failed to {operation}: the destination is full: {reason}")]
    Full { operation: String, reason: String },
    /// A write-once destination refused to delete or replace an object.
    #[error("failed to {operation}: the destination's retention policy protects it: {reason}")]
    Retained { operation: String, reason: String },
    /// See [`Repository::with_cancellation`].
    #[error("cancelled")]
    Cancelled,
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
    fn initialize(&self, descriptor: Bytes, control: &Control) -> Result<(), Error>;
    fn put(&self, name: &str, bytes: Bytes, control: &Control) -> Result<(), Error>;
    /// Does nothing if the object exists.
    fn put_new(&self, name: &str, bytes: Bytes, control: &Control) -> Result<(), Error>;
    fn get(&self, name: &str, control: &Control) -> Result<Option<Vec<u8>>, Error>;
    fn size(&self, name: &str, control: &Control) -> Result<Option<u64>, Error>;
    fn delete(&self, name: &str, control: &Control) -> Result<(), Error>;
    /// `dir` is empty or ends with a slash. The result is unordered and may have foreign names.
    fn list(&self, dir: &str, control: &Control) -> Result<Vec<ObjectInfo>, Error>;
    /// Like the names of [`Self::list`], but a name with a final slash may stand for all below it.
    fn children(&self, dir: &str, control: &Control) -> Result<Vec<String>, Error>;
    fn now_ms(&self) -> Result<Option<u64>, Error>;
}

/// An open destination. Clones share its connections.
///
/// An object name consists of segments of `[A-Za-z0-9._-]` joined by `/`. No segment starts with a
/// dot.
#[derive(Clone)]
pub struct Repository {
    destination: Arc<str>,
    store: Arc<dyn Store>,
    descriptor: Bytes,
    key: Option<Key>,
    control: Control,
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
        // Others may be able to read a bucket, unlike an owner-only directory.
        if config.encryption_key.is_empty() && matches!(config.location()?, Location::S3 { .. }) {
            return Err(Error::Config(format!(
                "a new S3 destination needs backup.encryptionKey or --key-file; to store backups unencrypted, set the key to {}",
                config::NO_KEY
            )));
        }
        let descriptor = descriptor::create(config.secret())?;
        store.initialize(descriptor.into(), &Control::for_opening())?;
        // A concurrent creator may have won, with a different salt.
        Self::load(config, store)?.ok_or_else(|| {
            let reason = "it is not empty and has no repository.json";
            unavailable("create a repository in", &config.destination, reason)
        })
    }

    fn load(config: &Config, store: Arc<dyn Store>) -> Result<Option<Self>, Error> {
        let Some(bytes) = store.get(DESCRIPTOR, &Control::for_opening())? else { return Ok(None) };
        let key = descriptor::unlock(&bytes, config.secret())?;
        let (destination, control) = (config.destination.as_str().into(), Control::default());
        Ok(Some(Self { destination, store, descriptor: bytes.into(), key, control }))
    }

    /// Replaces the default policy for this handle and its future clones.
    #[must_use]
    pub fn with_retry(mut self, retry: Retry) -> Self {
        self.control.retry = retry;
        self
    }

    /// Ends the retries of this handle and its future clones when `is_cancelled` returns true. Each
    /// request then gets one brief attempt, so that a cancelled operation can clean up.
    #[must_use]
    pub fn with_cancellation(
        mut self,
        is_cancelled: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        self.control.is_cancelled = Arc::new(is_cancelled);
        self
    }

    /// The age and last error of the oldest request that any clone is retrying.
    pub fn retrying(&self) -> Option<(Duration, String)> {
        self.control.longest_failing()
    }

    /// Checks that the destination still holds the repository that was opened.
    ///
    /// # Errors
    /// The descriptor is gone or was replaced, or the destination is unavailable.
    pub fn confirm(&self) -> Result<(), Error> {
        match self.store.get(DESCRIPTOR, &self.control)? {
            Some(bytes) if bytes == self.descriptor => Ok(()),
            Some(_) | None => Err(Error::NotARepository(self.to_string())),
        }
    }

    /// Writes the descriptor again if it is gone. Unlike [`Self::open_or_create`], this accepts the
    /// objects that a writer has added since the destination was emptied.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn restore_descriptor(&self) -> Result<(), Error> {
        let control = Control::for_opening();
        match self.store.get(DESCRIPTOR, &control)? {
            Some(_) => Ok(()),
            None => self.store.put_new(DESCRIPTOR, self.descriptor.clone(), &control),
        }
    }

    /// Unix time by the clock of [`ObjectInfo::modified_ms`], up to about a second behind. `None` if
    /// an S3 server sends no `Date`, or a directory is not writable.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn now_ms(&self) -> Result<Option<u64>, Error> {
        self.store.now_ms()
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
        let size = bytes.len() as u64;
        match self.store.put(name, bytes.into(), &self.control) {
            // The refusal may be of a repeated attempt, after the first has succeeded.
            Err(Error::Retained { .. } | Error::Rejected { .. } | Error::Full { .. })
                if self.get(name).is_ok_and(|stored| stored == data) =>
            {
                Ok(size)
            }
            result => result.map(|()| size),
        }
    }

    /// Writes an object unless it exists. Returns whether it now contains `data`. This is atomic
    /// only if the destination has conditional writes.
    ///
    /// # Errors
    /// As for [`Self::put`] and [`Self::get`].
    pub fn put_new(&self, name: &str, data: &[u8]) -> Result<bool, Error> {
        match self.get(name) {
            Err(Error::Missing(_)) => {}
            stored => return Ok(stored? == data),
        }
        let bytes = object::encode(name, data, self.key.as_ref())?;
        let written = self.store.put_new(name, bytes.into(), &self.control);
        match written {
            Ok(()) | Err(Error::Rejected { .. } | Error::Full { .. }) => match self.get(name) {
                Ok(stored) => Ok(stored == data),
                Err(error) => written.and(Err(error)),
            },
            Err(error) => Err(error),
        }
    }

    /// The stored size of an object, if it exists. Unlike a listing, this never lags.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn size(&self, name: &str) -> Result<Option<u64>, Error> {
        self.store.size(checked(name)?, &self.control)
    }

    /// Reads and verifies an object.
    ///
    /// # Errors
    /// The object is missing or corrupt, or the destination is unavailable.
    pub fn get(&self, name: &str) -> Result<Vec<u8>, Error> {
        let bytes = self.store.get(checked(name)?, &self.control)?;
        let mut bytes = bytes.ok_or_else(|| Error::Missing(name.to_owned()))?;
        object::decode(name, &mut bytes, self.key.as_ref())
    }

    /// Deletes an object durably, if it exists.
    ///
    /// # Errors
    /// The destination is unavailable or retains the object.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        self.store.delete(checked(name)?, &self.control)
    }

    /// Deletes objects in parallel. Returns the sorted names of those that the destination retains.
    ///
    /// # Errors
    /// The destination is unavailable. Any of the objects may have been deleted.
    pub fn delete_many(&self, names: &[impl AsRef<str>]) -> Result<Vec<String>, Error> {
        let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
        let next = AtomicUsize::new(0);
        let work = || {
            let mut retained = Vec::new();
            while let Some(&name) = names.get(next.fetch_add(1, Relaxed)) {
                match self.delete(name) {
                    Ok(()) => {}
                    Err(Error::Retained { .. }) => retained.push(name.to_owned()),
                    Err(error) => {
                        next.store(names.len(), Relaxed);
                        return Err(error);
                    }
                }
            }
            Ok(retained)
        };
        thread::scope(|scope| {
            // If a thread cannot start, the others do its share.
            let spawn = |_| thread::Builder::new().spawn_scoped(scope, work).ok();
            let threads: Vec<_> = (1..DELETE_THREADS.min(names.len())).filter_map(spawn).collect();
            let mut retained = work()?;
            for thread in threads {
                retained.extend(thread.join().unwrap_or_else(|p| std::panic::resume_unwind(p))?);
            }
            retained.sort_unstable();
            Ok(retained)
        })
    }

    /// Lists the objects below `dir` recursively, sorted by name. An empty `dir` selects all. Some
    /// services omit new objects and show deleted ones for a while.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn list(&self, dir: &str) -> Result<Vec<ObjectInfo>, Error> {
        let mut objects = self.store.list(&checked_dir(dir)?, &self.control)?;
        objects.retain(|object| is_valid_name(&object.name));
        objects.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// The sorted names of the directories in `dir`, without listing the objects below them.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn directories(&self, dir: &str) -> Result<Vec<String>, Error> {
        let dir = checked_dir(dir)?;
        let children = self.store.children(&dir, &self.control)?;
        let names = children.iter().filter_map(|name| name.strip_prefix(&dir)?.split_once('/'));
        let names: BTreeSet<_> = names.map(|(name, _)| name).collect();
        Ok(names.into_iter().filter(|name| is_valid_segment(name)).map(str::to_owned).collect())
    }

    /// Deletes the leftovers of writes that were interrupted before this Unix time.
    ///
    /// # Errors
    /// The destination is unavailable.
    pub fn remove_partial(&self, older_than_ms: u64) -> Result<(), Error> {
        let partial = self.store.list(directory::PARTIAL, &self.control)?;
        let mut expired = partial.iter().filter(|file| {
            let name = file.name.strip_prefix(directory::PARTIAL);
            file.modified_ms < older_than_ms && name.is_some_and(is_valid_name)
        });
        expired.try_for_each(|file| self.store.delete(&file.name, &self.control))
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

/// Empty, or ends with a slash.
fn checked_dir(dir: &str) -> Result<String, Error> {
    match dir.trim_end_matches('/') {
        "" => Ok(String::new()),
        dir => Ok(format!("{}/", checked(dir)?)),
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
