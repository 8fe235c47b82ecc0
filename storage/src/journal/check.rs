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
    error::OpenError,
    synced::{self, Synced},
};

/// Start marker, commit number row and end marker.
const COMMIT_SIZE_MIN: u64 = 57;

/// The end of a journal's intact batches.
struct End {
    journal: PathBuf,
    place: u64,
}

impl End {
    fn at(&self, place: u64) -> Self {
        Self { journal: self.journal.clone(), place }
    }

    fn damaged(&self, reason: &str) -> OpenError {
        OpenError::Damaged {
            path: self.journal.clone(),
            reason: format!("invalid batch at byte {}: {reason}", self.place),
        }
    }
}

/// Journals that contain every synced commit.
#[derive(Default)]
pub(crate) struct Sound {
    /// The offsets of torn writes.
    torn: Vec<End>,
    /// Intact batches at the end of the last journal that are not known to be synced.
    unsynced: Option<(End, u64)>,
}

impl Sound {
    /// Truncates torn batches and makes the remainder durable. fjall fails on a complete batch with
    /// a bad checksum, and allocates whatever size a torn batch declares.
    pub(crate) fn mend(&self) -> Result<(), OpenError> {
        for end in &self.torn {
            tracing::warn!(path = %end.journal.display(), offset = end.place, "truncating torn journal write; no acknowledged data is affected");
            let cut = || {
                let file = OpenOptions::new().write(true).open(&end.journal)?;
                file.set_len(end.place)?;
                file.sync_all()
            };
            cut().map_err(at(&end.journal))?;
        }
        match &self.unsynced {
            Some((from, to)) => write_again(from, *to).map_err(at(&from.journal)),
            None => Ok(()),
        }
    }
}

/// Rewrites a byte range unchanged and syncs it.
fn write_again(from: &End, to: u64) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(&from.journal)?;
    let (mut place, mut buffer) = (from.place, vec![0; 1 << 20]);
    while place < to {
        let size = usize::try_from(to - place).unwrap_or(usize::MAX).min(buffer.len());
        let (part, _) = buffer.split_at_mut(size);
        file.read_exact_at(part, place)?;
        file.write_all_at(part, place)?;
        place += size as u64;
    }
    file.sync_all()
}

/// Verifies all journals of a closed database. Read-only.
pub(crate) fn check(path: &Path, synced: Synced, unsynced: Unsynced) -> Result<Sound, OpenError> {
    let mut last: Option<u64> = None;
    let mut last_seqno = None;
    let mut sound = Sound::default();
    // Where the next commit would start, and whether torn data is there.
    let mut end: Option<(End, bool)> = None;
    for journal in journals(path).map_err(at(path))? {
        let (mut place, mut synced_to) = (0, 0);
        let mut reader = reader(&journal).map_err(at(&journal))?;
        let before = last;
        while let Some(batch) = batch::read(&mut reader).map_err(at(&journal))? {
            place += batch.size;
            let Some(number) = batch.number else {
                continue;
            };
            if synced == Synced::NOTHING {
                let reason = "file is missing, so lost commits cannot be detected".to_owned();
                return Err(OpenError::Damaged { path: synced::path_of(path), reason });
            }
            if let (None, Some(torn)) = (last, sound.torn.first()) {
                return Err(torn.damaged("a later journal has commits"));
            }
            // Compare numbered commits only. After a restart fjall resumes from the highest row
            // seqno, so it may reuse the seqno of its own batch that cleared a keyspace.
            if last_seqno >= Some(batch.seqno) {
                let reason = format!("sequence number of commit {number} is out of order");
                return Err(OpenError::Damaged { path: journal, reason });
            }
            last_seqno = Some(batch.seqno);
            if let Some(last) = last.filter(|last| *last >= synced.first)
                && number != last + 1
            {
                let reason = format!("commit {} is missing before {number}", last + 1);
                return Err(match &end {
                    Some((end, _)) => end.damaged(&reason),
                    None => OpenError::Damaged { path: journal, reason },
                });
            }
            last = Some(number);
            if number <= synced.last {
                synced_to = place;
            }
        }
        let found = End { journal, place };
        let is_torn = is_torn(&found).map_err(at(&found.journal))?;
        sound.unsynced = (synced_to < place).then(|| (found.at(synced_to), place));
        if is_torn {
            sound.torn.push(found.at(place));
        }
        // If this journal has no commits and the previous one is torn, the end stays there.
        if last != before || !end.as_ref().is_some_and(|(_, is_torn)| *is_torn) {
            end = Some((found, is_torn));
        }
    }
    let Some((end, is_torn)) = end else {
        let reason = "journal is missing".to_owned();
        return match synced.last {
            0 => Ok(sound),
            _ => Err(OpenError::Damaged { path: path.to_owned(), reason }),
        };
    };
    let Some(last) = last else {
        let was_synced = |number, _| number == synced.last || synced == Synced::NOTHING;
        if is_torn && is_followed(&end, was_synced).map_err(at(&end.journal))? {
            return Err(end.damaged("synced commits follow it"));
        }
        // All commits have been flushed to tables.
        return Ok(sound);
    };
    if last < synced.last {
        let reason = format!("commits {} to {} were synced but are missing", last + 1, synced.last);
        return Err(end.damaged(&reason));
    }
    // Accept only numbers that fit in the remaining bytes. A payload can imitate a commit, but its
    // sender does not know the current number.
    let is_possible = |number, room| (last + 2..=last + 1 + room).contains(&number);
    if unsynced == Unsynced::Last
        && is_torn
        && last >= synced.first
        && is_followed(&end, is_possible).map_err(at(&end.journal))?
    {
        return Err(end.damaged("later commits follow it"));
    }
    Ok(sound)
}

