//! Merges the tables and the memtable. Unreadable blocks are recorded and skipped.

use std::{cmp::Reverse, slice};

use bytes::Bytes;

use super::{DELETE, Db, SET, SET_WITH_DELETE, Span, block::Block, table::Table};

/// The remaining blocks of one sorted run.
enum Blocks<'a> {
    Memory(slice::Iter<'a, (Vec<u8>, Bytes)>),
    /// With the open index blocks, from the top.
    File(&'a Table, Vec<Block>),
}

struct Cursor<'a> {
    blocks: Blocks<'a>,
    block: Block,
    /// No later block has a smaller key.
    floor: Vec<u8>,
}

impl Cursor<'_> {
    /// Ascending keys, and the newest version first.
    #[inline]
    fn order(&self) -> (&[u8], Reverse<u64>) {
        let (key, version) = self.block.key();
        (key, Reverse(version))
    }

    /// Returns false at the end.
    #[inline]
    fn advance(&mut self, db: &Db, span: &Span) -> bool {
        loop {
            match self.block.advance() {
                Some(true)
                    if matches!(self.block.key().1 & 0xff, DELETE | SET | SET_WITH_DELETE) =>
                {
                    return true;
                }
                Some(false) => {}
                Some(true) | None => {
                    let path = if let Blocks::File(table, _) = self.blocks {
                        &table.path
                    } else {
                        &db.dir
                    };
                    db.record_corruption(path, Span::all());
                }
            }
            match self.next_block(db, span) {
                Some(block) => self.block = block,
                None => return false,
            }
        }
    }

    fn next_block(&mut self, db: &Db, span: &Span) -> Option<Block> {
        let (table, indexes) = match &mut self.blocks {
            Blocks::Memory(blocks) => return Some(Block::new(blocks.next()?.1.clone())),
            Blocks::File(table, indexes) => (*table, indexes),
        };
        while self.floor <= span.last {
            let is_lowest = indexes.len() == table.index_levels;
            let index = indexes.last_mut()?;
            let has_entry = index.advance();
            if has_entry != Some(true) {
                if has_entry.is_none() {
                    db.record_corruption(&table.path, table.span.clone());
                }
                indexes.pop();
                continue;
            }
            // An index key is at least the last key of its block.
            let (last, mut found) = (index.key().0, None);
            if *last >= *span.first {
                match table.block(index.value()) {
                    Some(block) if is_lowest => found = Some(block),
                    Some(block) => {
                        indexes.push(block);
                        continue;
                    }
                    None => {
                        let last = last.min(&table.span.last).to_vec();
                        db.record_corruption(&table.path, Span { first: self.floor.clone(), last });
                    }
                }
            }
            last.clone_into(&mut self.floor);
            if found.is_some() {
                return found;
            }
        }
        None
    }
}

/// The live entries of a span, in key order.
pub(crate) struct Scan<'a> {
    db: &'a Db,
    span: Span,
    /// The tables that the scan has not reached, with the next one last.
    later: Vec<&'a Table>,
    /// In descending order, so the last one is at the current entry.
    cursors: Vec<Cursor<'a>>,
    previous_key: Vec<u8>,
    tombstone_position: usize,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(db: &'a Db, span: Span) -> Self {
        let later = db.tables.iter().rev().filter(|table| table.span.overlaps(&span)).collect();
        let skipped = db.memtable.partition_point(|(last, _)| *last < span.first);
        let (cursors, previous_key) = Default::default();
        let mut scan = Self { db, span, later, cursors, previous_key, tombstone_position: 0 };
        scan.open(Blocks::Memory(db.memtable.get(skipped..).unwrap_or_default().iter()), &[]);
        scan.find_live();
        scan
    }

    /// The current key and value; `None` at the end.
    #[inline]
    pub(crate) fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.cursors.last().map(|cursor| (cursor.block.key().0, cursor.block.value()))
    }

    pub(crate) fn advance(&mut self) {
        self.step();
        self.find_live();
    }

    fn find_live(&mut self) {
        loop {
            let next = self.cursors.last().map(|cursor| cursor.block.key());
            let is_reached =
                |table: &mut &Table| next.is_none_or(|(key, _)| *table.span.first <= *key);
            if let Some(table) = self.later.pop_if(is_reached) {
                match table.block(&table.index) {
                    Some(index) => self.open(Blocks::File(table, vec![index]), &table.span.first),
                    None => self.db.record_corruption(&table.path, table.span.clone()),
                }
                continue;
            }
            let Some((key, version)) = next.filter(|(key, _)| **key <= *self.span.last) else {
                return self.cursors.clear();
            };
            if *key > *self.previous_key {
                key.clone_into(&mut self.previous_key);
                let position = &mut self.tombstone_position;
                if version & 0xff != DELETE && !self.db.tombstones.covers(key, version, position) {
                    return;
                }
            }
            self.step();
        }
    }

    fn open(&mut self, blocks: Blocks<'a>, floor: &[u8]) {
        let mut cursor = Cursor { blocks, block: Block::default(), floor: floor.to_vec() };
        while cursor.advance(self.db, &self.span) {
            if *cursor.block.key().0 >= *self.span.first {
                self.cursors.push(cursor);
                return self.restore_order();
            }
        }
    }

    #[inline]
    fn step(&mut self) {
        if self.cursors.pop_if(|cursor| !cursor.advance(self.db, &self.span)).is_none() {
            self.restore_order();
        }
    }

    /// Moves the last cursor to its place. It usually stays: neighbouring keys share a table.
    #[inline]
    fn restore_order(&mut self) {
        let mut end = self.cursors.len();
        while let Some([.., a, b]) = self.cursors.get_mut(..end)
            && a.order() < b.order()
        {
            std::mem::swap(a, b);
            end -= 1;
        }
    }
}
