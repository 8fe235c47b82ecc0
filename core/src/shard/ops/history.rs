//! Reads of stored messages, and the manager's searches.

use super::{
    check_lease,
    table::{Incoming, requests},
};
use crate::{
    model::{
        id::{ChannelId, RaftGroupId},
        row::{MessageSelector, Read},
        scan::ScanQuery,
    },
    release::format,
    request::{ReadAs, Reply, Selection},
    shard::{Shard, cache::SeqRange, routing::Caller},
};

requests! {
    LastSeq { channel } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.read_last_seq(incoming, channel),
    }
    Messages { channel, first, last, count_max, from_start } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let selection = Selection::Range { first, last, count_max, from_start };
            shard.read_as(caller, ReadAs { reader: shard.ctx.empty_name(), channel, selection });
        },
    }
    Find { channel, selectors } => {
        size: selectors.iter().map(MessageSelector::size).sum(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let selection = Selection::Find(selectors);
            shard.read_as(caller, ReadAs { reader: shard.ctx.empty_name(), channel, selection });
        },
    }
    ReadAs(read) => {
        size: match &read.selection {
            Selection::Range { .. } => 0,
            Selection::Find(selectors) => selectors.iter().map(MessageSelector::size).sum(),
        },
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.read_as(caller, *read),
    }
    Scan(scan) => {
        format: scan_format(&scan.query),
        size: scan.size(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| match scan.query == ScanQuery::PlainTokens {
            true => shard.scan_plain_tokens(caller, scan),
            false => shard.read_for(caller, scan.raft_group, Read::Scan(scan)),
        },
    }
}

impl Shard {
    fn read_last_seq(&mut self, incoming: Incoming<'_>, channel: ChannelId) {
        let raft_group = self.ctx.raft_group_of(&channel.id);
        // Sends wait for the last seq of a command channel.
        if channel.command_base().is_some() || self.cache.loaded_channel(&channel).is_some() {
            self.reply_from_channel(incoming, &channel, |c| Reply::LastSeq(c.last_seq));
        } else if check_lease(&mut self.ctx, incoming.caller, raft_group) {
            self.cache.queue_channel_load(&mut self.ctx, incoming, channel);
        }
    }

    fn read_as(&mut self, caller: Caller, ReadAs { reader, channel, selection }: ReadAs) {
        let ctx = &mut self.ctx;
        let raft_group = channel.raft_group(ctx.settings.raft_group_count);
        if !check_lease(ctx, caller, raft_group) {
            return;
        }
        match selection {
            Selection::Range { first, last, count_max, from_start } => {
                let window = SeqRange { first, last, count_max, from_start };
                self.cache.read_messages(ctx, caller, reader, channel, window);
            }
            Selection::Find(selectors) => {
                let read = Read::Find { channel, selectors };
                self.cache.read_uncached(ctx, caller, raft_group, reader, read);
            }
        }
    }

    /// Like [`Self::read_for`], without trimmed and expired content.
    pub(super) fn read_visible(&mut self, caller: Caller, raft_group: RaftGroupId, read: Read) {
        let (reader, ctx) = (self.ctx.empty_name(), &mut self.ctx);
        if check_lease(ctx, caller, raft_group) {
            self.cache.read_uncached(ctx, caller, raft_group, reader, read);
        }
    }
}

fn scan_format(query: &ScanQuery) -> u8 {
    if matches!(query, ScanQuery::PlainTokens) { format::RELEASE_0_6 } else { format::RELEASED }
}