/// Whether non-zero bytes follow the last intact batch. fjall preallocates journals with zeros.
fn is_torn(end: &End) -> io::Result<bool> {
    static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
    let mut file = File::open(&end.journal)?;
    file.seek(SeekFrom::Start(end.place))?;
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
fn is_followed(end: &End, counts: impl Fn(u64, u64) -> bool) -> io::Result<bool> {
    let bytes = fs::read(&end.journal)?;
    let start = usize::try_from(end.place).unwrap_or(usize::MAX).min(bytes.len());
    let (_, rest) = bytes.split_at(start);
    let room = rest.len() as u64 / COMMIT_SIZE_MIN;
    for (place, window) in rest.windows(batch::MAGIC.len()).enumerate() {
        if window == batch::MAGIC {
            let (_, mut behind) = rest.split_at(place + window.len());
            let number = batch::read(&mut behind)?.and_then(|batch| batch.number);
            if number.is_some_and(|number| counts(number, room)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    |source| OpenError::Io { path, source }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::keyspace::commit;

    /// A fjall batch containing only the commit number.
    fn whole(number: u64) -> Vec<u8> {
        let (key, value) = (commit::KEY, commit::encode(number));
        let item = [&[2, 0, 0], &[0; 8][..], &[1, 0], &[9, 0, 0, 0], &[9, 0, 0, 0], &key, &value];
        let item = item.concat();
        let end = [&[3], &xxh3_64(&item).to_le_bytes()[..], &batch::MAGIC].concat();
        [&[1, 1, 0, 0, 0], &number.to_le_bytes()[..], &item, &end].concat()
    }

    fn torn() -> Vec<u8> {
        let mut batch = whole(1_000);
        batch.splice(20..30, [7; 10]);
        batch
    }

    /// Writes `3.jnl` and `4.jnl`, checks them and returns their sizes after repair.
    fn look(
        journals: [&[Vec<u8>]; 2],
        last: u64,
        unsynced: Unsynced,
    ) -> Result<[usize; 2], String> {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["3.jnl", "4.jnl"].map(|name| dir.path().join(name));
        for (path, batches) in paths.iter().zip(journals) {
            fs::write(path, [batches.concat(), vec![0; 100_000]].concat()).unwrap();
        }
        let sound = check(dir.path(), Synced { first: 1, last }, unsynced);
        sound.map_err(|e| e.to_string())?.mend().unwrap();
        Ok(paths.map(|path| usize::try_from(fs::metadata(path).unwrap().len()).unwrap()))
    }

    fn refused(journals: [&[Vec<u8>]; 2], last: u64, unsynced: Unsynced, words: [&str; 2]) {
        let text = look(journals, last, unsynced).unwrap_err();
        assert!(words.iter().all(|word| text.contains(word)), "{text}");
    }

    #[test]
    fn what_was_under_way_is_cut_off_in_any_journal() {
        let size = whole(1).len();
        assert_eq!(size as u64, COMMIT_SIZE_MIN);
        let (first, second) = ([whole(41), whole(42), torn()], [whole(43), torn()]);
        for unsynced in [Unsynced::Last, Unsynced::Tail] {
            assert_eq!(look([&first, &second], 43, unsynced), Ok([2 * size, size]));
            assert_eq!(look([&first, &[]], 42, unsynced), Ok([2 * size, 100_000]));
        }
    }

    #[test]
    fn what_was_synced_and_is_gone_is_damage() {
        let (first, second) = ([whole(41), whole(42), torn()], [whole(44)]);
        for unsynced in [Unsynced::Last, Unsynced::Tail] {
            let words = ["3.jnl", "commit 43 is missing before 44"];
            refused([&first, &second], 0, unsynced, words);
            let words = ["3.jnl", "commits 43 to 44 were synced"];
            refused([&first, &[]], 44, unsynced, words);
            let words = ["4.jnl", "commits 44 to 45 were synced"];
            refused([&first, &[whole(43), torn()]], 45, unsynced, words);
        }
    }

    #[test]
    fn a_corrupt_first_batch_does_not_discard_the_journal() {
        let first = [torn(), whole(42), whole(43)];
        refused([&first, &[]], 43, Unsynced::Tail, ["3.jnl", "synced commits follow"]);
        refused([&first, &[whole(44)]], 44, Unsynced::Tail, ["3.jnl", "a later journal"]);
        assert!(look([&first, &[]], 40, Unsynced::Tail).is_ok());
    }

    #[test]
    fn a_changed_sequence_number_is_damage() {
        for place in 5..13 {
            let mut changed = whole(42);
            *changed.get_mut(place).unwrap() ^= 1;
            let journal = [whole(41), changed, whole(43)];
            refused([&journal, &[]], 43, Unsynced::Last, ["3.jnl", "out of order"]);
        }
    }

    #[test]
    fn a_sequence_number_that_comes_again_after_a_batch_of_fjalls_own_is_none() {
        let end = [&[3], &xxh3_64(&[]).to_le_bytes()[..], &batch::MAGIC].concat();
        let own = [&[1, 0, 0, 0, 0], &42u64.to_le_bytes()[..], &end].concat();
        let journal = [whole(41), own, whole(42)];
        assert!(look([&journal, &[]], 42, Unsynced::Last).is_ok());
    }

    #[test]
    fn a_commit_behind_the_next_one_shows_that_that_was_synced() {
        let journal = |behind| [whole(45), torn(), whole(behind), whole(behind + 1)];
        refused([&[], &journal(47)], 0, Unsynced::Last, ["4.jnl", "later commits"]);
        assert!(look([&[], &journal(47)], 0, Unsynced::Tail).is_ok());
        // A payload that imitates a commit has an implausible number.
        assert!(look([&[], &journal(4_700)], 0, Unsynced::Last).is_ok());
    }
}
