//! Segments: the objects of a stored change feed, with the pages of all groups and checkpoints.

use std::ops::ControlFlow;

use crate::{
    Entry, Error, Malformed, Record,
    cut::{Checkpoint, Cut},
    entries,
    observer::Meter,
    records,
    repository::Repository,
    series::{DATA, Reader, Series, TRANSFERS_MAX, Writer},
};

/// A record of a segment.
pub(crate) enum Block<'a> {
    Page(u16, &'a [u8]),
    /// Follows all entries that it contains.
    Checkpoint(Checkpoint),
}

impl<'a> Block<'a> {
    pub(crate) fn write(&self, writer: &mut Writer) -> Result<(), Error> {
        match self {
            Self::Page(group, page) => {
                writer.push(Record { key: &group.to_be_bytes(), value: Some(page) })
            }
            Self::Checkpoint(Checkpoint { time_ms, cut, .. }) => {
                let numbers = std::iter::once(time_ms).chain(&cut.0);
                let value: Vec<u8> = numbers.flat_map(|number| number.to_be_bytes()).collect();
                writer.push(Record { key: &[], value: Some(&value) })
            }
        }
    }

    pub(crate) fn decode(record: Record<'a>, groups: usize) -> Result<Self, Malformed> {
        let value = record.value.ok_or(Malformed)?;
        if let Ok(group) = record.key.try_into().map(u16::from_be_bytes)
            && usize::from(group) < groups
        {
            return Ok(Self::Page(group, value));
        }
        match (record.key, value.as_chunks::<8>()) {
            ([], ([time, indexes @ ..], [])) if indexes.len() == groups => {
                let cut = Cut(indexes.iter().copied().map(u64::from_be_bytes).collect());
                let time_ms = u64::from_be_bytes(*time);
                Ok(Self::Checkpoint(Checkpoint { time_ms, cut, is_disputed: false }))
            }
            _ => Err(Malformed),
        }
    }
}

/// Reads stored feeds, which may overlap, so that each group's entries appear once and in order.
pub(crate) struct Replay<'a> {
    pub(crate) repository: &'a Repository,
    /// The entries that have been visited.
    pub(crate) position: Cut,
}

/// What a [`Replay`] visits.
pub(crate) enum Event<'a> {
    Entry(u16, Entry<'a>),
    Checkpoint(Checkpoint),
}

impl Replay<'_> {
    /// Reads `feed` until `end` is reached, and fails if it is not. Entries beyond `end` may be
    /// visited too. Returns the number of objects read.
    pub(crate) fn read(
        &mut self,
        (feed, end): (&Series, &Cut),
        meter: &mut Meter<'_>,
        mut visit: impl FnMut(Event<'_>) -> Result<ControlFlow<()>, Error>,
    ) -> Result<u32, Error> {
        let mut reader = Reader::new(self.repository, feed, TRANSFERS_MAX - 1);
        let groups = self.position.0.len();
        let mut objects_read = 0;
        while !self.position.contains(end) {
            let Some(object) = reader.next_object()? else {
                return Err(Error::corrupt(&format!("{DATA}{}", feed.name), "entries are missing"));
            };
            objects_read += 1;
            meter.add(1, object.data.len() as u64)?;
            let corrupt = |_: Malformed| Error::corrupt(&object.name, "malformed segment");
            for record in records(&object.data) {
                match record.and_then(|record| Block::decode(record, groups)).map_err(corrupt)? {
                    Block::Checkpoint(checkpoint) => {
                        if visit(Event::Checkpoint(checkpoint))?.is_break() {
                            return Ok(objects_read);
                        }
                    }
                    Block::Page(group, page) => {
                        for entry in entries(page) {
                            let entry = entry.map_err(corrupt)?;
                            if self.accept(group, entry.index)
                                && visit(Event::Entry(group, entry))?.is_break()
                            {
                                return Ok(objects_read);
                            }
                        }
                    }
                }
            }
        }
        Ok(objects_read)
    }

    /// Skips duplicates, and entries that followed a snapshot that was later replaced.
    fn accept(&mut self, group: u16, index: u64) -> bool {
        let is_next = self.position.get(group).checked_add(1) == Some(index);
        if is_next {
            self.position.set(group, index);
        }
        is_next
    }
}
