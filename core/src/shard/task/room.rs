//! Tasks for the `rooms` component.

use super::{Completion, Task};
use crate::{
    model::{
        channel_info::{List, kind},
        hook::SenderSession,
        id::{ChannelId, ConnId, Name, SessionAddr},
        message::{Message, SharedMessage},
        row::Row,
    },
    peer::envelope::Origin,
    protocol::{jsonrpc::RpcId, reason_code::Code, room::Intent},
    shard::context::Context,
};

#[derive(Debug)]
pub(crate) enum RoomTask {
    /// A session's request to a channel that may be a room.
    Request(ChannelId, ViewerRequest),
    Disconnected(ConnId),
    /// A message for the viewers of a room. The task holds `completion`.
    Publish {
        room: ChannelId,
        message: SharedMessage,
        sender: Option<SessionAddr>,
        completion: Completion,
    },
    /// Stored messages were replaced, or the floor rose.
    Revised(ChannelId, Vec<SharedMessage>),
    MembersChanged {
        room: ChannelId,
        added: Vec<Name>,
        removed: Vec<Name>,
    },
}

/// A removal of viewers, which completes before its request is answered (G9).
#[derive(Debug)]
pub(crate) enum Eviction {
    Kick { kick_count: u64, uids: Vec<Name> },
    Close,
}

#[derive(Debug)]
pub(crate) enum ViewerRequest {
    /// A join or leave.
    Intent { conn: ConnId, intent: Intent, reply: IntentReply },
    /// An ordinary SEND, which must follow the connection's earlier joins.
    Send(ConnId, ClientSend),
}

/// How a join or leave arrived, and so how it is answered.
#[derive(Debug)]
pub(crate) enum IntentReply {
    /// `rpc_id` is `None` for a SUB frame.
    Sub {
        sub_no: Name,
        action: u8,
        rpc_id: Option<RpcId<'static>>,
    },
    Send(ClientSend),
}

/// A decoded SEND that has not been routed yet.
#[derive(Debug)]
pub(crate) struct ClientSend {
    pub(crate) message: Message,
    pub(crate) origin: Origin,
    /// The result of the session's checks.
    pub(crate) code: Code,
    /// How long it waited to be decoded.
    pub(crate) waited_us: u32,
    pub(crate) hook_session: Option<Box<SenderSession>>,
}

impl Context {
    pub(crate) fn queue_room_task(&mut self, task: RoomTask) {
        self.tasks.push_back(Task::Room(Box::new(task)));
    }

    /// Offers a message for all of a channel's recipients to its viewers, if it has any. Command
    /// messages are published by the leader of their base channel instead.
    pub(crate) fn publish_to_viewers(
        &mut self,
        message: &SharedMessage,
        sender: Option<SessionAddr>,
    ) {
        if message.channel.kind == kind::LIVE && message.channel.command_base().is_none() {
            let (room, message) = (message.channel.clone(), message.clone());
            let completion = Completion::None;
            self.queue_room_task(RoomTask::Publish { room, message, sender, completion });
        }
    }

    /// Reports the member changes among a command's rows, so that a member's connection does not
    /// also receive messages as a viewer.
    pub(crate) fn report_room_members(&mut self, room: &ChannelId, rows: &[Row]) {
        if room.kind != kind::LIVE {
            return;
        }
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for row in rows {
            if let Row::ListItem { list: List::Members, uid, added_ms, .. } = row {
                if added_ms.is_some() { &mut added } else { &mut removed }.push(uid.clone());
            }
        }
        self.queue_room_task(RoomTask::MembersChanged { room: room.clone(), added, removed });
    }
}
