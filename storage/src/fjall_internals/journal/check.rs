//! Verifies that the journals still contain every synced commit.
//!
//! Commits are numbered consecutively (`keyspace/commit.rs`), and the sync marker records the last
//! synced one. An out-of-order sequence number indicates corruption, as do these three patterns:
//!
//! ```text
//! 3.jnl …│ 42 │ 43 ▒▒▒▒   4.jnl │ 45 │   a gap: 44 was in the unreadable part
//! 4.jnl …│ 45 │ 46 │                     ends at 46, but 48 was synced
//! 4.jnl …│ 45 │ ▒▒▒▒▒ │ 47 │ 48 │        intact commits after a torn one, although
//!                                        each was synced before the next was written
//! ```
//!
//! Any other invalid tail is the normal result of a crash or power loss.
//!
//! After a failed fsync, data beyond the last synced commit may exist only in the page cache,
//! marked clean. [`VerifiedJournals::repair_tails`] rewrites it.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use super::{Unsynced, batch, journals, reader};
use crate::{
    disk::sync_marker::{self, SyncMarker},
    error::{OpenError, io_error_at},
};

/// Start marker, commit number row and end marker.
pub(super) const COMMIT_SIZE_MIN: u64 = 57;

/// The end of a journal's intact batches.
struct JournalEnd {
    journal: PathBuf,
    offset: u64,
}

impl JournalEnd {
    fn at(&self, offset: u64) -> Self {
        Self { journal: self.journal.clone(), offset }
    }

    fn corruption(&self, reason: &str) -> OpenError {
        OpenError::Corrupt {
            path: self.journal.clone(),
            reason: format!("invalid batch at byte {}: {reason}", self.offset),
        }
    }
}

/// Journals that contain every synced commit.
#[derive(Default)]
pub(crate) struct VerifiedJournals {
    /// The offsets of torn writes.
    torn: Vec<JournalEnd>,
    /// Intact batches at the end of the last journal that are not known to be synced.
    unsynced: Option<(JournalEnd, u64)>,
}

impl VerifiedJournals {
    /// Truncates torn batches and makes the remainder durable. fjall fails on a complete batch with
    /// a bad checksum, and allocates whatever size a torn batch declares.
    pub(crate) fn repair_tails(&self) -> Result<(), OpenError> {
        for end in &self.torn {
            tracing::warn!(path = %end.journal.display(), offset = end.offset, "truncating torn journal write; no acknowledged data is affected");
            let truncate = || {
                let file = OpenOptions::new().write(true).open(&end.journal)?;
                file.set_len(end.offset)?;
                file.sync_all()
            };
            truncate().map_err(io_error_at(&end.journal))?;
        }
        match &self.unsynced {
            Some((from, to)) => rewrite_and_sync(from, *to).map_err(io_error_at(&from.journal)),
            None => Ok(()),
        }
    }
}

/// Rewrites a byte range unchanged and syncs it.
fn rewrite_and_sync(from: &JournalEnd, to: u64) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(&from.journal)?;
    let (mut offset, mut buffer) = (from.offset, vec![0; 1 << 20]);
    while offset < to {
        let size = usize::try_from(to - offset).unwrap_or(usize::MAX).min(buffer.len());
        let (part, _) = buffer.split_at_mut(size);
        file.read_exact_at(part, offset)?;
        file.write_all_at(part, offset)?;
        offset += size as u64;
    }
    file.sync_all()
}

