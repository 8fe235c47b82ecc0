//! The identity that a message carries, so that a receiver in another process can verify and time it.

use std::fmt;

/// Written as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tag {
    pub(super) run: u32,
    /// Position in the run's schedule.
    pub(super) index: usize,
    /// Scheduled send time.
    pub(super) due: u64,
}

impl Tag {
    /// A fresh value for `run`.
    pub(super) fn new_run(seed: u64) -> u32 {
        (crate::workload::setup::new_run_id(seed) >> 32) as u32
    }

    /// The tag at the start of `text`, if it belongs to that run.
    pub(super) fn parse(text: &str, run: u32) -> Option<Tag> {
        let tag = Tag {
            run: u32::from_str_radix(text.get(..8)?, 16).ok()?,
            index: usize::from_str_radix(text.get(8..16)?, 16).ok()?,
            due: u64::from_str_radix(text.get(16..32)?, 16).ok()?,
        };
        (tag.run == run).then_some(tag)
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{:08x}{:016x}", self.run, self.index, self.due)
    }
}
