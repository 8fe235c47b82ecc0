//! The word filter's invariants, shared by a property test and the `word_filter` fuzz target.

use super::{Format, WordFilter};

/// Panics if masking grows a payload or breaks its format.
pub fn check(list: &[u8], payload: &[u8]) {
    let Some(masked) = WordFilter::parse(list).ok().and_then(|words| words.mask(payload)) else {
        return;
    };
    assert!(masked.len() <= payload.len());
    match Format::of(payload) {
        Format::Json => assert!(Format::of(&masked) == Format::Json),
        Format::Text => assert!(str::from_utf8(&masked).is_ok()),
        Format::Framed | Format::Opaque => assert_eq!(masked.len(), payload.len()),
    }
}
