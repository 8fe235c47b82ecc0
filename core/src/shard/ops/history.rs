//! Reads of stored messages, and the manager's searches.

use super::{
    check_lease,
    table::{Requires, requests},
};
use crate::{
    model::{
        id::ChannelId,
        row::{MessageSelector, Read},
        scan::ScanQuery,
    },
    request::Reply,
    shard::{Shard, cache::SeqRange, routing::Caller},
};

requests! {
    LastSeq { channel } => {
        level: 0,
        requires: Requires::Nothing,
        size: 0,
        adds_data: false,
        serve: |shard, incoming| {
            shard.reply_from_channel(incoming, &channel, |c| Reply::LastSeq(c.last_seq));
        },
    }
    Messages { channel, first, last, count_max, from_start } => {
        level: 0,
        requires: Requires::Nothing,
        size: 0,
        adds_data: false,
        serve: |shard, (caller, _)| {
            shard.read_messages(caller, channel, SeqRange { first, last, count_max, from_start });
        },
    }
    Find { channel, selectors } => {
        level: 0,
        requires: Requires::Nothing,
        size: selectors.iter().map(selector_size).sum(),
        adds_data: false,
        serve: |shard, (caller, _)| {
            let raft_group = channel.raft_group(shard.ctx.settings.raft_group_count);
            shard.read_for(caller, raft_group, Read::Find { channel, selectors });
        },
    }
    Scan(scan) => {
        level: scan_level(&scan.query),
        requires: Requires::Nothing,
        size: scan.size(),
        adds_data: false,
        serve: |shard, (caller, _)| shard.read_for(caller, scan.raft_group, Read::Scan(scan)),
    }
}

impl Shard {
    fn read_messages(&mut self, caller: Caller, channel: ChannelId, window: SeqRange) {
        let ctx = &mut self.ctx;
        if check_lease(ctx, caller, channel.raft_group(ctx.settings.raft_group_count)) {
            self.cache.read_messages(ctx, caller, (channel, window));
        }
    }
}

fn selector_size(selector: &MessageSelector) -> usize {
    match selector {
        MessageSelector::Seq(_) | MessageSelector::Id(_) => 16,
        MessageSelector::Newest(number) | MessageSelector::Oldest(number) => 16 + number.len(),
    }
}

fn scan_level(query: &ScanQuery) -> u64 {
    match query {
        ScanQuery::List { .. }
        | ScanQuery::Channels { .. }
        | ScanQuery::ChannelsOf { .. }
        | ScanQuery::Users { .. }
        | ScanQuery::User { .. }
        | ScanQuery::Devices { .. }
        | ScanQuery::DevicesOf { .. }
        | ScanQuery::Conversations { .. }
        | ScanQuery::ChannelMessages { .. }
        | ScanQuery::Messages { .. } => 0,
    }
}
