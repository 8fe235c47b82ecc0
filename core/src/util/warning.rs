//! Structured warnings. The core does no I/O, so it passes them to its driver to log.

use std::fmt;

use crate::model::id::{ChannelId, RaftGroupId};

/// Names chosen by clients are truncated to this many characters.
const NAME_CHARS_MAX: usize = 64;

/// A constant message and optional fields. Never contains tokens or payloads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Warning {
    pub message: &'static str,
    pub raft_group: Option<u16>,
    /// The index of a log entry or queued event.
    pub index: Option<u64>,
    pub count: Option<u64>,
    pub channel: Option<String>,
    pub channel_type: Option<u8>,
    pub operation: Option<&'static str>,
    /// A uid or an address.
    pub client: Option<String>,
    pub reason: Option<String>,
}

impl Warning {
    pub fn new(message: &'static str) -> Self {
        Self { message, ..Self::default() }
    }

    pub(crate) fn rejection(operation: &'static str) -> Self {
        Self { operation: Some(operation), ..Self::new("request rejected") }
    }

    pub(crate) fn raft_group(self, id: RaftGroupId) -> Self {
        Self { raft_group: Some(id.0), ..self }
    }

    pub(crate) fn index(self, index: u64) -> Self {
        Self { index: Some(index), ..self }
    }

    pub(crate) fn count(self, count: u64) -> Self {
        Self { count: Some(count), ..self }
    }

    pub(crate) fn channel(self, channel: &ChannelId) -> Self {
        Self { channel: Some(truncate(&channel.id)), channel_type: Some(channel.kind), ..self }
    }

    pub(crate) fn client(self, client: &str) -> Self {
        Self { client: Some(truncate(client)), ..self }
    }

    #[must_use]
    pub fn reason(self, reason: impl fmt::Display) -> Self {
        Self { reason: Some(reason.to_string()), ..self }
    }
}

fn truncate(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message)?;
        macro_rules! fields {
            ($($name:ident),*) => {$(
                if let Some(value) = &self.$name {
                    write!(f, " {}={value:?}", stringify!($name))?;
                }
            )*};
        }
        fields!(raft_group, index, count, channel, channel_type, operation, client, reason);
        Ok(())
    }
}
