//! Changes the flags that a request names, and keeps the others (docs/reference/http-api.md#channels).

use futures::future::try_join_all;
use jindou_core::{
    model::{
        channel_info::{ChannelInfo, Flag, List, kind},
        id::{ChannelId, command_channel},
        room::{RoomReply, RoomRequest},
    },
    request::{Failure, Reply, Request, Target},
};

use crate::state::ApiState;

/// The flags of a request body, where only 1 is true.
#[derive(Default)]
pub(super) struct Flags(Vec<(Flag, bool)>);

impl Flags {
    pub(super) fn new(fields: [(Flag, Option<i64>); 5]) -> Self {
        Self(fields.into_iter().filter_map(|(flag, value)| Some((flag, value? == 1))).collect())
    }

    /// Whether they would stop a channel's sends.
    pub(super) fn closes(&self) -> bool {
        self.0.iter().any(|change| matches!(change, (Flag::Ban | Flag::Disband, true)))
    }

    pub(super) fn disbands(&self) -> bool {
        self.0.contains(&(Flag::Disband, true))
    }

    /// Unless they name `disband`, lets them reopen a disbanded channel that has nothing to
    /// inherit. Returns false if it has.
    pub(super) async fn reuse_id(
        &mut self,
        api: &ApiState,
        channel: &ChannelId,
    ) -> Result<bool, Failure> {
        if self.0.iter().any(|(flag, _)| *flag == Flag::Disband) {
            return Ok(true);
        }
        if is_empty(api, channel).await? {
            self.0.push((Flag::Disband, false));
            return Ok(true);
        }
        // A concurrent request may have reopened it.
        Ok(!read(api, channel).await?.is_some_and(|info| info.disband))
    }

    /// Writes the flags that are to have this value. Each is written on its own, so that a
    /// concurrent change of another is not undone. `current` is what [`read`] has returned.
    pub(super) async fn write(
        &self,
        api: &ApiState,
        channel: &ChannelId,
        current: Option<ChannelInfo>,
        value: bool,
    ) -> Result<(), Failure> {
        let info = current.unwrap_or_default();
        // A retry must repeat a write that also updates sessions, although its flag has changed.
        let is_needed = |flag: &Flag| {
            let updates_sessions =
                channel.kind == kind::PERSON && matches!(flag, Flag::Ban | Flag::SendBan);
            info.with(*flag, value) != info || (updates_sessions && current.is_some())
        };
        let flags = self.0.iter().filter(|change| change.1 == value).map(|change| change.0);
        let flags = flags.filter(is_needed);
        let set = |flag| {
            request(api, channel, Request::SetFlag { channel: channel.clone(), flag, value })
        };
        match try_join_all(flags.clone().map(set)).await {
            // Until an upgrade from 0.5.0 has finished, some flags can only be written together.
            Err(Failure::Unsupported) => {
                let info = read(api, channel).await?.unwrap_or_default();
                let info = Some(flags.fold(info, |info, flag| info.with(flag, value)));
                let (reset, members) = (false, Vec::new());
                let all = Request::WriteChannel { channel: channel.clone(), info, reset, members };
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

/// Whether a channel has no lists, messages or room, as after an erasure.
async fn is_empty(api: &ApiState, channel: &ChannelId) -> Result<bool, Failure> {
    for list in [List::Members, List::Deny, List::Allow] {
        let read = Request::ReadList { channel: channel.clone(), list };
        if request(api, channel, read).await? != Reply::List(Vec::new()) {
            return Ok(false);
        }
    }
    for history in [channel.clone(), command_channel(channel)] {
        let (channel, first, last) = (history.clone(), 1, u64::MAX);
        let read = Request::Messages { channel, first, last, count_max: 1, from_start: false };
        if request(api, &history, read).await?.unpack().0 != Reply::Messages(Vec::new()) {
            return Ok(false);
        }
    }
    if channel.kind != kind::LIVE {
        return Ok(true);
    }
    let read = Request::Room(Box::new(RoomRequest::Read(channel.id.clone())));
    Ok(request(api, channel, read).await? == Reply::Room(Box::new(RoomReply::NotFound)))
}
