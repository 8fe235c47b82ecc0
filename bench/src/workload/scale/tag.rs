//! The identity that a message carries, so that a receiver in another process can verify and time it.

use std::fmt;

use crate::content::msg_no::MsgNo;

/// Written as a [`MsgNo`].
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
        let (due, id) = MsgNo::parse(text.get(..32)?)?;
        let tag = Tag { run: (id >> 32) as u32, index: (id & 0xffff_ffff) as usize, due };
        (tag.run == run).then_some(tag)
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = (u64::from(self.run) << 32) | self.index as u64;
        f.write_str(MsgNo::new(self.due, id).as_str())
    }
}
