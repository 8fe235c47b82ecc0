//! v2's row IDs, which no route accepts as input.

use jindou_core::model::id::fnv1a_64;
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub(crate) struct RowId {
    /// An unsigned 64-bit hash of the row's key, which may not fit a signed integer.
    #[schemars(with = "serde_json::Number")]
    id: u64,
    /// `id` as a string.
    id_str: String,
}

impl RowId {
    pub(crate) fn of(key: &[&[u8]]) -> Self {
        let id = fnv1a_64(&key.concat()).max(1);
        Self { id, id_str: id.to_string() }
    }
}
