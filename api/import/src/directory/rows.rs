//! WuKongIM's keys: a prefix, up to three IDs of 8 bytes, and in most tables a column.

use std::{hash::Hasher as _, ops::Range};

use fnv::FnvHasher;
use jindou_core::model::id::Name;

use crate::{
    model::Channel,
    pebble::{Db, Scan, Span},
    reader::Reader,
};

pub(super) type Prefix = [u8; 4];

/// The prefix of a table's rows.
pub(super) const fn table(number: u8) -> Prefix {
    [number, 1, 1, 0]
}

/// The rows whose IDs start with `first`, with `last`, or with anything between.
pub(super) fn span(prefix: Prefix, first: &[u64], last: &[u64]) -> Span {
    let key = |ids: &[u64]| {
        Vec::from_iter(prefix.into_iter().chain(ids.iter().flat_map(|id| id.to_be_bytes())))
    };
    Span::prefixes(&key(first), &key(last))
}

pub(super) fn hash(bytes: impl AsRef<[u8]>) -> u64 {
    let mut hasher = FnvHasher::default();
    hasher.write(bytes.as_ref());
    hasher.finish()
}

pub(super) fn channel_hash(Channel { id, kind }: &Channel) -> u64 {
    hash(format!("{id}-{kind}"))
}

/// Replaces invalid UTF-8, as WuKongIM's API does.
pub(super) fn text(bytes: &[u8]) -> Name {
    String::from_utf8_lossy(bytes).as_ref().into()
}

#[derive(Default)]
pub(super) struct Row {
    key: Vec<u8>,
    values: Vec<u8>,
    /// A key without a column has column 0.
    columns: [Option<Range<usize>>; 16],
}

impl Row {
    /// The first two IDs; 0 if absent.
    pub(super) fn ids(&self) -> (u64, u64) {
        let id = |at| {
            self.key.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |id| u64::from_be_bytes(*id))
        };
        (id(4), id(12))
    }

    pub(super) fn bytes(&self, column: usize) -> Option<&[u8]> {
        self.values.get(self.columns.get(column)?.clone()?)
    }

    pub(super) fn text(&self, column: usize) -> Option<Name> {
        self.bytes(column).map(text)
    }

    /// The integer in a column's first 8 bytes.
    pub(super) fn number<T: TryFrom<u64>>(&self, column: usize) -> Option<T> {
        let bytes = self.bytes(column)?;
        Reader(bytes).be(bytes.len().min(8) as u64)?.try_into().ok()
    }

    /// The channel whose ID is in this column, and whose type is in the next.
    pub(super) fn channel(&self, column: usize) -> Option<Channel> {
        Some(Channel { id: self.text(column)?, kind: self.number(column + 1)? })
    }
}

pub(super) struct Rows<'a> {
    scan: Scan<'a>,
    row: Row,
}

impl<'a> Rows<'a> {
    pub(super) fn new(db: &'a Db, span: Span) -> Self {
        Self { scan: Scan::new(db, span), row: Row::default() }
    }

    /// The next row. Beside a corrupt block, it may lack columns.
    pub(super) fn next(&mut self) -> Option<&Row> {
        let Self { scan, row } = self;
        split_column(scan.entry()?.0).0.clone_into(&mut row.key);
        row.values.clear();
        row.columns.fill(None);
        while let Some((key, value)) = scan.entry()
            && let (key, column) = split_column(key)
            && key == row.key
        {
            if let Some(range) = row.columns.get_mut(usize::from(column)) {
                *range = Some(row.values.len()..row.values.len() + value.len());
                row.values.extend_from_slice(value);
            }
            scan.advance();
        }
        Some(row)
    }
}

fn split_column(key: &[u8]) -> (&[u8], u8) {
    match key {
        [row @ .., _, column] if row.len() % 8 == 4 => (row, *column),
        _ => (key, 0),
    }
}

pub(super) fn for_each(db: &Db, span: Span, mut visit: impl FnMut(&Row)) {
    let mut rows = Rows::new(db, span);
    while let Some(row) = rows.next() {
        visit(row);
    }
}
