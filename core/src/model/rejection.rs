//! Rejected sends, as the message trace reports them (docs/reference/manager-api.md#message-trace).

use rkyv::{Archive, Deserialize, Serialize, with};

use crate::{
    entry::AsStr,
    model::id::{ChannelId, Name},
};

/// A send that did not succeed. It has no payload.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RejectedSend {
    pub message_id: i64,
    #[rkyv(with = AsStr)]
    pub from: Name,
    /// `None` if the frame was too large to be decoded.
    pub channel: Option<ChannelId>,
    #[rkyv(with = AsStr)]
    pub client_msg_no: Name,
    /// The reason code that the sender got.
    pub reason: u8,
    /// A hook may choose any code, so the code has no meaning then.
    pub is_from_hook: bool,
    /// Unix ms.
    pub time_ms: i64,
}

/// `None` and an empty list match everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RejectionFilter {
    pub message_id: Option<i64>,
    #[rkyv(with = with::Map<AsStr>)]
    pub from: Option<Name>,
    /// The channel may not exist, so its type may be unknown: a type of 0 matches all.
    pub channels: Vec<ChannelId>,
    #[rkyv(with = with::Map<AsStr>)]
    pub client_msg_no: Option<Name>,
    /// Inclusive bounds in Unix ms.
    pub period_ms: Option<(i64, i64)>,
}

impl RejectionFilter {
    pub(crate) fn matches(&self, send: &RejectedSend) -> bool {
        let is_wanted = |channel: &ChannelId| {
            let is_same =
                |it: &ChannelId| it.id == channel.id && [0, channel.kind].contains(&it.kind);
            self.channels.is_empty() || self.channels.iter().any(is_same)
        };
        self.message_id.is_none_or(|id| id == send.message_id)
            && self.from.as_ref().is_none_or(|from| *from == send.from)
            && send
                .channel
                .as_ref()
                .map_or(self.from.is_some() || self.channels.is_empty(), is_wanted)
            && self.client_msg_no.as_ref().is_none_or(|number| *number == send.client_msg_no)
            && self.period_ms.is_none_or(|(first, last)| (first..=last).contains(&send.time_ms))
    }
}

/// One shard's matching rejections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RejectedSends {
    /// Newest first.
    pub sends: Vec<RejectedSend>,
    /// No matching rejection after this time is missing, in Unix ms.
    pub complete_since_ms: i64,
}
