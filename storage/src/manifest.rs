//! Verifies the files through which fjall locates a closed database's tables.
//!
//! ```text
//! <database>/version                written at creation
//!            keyspaces/0/           catalog: the names of the other keyspaces
//!            keyspaces/<n>/current  active manifest: id u64 | xxh3 u128 | 0 u8
//!            keyspaces/<n>/v<id>    manifest: the list of tables          little-endian
//!            keyspaces/<n>/tables/
//! ```
//!
//! fjall does not verify the checksum, and deletes the tables of a keyspace without `current` as
//! unfinished. Both are therefore checked here first. Only cataloged keyspaces matter: deletion
//! removes the name first, then the files in any order.

use std::{
    fs,
    io::{self, ErrorKind},
    path::Path,
};

use fjall::{AbstractTree as _, SeqNo};
use lsm_tree::{Guard as _, SequenceNumberCounter};
use xxhash_rust::xxh3::xxh3_128;

use crate::{error::OpenError, synced::Synced};

/// The keyspace that holds the names.
const NAMES: u64 = 0;

/// Verifies all keyspaces. Read-only, except that a partly created database is removed so that it
/// can be recreated.
pub(crate) fn check(database: &Path, synced: Synced) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { path: database.to_owned(), source };
    let numbers = names(&database.join("keyspaces")).map_err(failed)?;
    let version = database.join("version");
    if found(fs::read(&version)).map_err(failed)?.is_none_or(|version| version.is_empty()) {
        if !numbers.is_empty() || synced.last > 0 {
            return Err(damaged(&version, "file is missing or empty"));
        }
        // The first startup crashed early, and fjall would fail on the leftovers.
        return found(fs::remove_dir_all(database)).map(|_| ()).map_err(failed);
    }
    let mut numbers: Vec<u64> = numbers.iter().filter_map(|number| number.parse().ok()).collect();
    numbers.sort_unstable();
    let mut named = None;
    for number in &numbers {
        let path = database.join("keyspaces").join(number.to_string());
        let Err(damage) = keyspace(&path, *number == NAMES && numbers.len() > 1) else {
            continue;
        };
        if *number == NAMES {
            return Err(damage);
        }
        let named = match &named {
            Some(named) => named,
            None => {
                named.insert(named_keyspaces(database).map_err(|e| OpenError::of(database, e))?)
            }
        };
        if named.contains(number) {
            return Err(damage);
        }
    }
    Ok(())
}

fn damaged(path: &Path, reason: &str) -> OpenError {
    OpenError::Damaged { path: path.to_owned(), reason: reason.to_owned() }
}

/// Checks that a keyspace is intact, or unfinished and without tables.
fn keyspace(path: &Path, is_needed: bool) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { path: path.to_owned(), source };
    let current = path.join("current");
    let Some(content) = found(fs::read(&current)).map_err(failed)? else {
        if is_needed || !names(&path.join("tables")).map_err(failed)?.is_empty() {
            return Err(damaged(&current, "file is missing"));
        }
        return Ok(());
    };
    let Some((id, sum)) = parse(&content) else {
        return Err(damaged(&current, "invalid file size"));
    };
    let manifest = path.join(format!("v{id}"));
    let Some(content) = found(fs::read(&manifest)).map_err(failed)? else {
        return Err(damaged(&manifest, "file is missing"));
    };
    if xxh3_128(&content) != sum {
        return Err(damaged(&manifest, "checksum mismatch"));
    }
    Ok(())
}

/// The keyspace IDs in the catalog. fjall deletes all others on open.
fn named_keyspaces(database: &Path) -> fjall::Result<Vec<u64>> {
    let path = database.join("keyspaces").join(NAMES.to_string());
    let counter = SequenceNumberCounter::default;
    let names = lsm_tree::Config::new(path, counter(), counter()).open()?;
    let mut numbers = Vec::new();
    for row in names.prefix("n", SeqNo::MAX, None) {
        let key = row.key()?;
        numbers.extend(key.last_chunk().map(|number| u64::from_be_bytes(*number)));
    }
    Ok(numbers)
}

