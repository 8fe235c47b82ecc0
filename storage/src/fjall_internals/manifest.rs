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

use xxhash_rust::xxh3::xxh3_128;

use super::catalog::named_keyspaces;
use crate::{disk::sync_marker::SyncMarker, error::OpenError};

/// The keyspace that holds the names.
pub(super) const CATALOG: u64 = 0;

/// Verifies all keyspaces. Read-only, except that a partly created database is removed so that it
/// can be recreated.
pub(crate) fn check(database: &Path, synced: SyncMarker) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { path: database.to_owned(), source };
    let numbers = list_dir(&database.join("keyspaces")).map_err(failed)?;
    let version = database.join("version");
    if ignore_not_found(fs::read(&version))
        .map_err(failed)?
        .is_none_or(|version| version.is_empty())
    {
        if !numbers.is_empty() || synced.last > 0 {
            return Err(corruption(&version, "file is missing or empty"));
        }
        // The first startup crashed early, and fjall would fail on the leftovers.
        return ignore_not_found(fs::remove_dir_all(database)).map(|_| ()).map_err(failed);
    }
    let mut numbers: Vec<u64> = numbers.iter().filter_map(|number| number.parse().ok()).collect();
    numbers.sort_unstable();
    let mut named = None;
    for number in &numbers {
        let path = database.join("keyspaces").join(number.to_string());
        let Err(error) = check_keyspace(&path, *number == CATALOG && numbers.len() > 1) else {
            continue;
        };
        if *number == CATALOG {
            return Err(error);
        }
        let named = match &named {
            Some(named) => named,
            None => named.insert(
                named_keyspaces(database).map_err(|e| OpenError::from_engine(database, e))?,
            ),
        };
        if named.contains(number) {
            return Err(error);
        }
    }
    Ok(())
}

fn corruption(path: &Path, reason: &str) -> OpenError {
    OpenError::Corrupt { path: path.to_owned(), reason: reason.to_owned() }
}

/// Checks that a keyspace is intact, or unfinished and without tables.
fn check_keyspace(path: &Path, is_needed: bool) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { path: path.to_owned(), source };
    let current = path.join("current");
    let Some(content) = ignore_not_found(fs::read(&current)).map_err(failed)? else {
        if is_needed || !list_dir(&path.join("tables")).map_err(failed)?.is_empty() {
            return Err(corruption(&current, "file is missing"));
        }
        return Ok(());
    };
    let Some((id, sum)) = parse(&content) else {
        return Err(corruption(&current, "invalid file size"));
    };
    let manifest = path.join(format!("v{id}"));
    let Some(content) = ignore_not_found(fs::read(&manifest)).map_err(failed)? else {
        return Err(corruption(&manifest, "file is missing"));
    };
    if xxh3_128(&content) != sum {
        return Err(corruption(&manifest, "checksum mismatch"));
    }
    Ok(())
}

/// Parses `current`: the active manifest's ID and checksum.
pub(crate) fn parse(current: &[u8]) -> Option<(u64, u128)> {
    let (id, rest) = current.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk()?;
    (rest == [0]).then(|| (u64::from_le_bytes(*id), u128::from_le_bytes(*sum)))
}

/// A directory's entry names; empty if it is missing.
fn list_dir(directory: &Path) -> io::Result<Vec<String>> {
    let Some(entries) = ignore_not_found(fs::read_dir(directory))? else {
        return Ok(Vec::new());
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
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

    const SYNCED: SyncMarker = SyncMarker { first: 1, last: 1 };

    fn create_database(path: &Path) -> PathBuf {
        let database = Database::builder(path).worker_threads(2).open().unwrap();
        let rows = database.keyspace("rows", KeyspaceCreateOptions::default).unwrap();
        rows.insert("a", "b").unwrap();
        rows.rotate_memtable_and_wait().unwrap();
        path.join("keyspaces/1")
    }

    fn assert_rejected(path: &Path, expected: [&str; 2]) {
        let text = check(path, SYNCED).unwrap_err().to_string();
        assert!(expected.into_iter().all(|fragment| text.contains(fragment)), "{text}");
    }

    #[test]
    fn intact_database_passes() {
        let dir = tempfile::tempdir().unwrap();
        create_database(dir.path());
        check(dir.path(), SYNCED).unwrap();
    }

    #[test]
    fn missing_current_is_detected() {
        for keyspace in ["0", "1"] {
            let dir = tempfile::tempdir().unwrap();
            create_database(dir.path());
            let current = dir.path().join("keyspaces").join(keyspace).join("current");
            fs::remove_file(&current).unwrap();
            assert_rejected(dir.path(), [current.to_str().unwrap(), "missing"]);
        }
    }

    /// Deletion removes the name, then `current`, then the other files in any order.
    #[test]
    fn partly_deleted_keyspace_is_not_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let path = create_database(dir.path());
        let original = tempfile::tempdir().unwrap();
        fs::copy(path.join("current"), original.path().join("current")).unwrap();
        let retained = {
            let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
            let rows = database.keyspace("rows", KeyspaceCreateOptions::default).unwrap();
            let retained = database.keyspace("kept", KeyspaceCreateOptions::default).unwrap();
            retained.insert("a", "b").unwrap();
            retained.rotate_memtable_and_wait().unwrap();
            database.delete_keyspace(rows).unwrap();
            retained.path().to_owned()
        };
        assert!(!path.exists());
        fs::create_dir_all(path.join("tables")).unwrap();
        fs::write(path.join("tables/0"), "a table").unwrap();
        check(dir.path(), SYNCED).unwrap();
        fs::copy(original.path().join("current"), path.join("current")).unwrap();
        check(dir.path(), SYNCED).unwrap();
        fs::remove_file(retained.join("current")).unwrap();
        assert_rejected(dir.path(), [retained.to_str().unwrap(), "missing"]);
    }

    #[test]
    fn corrupt_manifest_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = create_database(dir.path());
        let (id, _) = parse(&fs::read(keyspace.join("current")).unwrap()).unwrap();
        let path = keyspace.join(format!("v{id}"));
        let original = fs::read(&path).unwrap();
        for offset in 0..original.len() {
            let mut bytes = original.clone();
            *bytes.get_mut(offset).unwrap() ^= 4;
            fs::write(&path, bytes).unwrap();
            assert_rejected(dir.path(), [path.to_str().unwrap(), "checksum"]);
        }
    }

    #[test]
    fn interrupted_creation_is_restarted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::create_dir_all(path.join("keyspaces")).unwrap();
        fs::write(path.join("0.jnl"), [0; 100]).unwrap();
        fs::write(path.join("version"), []).unwrap();
        assert!(
            Database::builder(&path).worker_threads(2).open().is_err(),
            "fjall now handles this; remove the workaround"
        );
        assert_rejected(&path, ["version", "missing or empty"]);
        check(&path, SyncMarker::default()).unwrap();
        Database::builder(&path).worker_threads(2).open().unwrap();
    }
}
