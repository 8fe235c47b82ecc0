//! The replicated queue of webhook events. `shard/webhook` proposes these commands.

use super::table::{Incoming, commands, requests};
use crate::model::{row::Read, webhook_event::WebhookRecord};

requests! {
    PendingWebhooks { channel, first } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let raft_group = channel.raft_group(shard.ctx.settings.raft_group_count);
            let count_max = PENDING_EVENTS_MAX;
            let read = Read::Webhooks { first, count_max, with_messages: false };
            shard.read_for(caller, raft_group, read);
        },
    }
}

commands! {
    NotifyStatus { item } => {
        size: 64 + item.len(),
        reads: |_| (),
        apply: |state| state.output.webhook_events.push((WebhookRecord::Status { item }, None)),
    }
    NotifyPresence { item, uid, device_flag, conn } => {
        size: 80 + item.len() + uid.len(),
        reads: |_| (),
        apply: |state| {
            if !item.is_empty() {
                state.output.webhook_events.push((WebhookRecord::Status { item }, None));
            }
            state.output.rows.extend(state.replica.record_online(device_flag, &uid, conn));
        },
    }
    WebhooksDone { up_to, total } => {
        size: 96,
        reads: |_| (),
        apply: |state| state.replica.webhook_queue.remove(up_to, total, &mut state.output.rows),
    }
}

/// The maximum number of pending webhook events scanned per request.
const PENDING_EVENTS_MAX: usize = 4_096;
