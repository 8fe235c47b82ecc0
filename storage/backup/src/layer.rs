//! Layers: sorted puts and deletions. [`Merge`] reads a chain of them as one snapshot, and
//! [`LayerWriter`] adds the layer that turns that snapshot into a newer one.

use std::{cmp::Ordering, ops::Range};

use crate::{
    Error, Record,
    manifest::{Digest, StoredSnapshot},
    observer::Meter,
    records,
    repository::Repository,
    series::{DATA, OBJECT_BYTES, Object, Reader, Series, TRANSFERS_MAX, Writer},
};

/// The current record of one layer.
struct Cursor {
    /// Newer layers have higher numbers.
    layer: usize,
    reader: Reader,
    object: Object,
    key: Range<usize>,
    value: Option<Range<usize>>,
}

impl Cursor {
    fn key(&self) -> &[u8] {
        self.object.data.get(self.key.clone()).unwrap_or_default()
    }

    /// Returns false at the end of the layer.
    fn advance(&mut self, meter: &mut Meter<'_>) -> Result<bool, Error> {
        let mut offset = self.value.as_ref().unwrap_or(&self.key).end;
        if offset == self.object.data.len() {
            // Freed first, because reading starts another download.
            self.object = Object::default();
            let Some(object) = self.reader.next_object()? else { return Ok(false) };
            meter.add(1, object.data.len() as u64)?;
            (self.object, offset) = (object, 0);
        }
        let mut rest = self.object.data.get(offset..).unwrap_or_default();
        let record = Record::decode(&mut rest)
            .map_err(|_| Error::corrupt(&self.object.name, "malformed record"))?;
        let end = self.object.data.len() - rest.len();
        let key_end = end - record.value.map_or(0, <[u8]>::len);
        self.key = key_end - record.key.len()..key_end;
        self.value = record.value.map(|_| key_end..end);
        Ok(true)
    }

    fn precedes(&self, other: &Self) -> bool {
        self.key().cmp(other.key()).then(other.layer.cmp(&self.layer)) == Ordering::Less
    }
}

/// The live records of a snapshot in key order. Reaching the end verifies its digest.
pub(crate) struct Merge<'a> {
    snapshot: &'a StoredSnapshot,
    /// Sorted so that the last has the smallest key, in its newest version.
    cursors: Vec<Cursor>,
    skipped_key: Vec<u8>,
    digest: Digest,
}

impl<'a> Merge<'a> {
    pub(crate) fn open(
        repository: &Repository,
        snapshot: &'a StoredSnapshot,
        meter: &mut Meter<'_>,
    ) -> Result<Self, Error> {
        let digest = Digest::default();
        let mut merge = Self { snapshot, cursors: Vec::new(), skipped_key: Vec::new(), digest };
        for (layer, series) in snapshot.layers.iter().enumerate() {
            let read_ahead = if layer == 0 { TRANSFERS_MAX - 1 } else { 1 };
            let reader = Reader::new(repository, series, read_ahead);
            let mut cursor =
                Cursor { layer, reader, object: Object::default(), key: 0..0, value: None };
            if cursor.advance(meter)? {
                merge.insert(cursor);
            }
        }
        merge.settle(meter)?;
        Ok(merge)
    }

    /// The current key and value.
    pub(crate) fn peek(&self) -> Option<(&[u8], &[u8])> {
        let cursor = self.cursors.last()?;
        Some((cursor.key(), cursor.object.data.get(cursor.value.clone()?)?))
    }

    pub(crate) fn advance(&mut self, meter: &mut Meter<'_>) -> Result<(), Error> {
        self.skip_key(meter)?;
        self.settle(meter)
    }

