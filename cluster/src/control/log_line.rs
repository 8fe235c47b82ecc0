//! A summary of a Raft log entry, exchanged between nodes. It omits the contents, which include
//! messages and tokens.

use jindou_core::entry::{Entry, EntryHeader};
use serde::{Deserialize, Serialize};

use crate::{LogContent, LogItem};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogLine {
    pub index: u64,
    pub term: u64,
    /// `blank`, `entry` or `members`.
    pub kind: String,
    /// The number of commands.
    pub commands: u64,
    /// The size in bytes.
    pub size: u64,
    /// The proposal time in Unix ms; 0 if unknown.
    pub time_ms: i64,
}

impl From<LogItem> for LogLine {
    fn from(item: LogItem) -> Self {
        let (kind, bytes) = match item.content {
            LogContent::Blank => ("blank", None),
            LogContent::Membership => ("members", None),
            LogContent::Entry(bytes) => ("entry", Some(bytes)),
        };
        let bytes = bytes.unwrap_or_default();
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        Self {
            index: item.index,
            term: item.term,
            kind: kind.to_owned(),
            commands: Entry::decode(&bytes).map_or(0, |entry| count(entry.commands.len())),
            size: count(bytes.len()),
            time_ms: EntryHeader::decode(&bytes).map_or(0, |head| head.time_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn summary_omits_entry_contents() {
        let content = LogContent::Entry(Bytes::from_static(b"hush: not an entry at all"));
        let line = LogLine::from(LogItem { index: 7, term: 2, content });
        let expected =
            LogLine { index: 7, term: 2, kind: "entry".to_owned(), size: 25, ..line.clone() };
        assert_eq!((line.commands, &line), (0, &expected));
        let blank = LogLine::from(LogItem { index: 1, term: 1, content: LogContent::Blank });
        assert_eq!((blank.kind.as_str(), blank.size, blank.time_ms), ("blank", 0, 0));
    }
}
