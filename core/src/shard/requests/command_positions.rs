//! Per-device cursors for missed command messages (docs/reference/http-api.md#missed-commands). A device gets
//! its own cursors once the backend names it in a request (`cache/user/devices.rs`). Its sessions
//! are notified, so that their acknowledgements advance the cursors. Other sessions check once
//! whether their device has cursors.

use std::sync::Arc;

use crate::{
    entry::{Command, DeviceAction, DeviceChange},
    model::id::Name,
    peer::envelope::ShardRequest,
    protocol::reason_code::Code,
    request::{Failure, Reply, Request},
    shard::{Shard, cache::user::User, routing::Caller},
};

/// Converts a request to a form that all nodes support. Until all support device cursors, the
/// user's cursors apply. `None`: the entry format is not known yet, or has no equivalent request.
pub(super) fn downgrade_request(format: u8, request: Request) -> Option<Request> {
    match (request, format) {
        (Request::CommandPositions { .. } | Request::ChangeDevice(_), 0) => None,
        // Before format 3, the metadata group stores no appended keys, and callers compute unread
        // counts themselves.
        (
            Request::AppendClusterKey { .. }
            | Request::Unread { .. }
            | Request::CacheUnread { .. }
            | Request::PendingWebhooks { .. },
            0..=2,
        ) => None,
        (Request::CommandPositions { uid, .. }, 1 | 2) => {
            Some(Request::CommandConversations { uid })
        }
        (Request::ChangeDevice(change), 1 | 2) => {
            let DeviceChange { uid, action, .. } = *change;
            Some(match action {
                DeviceAction::Register => Request::CommandConversations { uid },
                DeviceAction::MarkFetched { positions } => Request::MarkFetched { uid, positions },
                DeviceAction::AckFetched => Request::AckFetched { uid },
                DeviceAction::Acknowledge { channel, seq } => {
                    Request::AckCommand { uid, channel, seq }
                }
            })
        }
        (request, _) => Some(request),
    }
}

impl Shard {
    /// Reads a device's cursors. Unless the device was the last to sync, its access is recorded
    /// first.
    pub(super) fn read_command_positions(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: Name,
        device_id: Name,
    ) {
        let positions = |user: &mut User| {
            user.synced_last(&device_id).then(|| user.command_positions(&device_id))
        };
        match self.with_user((caller, request), &uid, positions) {
            Some(Some(positions)) => self.ctx.reply(caller, Reply::CommandPositions(positions)),
            Some(None) => {
                let change = DeviceChange { uid, device_id, action: DeviceAction::Register };
                self.propose_device_change(caller, change);
            }
            None => {}
        }
    }

    /// Updates a device's command cursors.
    pub(super) fn change_device(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        change: DeviceChange,
    ) {
        let DeviceChange { uid, device_id, action } = &change;
        let inspect = |user: &mut User| match action {
            DeviceAction::Acknowledge { channel, seq } if user.has_command_device(device_id) => {
                let has = user.device_has(device_id, channel, *seq);
                if has { Err(Reply::Done) } else { Ok(()) }
            }
            DeviceAction::Acknowledge { .. } => Err(Reply::Rejected(Code::SubscriberNotExist)),
            DeviceAction::Register
            | DeviceAction::MarkFetched { .. }
            | DeviceAction::AckFetched => Ok(()),
        };
        match self.with_user((caller, request), uid, inspect) {
            Some(Ok(())) => self.propose_device_change(caller, change),
            Some(Err(reply)) => self.ctx.reply(caller, reply),
            None => {}
        }
    }

    fn propose_device_change(&mut self, caller: Caller, change: DeviceChange) {
        // This shard will learn shortly that all nodes support the command.
        if self.ctx.format < 3 {
            return self.ctx.reply(caller, Reply::Failed(Failure::NoLeader));
        }
        let id = change.uid.clone();
        self.propose_for(caller, &id, vec![Command::Device(Box::new(change))]);
    }
}