/// Parses `current`: the active manifest's ID and checksum.
pub(crate) fn parse(current: &[u8]) -> Option<(u64, u128)> {
    let (id, rest) = current.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk()?;
    (rest == [0]).then(|| (u64::from_le_bytes(*id), u128::from_le_bytes(*sum)))
}

/// A directory's entry names; empty if it is missing.
fn names(directory: &Path) -> io::Result<Vec<String>> {
    let Some(entries) = found(fs::read_dir(directory))? else {
        return Ok(Vec::new());
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::path::PathBuf;

    use fjall::{Database, KeyspaceCreateOptions};

    use super::*;

    const SYNCED: Synced = Synced { first: 1, last: 1 };

    fn made(path: &Path) -> PathBuf {
        let database = Database::builder(path).worker_threads(2).open().unwrap();
        let rows = database.keyspace("rows", KeyspaceCreateOptions::default).unwrap();
        rows.insert("a", "b").unwrap();
        rows.rotate_memtable_and_wait().unwrap();
        path.join("keyspaces/1")
    }

    fn refused(path: &Path, words: [&str; 2]) {
        let text = check(path, SYNCED).unwrap_err().to_string();
        assert!(words.into_iter().all(|word| text.contains(word)), "{text}");
    }

    #[test]
    fn what_fjall_writes_is_in_order() {
        let dir = tempfile::tempdir().unwrap();
        made(dir.path());
        check(dir.path(), SYNCED).unwrap();
    }

    #[test]
    fn a_keyspace_that_fjall_would_delete_is_found_first() {
        for keyspace in ["0", "1"] {
            let dir = tempfile::tempdir().unwrap();
            made(dir.path());
            let current = dir.path().join("keyspaces").join(keyspace).join("current");
            fs::remove_file(&current).unwrap();
            refused(dir.path(), [current.to_str().unwrap(), "missing"]);
        }
    }

    /// Deletion removes the name, then `current`, then the other files in any order.
    #[test]
    fn a_keyspace_that_was_being_deleted_is_no_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = made(dir.path());
        let whole = tempfile::tempdir().unwrap();
        fs::copy(path.join("current"), whole.path().join("current")).unwrap();
        let kept = {
            let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
            let rows = database.keyspace("rows", KeyspaceCreateOptions::default).unwrap();
            let kept = database.keyspace("kept", KeyspaceCreateOptions::default).unwrap();
            kept.insert("a", "b").unwrap();
            kept.rotate_memtable_and_wait().unwrap();
            database.delete_keyspace(rows).unwrap();
            kept.path().to_owned()
        };
        assert!(!path.exists());
        fs::create_dir_all(path.join("tables")).unwrap();
        fs::write(path.join("tables/0"), "a table").unwrap();
        check(dir.path(), SYNCED).unwrap();
        fs::copy(whole.path().join("current"), path.join("current")).unwrap();
        check(dir.path(), SYNCED).unwrap();
        fs::remove_file(kept.join("current")).unwrap();
        refused(dir.path(), [kept.to_str().unwrap(), "missing"]);
    }

    #[test]
    fn a_changed_manifest_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = made(dir.path());
        let (id, _) = parse(&fs::read(keyspace.join("current")).unwrap()).unwrap();
        let path = keyspace.join(format!("v{id}"));
        let whole = fs::read(&path).unwrap();
        for place in 0..whole.len() {
            let mut bytes = whole.clone();
            *bytes.get_mut(place).unwrap() ^= 4;
            fs::write(&path, bytes).unwrap();
            refused(dir.path(), [path.to_str().unwrap(), "checksum"]);
        }
    }

    #[test]
    fn a_first_start_that_was_killed_early_is_begun_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::create_dir_all(path.join("keyspaces")).unwrap();
        fs::write(path.join("0.jnl"), [0; 100]).unwrap();
        fs::write(path.join("version"), []).unwrap();
        assert!(Database::builder(&path).worker_threads(2).open().is_err(), "fjall now handles this; remove the workaround");
        refused(&path, ["version", "missing or empty"]);
        check(&path, Synced::default()).unwrap();
        Database::builder(&path).worker_threads(2).open().unwrap();
    }
}