/// Verifies all journals of a closed database. Read-only.
pub(crate) fn check(
    path: &Path,
    synced: SyncMarker,
    unsynced: Unsynced,
) -> Result<VerifiedJournals, OpenError> {
    let mut last: Option<u64> = None;
    let mut last_seqno = None;
    let mut verified = VerifiedJournals::default();
    // Where the next commit would start, and whether torn data is there.
    let mut end: Option<(JournalEnd, bool)> = None;
    for journal in journals(path).map_err(io_error_at(path))? {
        let (mut offset, mut synced_to) = (0, 0);
        let mut reader = reader(&journal).map_err(io_error_at(&journal))?;
        let before = last;
        while let Some(batch) = batch::read(&mut reader).map_err(io_error_at(&journal))? {
            offset += batch.size;
            let Some(number) = batch.number else {
                continue;
            };
            if synced == SyncMarker::MISSING {
                let reason = "file is missing, so lost commits cannot be detected".to_owned();
                return Err(OpenError::Corrupt { path: sync_marker::path_of(path), reason });
            }
            if let (None, Some(torn)) = (last, verified.torn.first()) {
                return Err(torn.corruption("a later journal has commits"));
            }
            // Compare numbered commits only. After a restart fjall resumes from the highest row
            // seqno, so it may reuse the seqno of its own batch that cleared a keyspace.
            if last_seqno >= Some(batch.seqno) {
                let reason = format!("sequence number of commit {number} is out of order");
                return Err(OpenError::Corrupt { path: journal, reason });
            }
            last_seqno = Some(batch.seqno);
            if let Some(last) = last.filter(|last| *last >= synced.first)
                && number != last + 1
            {
                let reason = format!("commit {} is missing before {number}", last + 1);
                return Err(match &end {
                    Some((end, _)) => end.corruption(&reason),
                    None => OpenError::Corrupt { path: journal, reason },
                });
            }
            last = Some(number);
            if number <= synced.last {
                synced_to = offset;
            }
        }
        let found = JournalEnd { journal, offset };
        let is_torn = is_torn(&found).map_err(io_error_at(&found.journal))?;
        verified.unsynced = (synced_to < offset).then(|| (found.at(synced_to), offset));
        if is_torn {
            verified.torn.push(found.at(offset));
        }
        // If this journal has no commits and the previous one is torn, the end stays there.
        if last != before || !end.as_ref().is_some_and(|(_, is_torn)| *is_torn) {
            end = Some((found, is_torn));
        }
    }
    let Some((end, is_torn)) = end else {
        let reason = "journal is missing".to_owned();
        return match synced.last {
            0 => Ok(verified),
            _ => Err(OpenError::Corrupt { path: path.to_owned(), reason }),
        };
    };
    let Some(last) = last else {
        let was_synced = |number, _| number == synced.last || synced == SyncMarker::MISSING;
        if is_torn && has_commit_after(&end, was_synced).map_err(io_error_at(&end.journal))? {
            return Err(end.corruption("synced commits follow it"));
        }
        // All commits have been flushed to tables.
        return Ok(verified);
    };
    if last < synced.last {
        let reason = format!("commits {} to {} were synced but are missing", last + 1, synced.last);
        return Err(end.corruption(&reason));
    }
    // Accept only numbers that fit in the remaining bytes. A payload can imitate a commit, but its
    // sender does not know the current number.
    let is_possible = |number, capacity| (last + 2..=last + 1 + capacity).contains(&number);
    if unsynced == Unsynced::Last
        && is_torn
        && last >= synced.first
        && has_commit_after(&end, is_possible).map_err(io_error_at(&end.journal))?
    {
        return Err(end.corruption("later commits follow it"));
    }
    Ok(verified)
}

/// Whether non-zero bytes follow the last intact batch. fjall preallocates journals with zeros.
fn is_torn(end: &JournalEnd) -> io::Result<bool> {
    static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
    let mut file = File::open(&end.journal)?;
    file.seek(SeekFrom::Start(end.offset))?;
    let mut buffer = vec![0; ZEROS.len()];
    loop {
        let size = file.read(&mut buffer)?;
        if size == 0 {
            return Ok(false);
        }
        if buffer.get(..size) != ZEROS.get(..size) {
            return Ok(true);
        }
    }
}

