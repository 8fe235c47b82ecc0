//! Finds new objects although listings lag: their names are consecutive numbers, or are announced
//! in the journal, whose names are (docs/internals/backup-format.md#finding-documents).

use std::collections::BTreeSet;

use crate::{
    Error,
    repository::{self, ObjectInfo, Repository},
    series::in_parallel,
    time::HOUR_MS,
};

const DIRECTORY: &str = "journal/";

/// A listing is assumed to show every object that is this old.
const LISTING_LAG_MAX_MS: u64 = HOUR_MS;

/// Probing ends at this many missing numbers in a row, so that it gets past a lost object.
const MISSES_MAX: usize = 3;

pub(crate) fn numbered(directory: &str, number: u64) -> String {
    format!("{directory}{number:09}")
}

fn number_of(directory: &str, object: &ObjectInfo) -> Option<u64> {
    object.name.strip_prefix(directory)?.parse::<u32>().ok().map(u64::from)
}

/// The listed numbers, and those that follow the last one.
fn numbers(
    repository: &Repository,
    directory: &str,
    listed: &[ObjectInfo],
) -> Result<BTreeSet<u64>, Error> {
    let mut found: BTreeSet<u64> =
        listed.iter().filter_map(|object| number_of(directory, object)).collect();
    let next = found.last().map_or(0, |last| last + 1);
    probe(repository, directory, next..u64::MAX, &mut found)?;
    Ok(found)
}

fn probe(
    repository: &Repository,
    directory: &str,
    candidates: impl Iterator<Item = u64>,
    found: &mut BTreeSet<u64>,
) -> Result<(), Error> {
    let mut misses = 0;
    for number in candidates {
        if found.contains(&number) || repository.size(&numbered(directory, number))?.is_some() {
            found.insert(number);
            misses = 0;
        } else {
            misses += 1;
            if misses == MISSES_MAX {
                break;
            }
        }
    }
    Ok(())
}

/// Reads the last of a directory's objects that are numbered from 0.
pub(crate) fn newest<T>(
    repository: &Repository,
    directory: &str,
    read: impl Fn(&str) -> Result<Option<T>, Error>,
) -> Result<Option<T>, Error> {
    let numbers = numbers(repository, directory, &repository.list(directory)?)?;
    let mut objects = numbers.into_iter().rev().map(|number| read(&numbered(directory, number)));
    objects.find_map(Result::transpose).transpose()
}

/// The end of the journal.
pub(crate) struct Journal {
    /// The documents that a listing may lack. Their writers may have failed to write them.
    announced: Vec<String>,
    /// The highest number in use.
    pub(crate) end: u64,
    /// The entries that are no longer needed.
    pub(crate) expired: Vec<String>,
}

impl Journal {
    pub(crate) fn load(repository: &Repository) -> Result<Self, Error> {
        let listed = repository.list(DIRECTORY)?;
        let newest_ms = listed.iter().map(|entry| entry.modified_ms).max().unwrap_or(0);
        let is_recent = |entry: &&ObjectInfo| newest_ms - entry.modified_ms <= LISTING_LAG_MAX_MS;
        let old = listed.iter().take_while(|entry| !is_recent(entry));
        let old: Vec<u64> = old.filter_map(|entry| number_of(DIRECTORY, entry)).collect();
        let first = old.last().map_or(0, |last| last + 1);

        let mut numbers = numbers(repository, DIRECTORY, &listed)?;
        let end = numbers.last().copied().unwrap_or(0);
        probe(repository, DIRECTORY, (first..end).rev(), &mut numbers)?;
        let recent = Vec::from_iter(numbers.range(first..).copied());
        let announced = in_parallel(&recent, |number| read(repository, *number))?;
        // A few stay, because probing needs a listed entry to start from.
        let expired = old.iter().take(old.len().saturating_sub(MISSES_MAX));
        Ok(Self {
            announced: announced.into_iter().flatten().collect(),
            end,
            expired: expired.map(|number| numbered(DIRECTORY, *number)).collect(),
        })
    }

    /// The IDs of the documents in `directory` that are announced.
    pub(crate) fn ids<'a>(&'a self, directory: &'a str) -> impl Iterator<Item = String> + 'a {
        self.announced.iter().filter_map(move |name| name.strip_prefix(directory)).map(String::from)
    }
}

/// The name that an entry announces. A corrupt entry announces nothing.
pub(crate) fn read(repository: &Repository, number: u64) -> Result<Option<String>, Error> {
    read_entry(repository, &numbered(DIRECTORY, number))
}

/// The newest entry that `parse` accepts.
pub(crate) fn find_last<T>(
    repository: &Repository,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Error> {
    newest(repository, DIRECTORY, |name| {
        Ok(read_entry(repository, name)?.as_deref().and_then(&parse))
    })
}

fn read_entry(repository: &Repository, object: &str) -> Result<Option<String>, Error> {
    match repository.get(object) {
        Err(repository::Error::Missing(_)) => Ok(None),
        Err(repository::Error::Corrupt { .. }) => Ok(Some(String::new())),
        name => Ok(Some(String::from_utf8_lossy(&name?).into_owned())),
    }
}

/// Announces a document. Returns the entry's number, which is greater than `after`.
pub(crate) fn append(repository: &Repository, name: &str, after: u64) -> Result<u64, Error> {
    let numbers = numbers(repository, DIRECTORY, &repository.list(DIRECTORY)?)?;
    let mut number = numbers.last().map_or(after, |last| after.max(*last)).saturating_add(1);
    while !repository.put_new(&numbered(DIRECTORY, number), name.as_bytes())? {
        number += 1;
    }
    Ok(number)
}