    /// Moves on to a live record, or to the end.
    fn settle(&mut self, meter: &mut Meter<'_>) -> Result<(), Error> {
        while self.cursors.last().is_some_and(|cursor| cursor.value.is_none()) {
            self.skip_key(meter)?;
        }
        let mut digest = self.digest;
        if let Some((key, value)) = self.peek() {
            digest.add(key, value);
        } else if digest != self.snapshot.digest {
            let layer = self.snapshot.layers.last().map_or("", |layer| layer.name.as_str());
            return Err(Error::corrupt(&format!("{DATA}{layer}"), "snapshot checksum mismatch"));
        }
        self.digest = digest;
        Ok(())
    }

    /// Moves all layers past the smallest key.
    fn skip_key(&mut self, meter: &mut Meter<'_>) -> Result<(), Error> {
        self.cursors.last().map(Cursor::key).unwrap_or_default().clone_into(&mut self.skipped_key);
        while let Some(mut cursor) = self.cursors.pop_if(|next| next.key() == self.skipped_key) {
            if !cursor.advance(meter)? {
                continue;
            }
            if cursor.key() <= self.skipped_key.as_slice() {
                return Err(Error::corrupt(&cursor.object.name, "keys out of order"));
            }
            self.insert(cursor);
        }
        Ok(())
    }

    /// Consecutive keys tend to be in the same layer, so this usually takes one comparison.
    fn insert(&mut self, cursor: Cursor) {
        let successor = self.cursors.iter().rposition(|other| cursor.precedes(other));
        self.cursors.insert(successor.map_or(0, |position| position + 1), cursor);
    }
}

/// Stores the difference between a snapshot and its parent, which is empty for a full backup.
pub(crate) struct LayerWriter<'a> {
    parent: Merge<'a>,
    /// Progress counts what is read from the cluster, so this one is not reported.
    meter: Meter<'static>,
    writer: Writer,
    last_key: Vec<u8>,
    digest: Digest,
}

impl<'a> LayerWriter<'a> {
    pub(crate) fn new(
        repository: &Repository,
        name: String,
        parent: &'a StoredSnapshot,
    ) -> Result<Self, Error> {
        // Smaller objects limit the memory that merging a long chain takes.
        let object_bytes = if parent.layers.is_empty() { OBJECT_BYTES } else { OBJECT_BYTES / 4 };
        let writer = Writer::new(repository, name, object_bytes);
        let mut meter = Meter::new(&(), 0);
        let parent = Merge::open(repository, parent, &mut meter)?;
        Ok(Self { parent, meter, writer, last_key: Vec::new(), digest: Digest::default() })
    }

    pub(crate) fn add_page(&mut self, page: &[u8]) -> Result<(), Error> {
        for record in records(page) {
            let Ok(Record { key, value: Some(value) }) = record else {
                return Err(Error::Interrupted("the cluster returned a malformed snapshot"));
            };
            if self.digest.records > 0 && key <= self.last_key.as_slice() {
                return Err(Error::Interrupted("the cluster returned an unsorted snapshot"));
            }
            key.clone_into(&mut self.last_key);
            self.digest.add(key, value);
            self.delete_while(|old| old < key)?;
            let old = self.parent.peek().filter(|(old, _)| *old == key).map(|(_, value)| value);
            if old != Some(value) {
                self.writer.push(Record { key, value: Some(value) })?;
            }
            if old.is_some() {
                self.parent.advance(&mut self.meter)?;
            }
        }
        Ok(())
    }

    pub(crate) fn finish(mut self, index: u64) -> Result<StoredSnapshot, Error> {
        self.delete_while(|_| true)?;
        let mut layers: Vec<Series> = self.parent.snapshot.layers.clone();
        layers.extend(Some(self.writer.flush()?).filter(|layer| layer.objects > 0));
        Ok(StoredSnapshot { index, layers, digest: self.digest })
    }

    fn delete_while(&mut self, is_gone: impl Fn(&[u8]) -> bool) -> Result<(), Error> {
        while let Some((key, _)) = self.parent.peek().filter(|(key, _)| is_gone(key)) {
            self.writer.push(Record { key, value: None })?;
            self.parent.advance(&mut self.meter)?;
        }
        Ok(())
    }
}
