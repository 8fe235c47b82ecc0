//! Computes the deduplication digests of an entry's messages (G4).

use crate::{
    entry::{Command, NewMessage},
    model::{id::RaftGroupId, message::flag},
    shard::replica::{Batch, Replicas, Waiter, dedupe},
    util::prefetch,
};

impl Batch {
    /// Prefetches its messages and sends, which may have left the CPU cache during the commit.
    pub(super) fn prefetch(&self) {
        for new in self.commands.iter().filter_map(message_of) {
            [&new.channel.id, &new.from, &new.client_msg_no].into_iter().for_each(prefetch::shared);
            prefetch::value(&*new.payload);
        }
        for waiter in &self.waiters {
            if let Waiter::Send(task, _) = waiter {
                prefetch::shared(task);
            }
        }
    }
}

impl Replicas {
    /// Adds an item to `digests` for each command: its digest, if it is a message. Prefetches their
    /// deduplication buckets.
    pub(super) fn prepare_messages(
        &self,
        raft_group: RaftGroupId,
        batch: &Batch,
        digests: &mut Vec<Option<u128>>,
    ) {
        let digest = |command| message_of(command).map(digest_of);
        digests.extend(batch.commands.iter().map(digest));
        if let Some(state) = self.by_id.get(&raft_group) {
            state.dedupe.prefetch(digests.iter().flatten().copied());
        }
    }
}

fn message_of(command: &Command) -> Option<&NewMessage> {
    if let Command::Message(new) = command {
        Some(new)
    } else if let Command::MessageTo { message, .. } = command {
        Some(message)
    } else {
        None
    }
}

/// A message's deduplication digest.
pub(crate) fn digest_of(new: &NewMessage) -> u128 {
    // Without a client message number, the message ID identifies a duplicate: the originating shard
    // generates it once.
    if new.client_msg_no.is_empty() {
        return dedupe::digest_of_id(&new.channel, new.id);
    }
    digest_by_number(new, new.flags & flag::BY_CONTENT != 0)
}

/// The alternative digest under which a duplicate may be recorded. `has_plain`: the window may
/// contain digests without a payload.
pub(crate) fn other_digest_of(new: &NewMessage, has_plain: bool) -> Option<u128> {
    // Digests of streams, and of entries before format 3, omit the payload.
    let is_plain = new.flags & flag::BY_CONTENT == 0;
    let may_differ = !new.client_msg_no.is_empty() && (is_plain || has_plain);
    may_differ.then(|| digest_by_number(new, is_plain))
}

fn digest_by_number(new: &NewMessage, has_content: bool) -> u128 {
    let content = has_content.then_some(&*new.payload);
    dedupe::digest(&new.channel, &new.from, &new.client_msg_no, content)
}
