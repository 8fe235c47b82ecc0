//! Compare-and-swap on the keys of the metadata group.

use rkyv::{Archive, Deserialize, Serialize};

/// Writes that take effect together, and only if all their conditions hold.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeySwap {
    pub changes: Vec<KeyChange>,
    /// The prefix of the changed keys.
    pub prefix: String,
    /// Keys are created only while no more than this many have the prefix, the new ones included.
    pub count_max: u64,
}

/// One conditional write. An empty value stands for an absent key.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KeyChange {
    pub key: String,
    pub expected: Vec<u8>,
    pub value: Vec<u8>,
}

impl KeySwap {
    /// The approximate encoded size in bytes.
    pub(crate) fn size(&self) -> usize {
        let size =
            |change: &KeyChange| 24 + change.key.len() + change.expected.len() + change.value.len();
        96 + self.prefix.len() + self.changes.iter().map(size).sum::<usize>()
    }
}