/// Whether an intact commit follows the torn one. `accepts` receives its number and how many
/// commits fit in the remaining bytes.
fn has_commit_after(end: &JournalEnd, accepts: impl Fn(u64, u64) -> bool) -> io::Result<bool> {
    let bytes = fs::read(&end.journal)?;
    let start = usize::try_from(end.offset).unwrap_or(usize::MAX).min(bytes.len());
    let (_, rest) = bytes.split_at(start);
    let capacity = rest.len() as u64 / COMMIT_SIZE_MIN;
    for (offset, window) in rest.windows(batch::MAGIC.len()).enumerate() {
        if window == batch::MAGIC {
            let (_, mut following) = rest.split_at(offset + window.len());
            let number = batch::read(&mut following)?.and_then(|batch| batch.number);
            if number.is_some_and(|number| accepts(number, capacity)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
pub(super) mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::keyspace::commit;

    /// A fjall batch containing only the commit number.
    pub(crate) fn intact(number: u64) -> Vec<u8> {
        let (key, value) = (commit::KEY, commit::encode(number));
        let item = [&[2, 0, 0], &[0; 8][..], &[1, 0], &[9, 0, 0, 0], &[9, 0, 0, 0], &key, &value];
        let item = item.concat();
        let end = [&[3], &xxh3_64(&item).to_le_bytes()[..], &batch::MAGIC].concat();
        [&[1, 1, 0, 0, 0], &number.to_le_bytes()[..], &item, &end].concat()
    }

    pub(crate) fn torn() -> Vec<u8> {
        let mut batch = intact(1_000);
        batch.splice(20..30, [7; 10]);
        batch
    }

    /// Writes `3.jnl` and `4.jnl`, checks them and returns their sizes after repair.
    fn check_and_repair(
        journals: [&[Vec<u8>]; 2],
        last: u64,
        unsynced: Unsynced,
    ) -> Result<[usize; 2], String> {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["3.jnl", "4.jnl"].map(|name| dir.path().join(name));
        for (path, batches) in paths.iter().zip(journals) {
            fs::write(path, [batches.concat(), vec![0; 100_000]].concat()).unwrap();
        }
        let verified = check(dir.path(), SyncMarker { first: 1, last }, unsynced);
        verified.map_err(|e| e.to_string())?.repair_tails().unwrap();
        Ok(paths.map(|path| usize::try_from(fs::metadata(path).unwrap().len()).unwrap()))
    }

    fn assert_rejected(
        journals: [&[Vec<u8>]; 2],
        last: u64,
        unsynced: Unsynced,
        expected: [&str; 2],
    ) {
        let text = check_and_repair(journals, last, unsynced).unwrap_err();
        assert!(expected.iter().all(|fragment| text.contains(fragment)), "{text}");
    }

    #[test]
    fn torn_tail_is_truncated_in_any_journal() {
        let size = intact(1).len();
        assert_eq!(size as u64, COMMIT_SIZE_MIN);
        let (first, second) = ([intact(41), intact(42), torn()], [intact(43), torn()]);
        for unsynced in [Unsynced::Last, Unsynced::Tail] {
            assert_eq!(check_and_repair([&first, &second], 43, unsynced), Ok([2 * size, size]));
            assert_eq!(check_and_repair([&first, &[]], 42, unsynced), Ok([2 * size, 100_000]));
        }
    }

    #[test]
    fn missing_synced_commit_is_corruption() {
        let (first, second) = ([intact(41), intact(42), torn()], [intact(44)]);
        for unsynced in [Unsynced::Last, Unsynced::Tail] {
            let expected = ["3.jnl", "commit 43 is missing before 44"];
            assert_rejected([&first, &second], 0, unsynced, expected);
            let expected = ["3.jnl", "commits 43 to 44 were synced"];
            assert_rejected([&first, &[]], 44, unsynced, expected);
            let expected = ["4.jnl", "commits 44 to 45 were synced"];
            assert_rejected([&first, &[intact(43), torn()]], 45, unsynced, expected);
        }
    }

    #[test]
    fn a_corrupt_first_batch_does_not_discard_the_journal() {
        let first = [torn(), intact(42), intact(43)];
        assert_rejected([&first, &[]], 43, Unsynced::Tail, ["3.jnl", "synced commits follow"]);
        assert_rejected([&first, &[intact(44)]], 44, Unsynced::Tail, ["3.jnl", "a later journal"]);
        assert!(check_and_repair([&first, &[]], 40, Unsynced::Tail).is_ok());
    }

    #[test]
    fn altered_seqno_is_corruption() {
        for offset in 5..13 {
            let mut changed = intact(42);
            *changed.get_mut(offset).unwrap() ^= 1;
            let journal = [intact(41), changed, intact(43)];
            assert_rejected([&journal, &[]], 43, Unsynced::Last, ["3.jnl", "out of order"]);
        }
    }

    #[test]
    fn seqno_reuse_after_internal_batch_is_accepted() {
        let end = [&[3], &xxh3_64(&[]).to_le_bytes()[..], &batch::MAGIC].concat();
        let own = [&[1, 0, 0, 0, 0], &42u64.to_le_bytes()[..], &end].concat();
        let journal = [intact(41), own, intact(42)];
        assert!(check_and_repair([&journal, &[]], 42, Unsynced::Last).is_ok());
    }

    #[test]
    fn later_commit_proves_torn_commit_was_synced() {
        let journal = |following| [intact(45), torn(), intact(following), intact(following + 1)];
        assert_rejected([&[], &journal(47)], 0, Unsynced::Last, ["4.jnl", "later commits"]);
        assert!(check_and_repair([&[], &journal(47)], 0, Unsynced::Tail).is_ok());
        // A payload that imitates a commit has an implausible number.
        assert!(check_and_repair([&[], &journal(4_700)], 0, Unsynced::Last).is_ok());
    }
}
