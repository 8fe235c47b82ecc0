//! Sizes, durations and integers in settings and flags.

#![no_main]

use jindou_core::util::units::{duration, duration_or_seconds, integer, size};

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Some(n) = integer(text) {
        assert_eq!(integer(&n.to_string()), Some(n));
    }
    if let Some(bytes) = size(text) {
        assert_eq!(size(&format!("{bytes} bytes")), Some(bytes));
    }
    if let Ok(time) = duration_or_seconds(text) {
        assert_eq!(duration(&format!("{}ns", time.as_nanos())), Some(time));
    }
});
