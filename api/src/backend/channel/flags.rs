//! Changes the flags that a request names, and keeps the others (docs/reference/http-api.md#channels).

use futures::future::try_join_all;
use jindou_core::{
    model::{
        channel_info::{ChannelInfo, Flag, List},
        id::ChannelId,
    },
    request::{Failure, Reply, Request, Target},
};

use crate::state::ApiState;

/// The flags of a request body, where only 1 is true.
pub(super) struct Flags(Vec<(Flag, bool)>);

impl Flags {
    pub(super) fn new(fields: [(Flag, Option<i64>); 5]) -> Self {
        Self(fields.into_iter().filter_map(|(flag, value)| Some((flag, value? == 1))).collect())
    }

    pub(super) fn names(&self, flag: Flag) -> bool {
        self.0.iter().any(|(named, _)| *named == flag)
    }

    pub(super) fn applied_to(&self, info: ChannelInfo) -> ChannelInfo {
        self.0.iter().fold(info, |info, (flag, value)| info.with(*flag, *value))
    }

    /// Writes each flag on its own, so that a concurrent change of another is not undone. `current`
    /// is what [`read`] has returned.
    pub(super) async fn write(
        &self,
        api: &ApiState,
        channel: &ChannelId,
        current: Option<ChannelInfo>,
    ) -> Result<(), Failure> {
        let info = current.unwrap_or_default();
        // A retry must repeat a write that also updates sessions, although its flag has changed.
        let is_needed = |(flag, value): &&(Flag, bool)| {
            let has_effect = !matches!(flag, Flag::Large | Flag::AllowStranger);
            info.with(*flag, *value) != info || (has_effect && current.is_some())
        };
        let set = |&(flag, value)| {
            request(api, channel, Request::SetFlag { channel: channel.clone(), flag, value })
        };
        match try_join_all(self.0.iter().filter(is_needed).map(set)).await {
            // Until an upgrade from 0.5.0 has finished, some flags can only be written together.
            Err(Failure::Unsupported) => {
                let (info, members) = (Some(self.applied_to(info)), Vec::new());
                let all =
                    Request::WriteChannel { channel: channel.clone(), info, reset: false, members };
                request(api, channel, all).await.map(drop)
            }
            result => result.map(drop),
        }
    }
}

async fn request(api: &ApiState, channel: &ChannelId, request: Request) -> Result<Reply, Failure> {
    let reply = api.node.request(Target::Id(channel.id.clone()), request).await;
    if let Reply::Failed(failure) = reply { Err(failure) } else { Ok(reply) }
}

/// The flags of a channel; `None` if it does not exist.
pub(super) async fn read(
    api: &ApiState,
    channel: &ChannelId,
) -> Result<Option<ChannelInfo>, Failure> {
    let reply = request(api, channel, Request::ReadInfo { channel: channel.clone() }).await?;
    if let Reply::Info(info) = reply { Ok(info) } else { Err(Failure::Storage) }
}

/// Whether a channel has no members, lists or messages for a new one to inherit, as after an erasure.
pub(super) async fn is_empty(api: &ApiState, channel: &ChannelId) -> Result<bool, Failure> {
    for list in [List::Members, List::Deny, List::Allow] {
        let read = Request::ReadList { channel: channel.clone(), list };
        if request(api, channel, read).await? != Reply::List(Vec::new()) {
            return Ok(false);
        }
    }
    let (first, last) = (1, u64::MAX);
    let read = Request::Messages {
        channel: channel.clone(),
        first,
        last,
        count_max: 1,
        from_start: false,
    };
    Ok(request(api, channel, read).await?.unpack().0 == Reply::Messages(Vec::new()))
}
