//! A stream of records stored as numbered objects. Each transfer has its own thread, so that
//! compression and I/O overlap with the caller's work.

use std::{
    collections::VecDeque,
    panic::resume_unwind,
    thread::{self, JoinHandle},
};

use serde::{Deserialize, Serialize};

use crate::{Error, Record, repository::Repository};

pub(crate) const DATA: &str = "data/";

/// An object ends with the record that reaches this size.
pub(crate) const OBJECT_BYTES: usize = if cfg!(test) { 2 << 10 } else { 4 << 20 };

/// The most objects in flight for one series.
pub(crate) const TRANSFERS_MAX: usize = 4;

/// The same for a feed, whose reader must not wait for a slow destination.
const FEED_TRANSFERS_MAX: usize = 16;

/// The most requests in flight for small objects and listings.
const REQUESTS_MAX: usize = 16;

/// The objects `data/NAME.000000` and up.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Series {
    /// Starts with its writer's ID and a slash.
    pub(crate) name: String,
    pub(crate) objects: u32,
    /// Their stored size; 0 in version 1.
    #[serde(default)]
    pub(crate) bytes: u64,
}

/// The ID of the backup or run that wrote a series.
pub(crate) fn writer_of(series: &str) -> &str {
    series.split_once('/').map_or(series, |(id, _)| id)
}

impl Series {
    pub(crate) fn object(&self, number: u32) -> String {
        format!("{DATA}{}.{number:06}", self.name)
    }
}

/// Maps `items` on several threads, keeping their order.
pub(crate) fn in_parallel<I: Sync, T: Send>(
    items: &[I],
    request: impl Fn(&I) -> Result<T, Error> + Sync,
) -> Result<Vec<T>, Error> {
    let work = |share: &[I]| share.iter().map(&request).collect::<Result<Vec<T>, Error>>();
    let mut shares = items.chunks(items.len().div_ceil(REQUESTS_MAX).max(1));
    let own = shares.next().unwrap_or_default();
    thread::scope(|scope| {
        let spawn = |share| {
            let thread = thread::Builder::new().name("backup-io".into());
            thread.spawn_scoped(scope, move || work(share)).map_err(Error::Thread)
        };
        let threads = shares.map(spawn).collect::<Result<Vec<_>, Error>>()?;
        let mut results = work(own)?;
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(results)
    })
}

/// Requests in flight, oldest first. None outlives this value.
pub(crate) struct Transfers<T> {
    repository: Repository,
    threads: VecDeque<JoinHandle<Result<T, Error>>>,
}

impl<T: Send + 'static> Transfers<T> {
    pub(crate) fn new(repository: &Repository) -> Self {
        Self { repository: repository.clone(), threads: VecDeque::new() }
    }

    pub(crate) fn start(
        &mut self,
        transfer: impl FnOnce(&Repository) -> Result<T, Error> + Send + 'static,
    ) -> Result<(), Error> {
        let repository = self.repository.clone();
        let thread = thread::Builder::new().name("backup-io".into());
        self.threads.push_back(thread.spawn(move || transfer(&repository)).map_err(Error::Thread)?);
        Ok(())
    }

    pub(crate) fn finish_oldest(&mut self) -> Result<Option<T>, Error> {
        let Some(thread) = self.threads.pop_front() else { return Ok(None) };
        Ok(Some(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?))
    }

    /// Prefers one that has ended, so that a stalled request does not hold up the others.
    fn finish_any(&mut self) -> Result<Option<T>, Error> {
        if let Some(ended) = self.threads.iter().position(JoinHandle::is_finished) {
            self.threads.swap(0, ended);
        }
        self.finish_oldest()
    }
}

impl<T> Drop for Transfers<T> {
    fn drop(&mut self) {
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Writes a series. It must not be used after an error.
pub(crate) struct Writer {
    series: Series,
    object_bytes: usize,
    buffer: Vec<u8>,
    uploads: Transfers<u64>,
    uploads_max: usize,
}

impl Writer {
    pub(crate) fn new(repository: &Repository, name: String, object_bytes: usize) -> Self {
        Self {
            series: Series { name, objects: 0, bytes: 0 },
            object_bytes,
            buffer: Vec::new(),
            uploads: Transfers::new(repository),
            uploads_max: TRANSFERS_MAX,
        }
    }

    pub(crate) fn for_feed(repository: &Repository, name: String) -> Self {
        Self { uploads_max: FEED_TRANSFERS_MAX, ..Self::new(repository, name, OBJECT_BYTES) }
    }

    pub(crate) fn push(&mut self, record: Record<'_>) -> Result<(), Error> {
        record.encode(&mut self.buffer);
        if self.buffer.len() >= self.object_bytes {
            self.upload()?;
            self.buffer.reserve_exact(self.object_bytes + self.object_bytes / 8);
        }
        Ok(())
    }

    /// Makes all records durable.
    pub(crate) fn flush(&mut self) -> Result<Series, Error> {
        let (_, mut uploads) = self.detach()?;
        while let Some(bytes) = uploads.finish_oldest()? {
            self.series.bytes += bytes;
        }
        Ok(self.series.clone())
    }

    /// Returns the series so far and the uploads that complete it, whose sizes it will never
    /// include. More records may follow.
    pub(crate) fn detach(&mut self) -> Result<(Series, Transfers<u64>), Error> {
        if !self.buffer.is_empty() {
            self.upload()?;
        }
        let none = Transfers::new(&self.uploads.repository);
        Ok((self.series.clone(), std::mem::replace(&mut self.uploads, none)))
    }

    fn upload(&mut self) -> Result<(), Error> {
        if self.uploads.threads.len() >= self.uploads_max {
            self.series.bytes += self.uploads.finish_any()?.unwrap_or(0);
        }
        let name = self.series.object(self.series.objects);
        let data = std::mem::take(&mut self.buffer);
        self.series.objects += 1;
        self.uploads.start(move |repository| Ok(repository.put(&name, &data)?))
    }
}

/// The name and contents of an object.
#[derive(Default)]
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) data: Vec<u8>,
}

/// Reads a series in order.
pub(crate) struct Reader {
    series: Series,
    requested: u32,
    read_ahead: usize,
    downloads: Transfers<Object>,
}

impl Reader {
    pub(crate) fn new(repository: &Repository, series: &Series, read_ahead: usize) -> Self {
        let downloads = Transfers::new(repository);
        Self { series: series.clone(), requested: 0, read_ahead, downloads }
    }

    pub(crate) fn starting_at(self, object: u32) -> Self {
        Self { requested: object, ..self }
    }

    /// After an unreadable object, the next call continues with the one that follows it.
    pub(crate) fn next_object(&mut self) -> Result<Option<Object>, Error> {
        while self.downloads.threads.len() <= self.read_ahead
            && self.requested < self.series.objects
        {
            let name = self.series.object(self.requested);
            self.downloads.start(|repository| Ok(Object { data: repository.get(&name)?, name }))?;
            self.requested += 1;
        }
        self.downloads.finish_oldest()
    }
}
