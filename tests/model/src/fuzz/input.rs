//! Reads fuzzer input as a sequence of choices. Exhausted input yields zeros.

use jindou_core::model::id::{ChannelId, Name};

/// A small pool of IDs, so that operations interact: users, group channels and special IDs.
const NAMES: [&str; 16] = [
    "ann",
    "bob",
    "eve",
    "g",
    "h",
    "bob@ann",
    "ann@bob",
    "eve@ann",
    "g____cmd",
    "bob@ann____cmd",
    "ann|g",
    "systemcmdonline",
    "____system",
    "____manager",
    "x___vstr",
    "",
];

/// The remaining input.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn byte(&mut self) -> u8 {
        let Some((&byte, rest)) = self.0.split_first() else {
            return 0;
        };
        self.0 = rest;
        byte
    }

    pub(crate) fn bit(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// Usually small, occasionally arbitrary.
    pub(crate) fn number(&mut self) -> u64 {
        match self.byte() {
            0xff => u64::from_le_bytes(std::array::from_fn(|_| self.byte())),
            small => u64::from(small),
        }
    }

    /// Up to 255 bytes.
    pub(crate) fn bytes(&mut self) -> &'a [u8] {
        let size = usize::from(self.byte()).min(self.0.len());
        let (bytes, rest) = self.0.split_at(size);
        self.0 = rest;
        bytes
    }

    /// Usually an ID from the pool, occasionally an arbitrary string.
    pub(crate) fn name(&mut self) -> Name {
        let choice = self.byte();
        if choice >= 0xf0 {
            return String::from_utf8_lossy(self.bytes()).into();
        }
        NAMES.get(usize::from(choice) % NAMES.len()).copied().unwrap_or_default().into()
    }

    /// Up to three names.
    pub(crate) fn names(&mut self) -> Vec<Name> {
        let count = self.byte() % 4;
        (0..count).map(|_| self.name()).collect()
    }

    pub(crate) fn channel(&mut self) -> ChannelId {
        let id = self.name();
        ChannelId::new(id, self.kind())
    }

    pub(crate) fn kind(&mut self) -> u8 {
        let kind = self.byte();
        if kind < 0xf0 { kind % 12 } else { kind }
    }
}
