//! Answers the retransmissions of write requests without another entry.
//!
//! A requester retransmits until it gets a reply, and a link may delay a request for seconds:
//!
//! ```text
//! add ann ─┬─► added, replied
//!  (retry) │   remove ann ──► removed, replied
//!          └───────────────────────────────────► arrives late; must not add ann again
//! ```
//! A new leader has no replies, so it is `Command::Once` that makes such a request harmless, and a
//! reply may be evicted at any time. A write in progress is never forgotten: its retransmission
//! could be answered before the original has updated all sessions.

use std::collections::VecDeque;

use crate::{
    request::Reply,
    settings::Settings,
    shard::routing::Caller,
    util::map::{Map, Set},
};

/// The lifetime of a reply, as a multiple of the request timeout.
const RETENTION_FACTOR: u64 = 3;
/// The maximum number of cached replies.
const COUNT_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct ReplyCache {
    /// Each has a waiter, which completes or times out.
    in_progress: Set<Caller>,
    replies: Map<Caller, Reply>,
    /// The expiry time of each reply, in order.
    expiries: VecDeque<(u64, Caller)>,
}

/// The action to take for an incoming write request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The request is new.
    Execute,
    /// The request is in progress and will be answered.
    Wait,
    /// The request has already completed.
    Reply(Reply),
}

impl ReplyCache {
    /// Registers a write request, which its caller may retry until its timeout.
    pub(crate) fn begin(&mut self, caller: Caller) -> Next {
        match self.replies.get(&caller) {
            Some(reply) => Next::Reply(reply.clone()),
            None if self.in_progress.insert(caller) => Next::Execute,
            None => Next::Wait,
        }
    }

    /// Records the reply. Failures are not cached, so that they can be retried.
    pub(crate) fn end(&mut self, caller: Caller, reply: &Reply, now_ms: u64, settings: &Settings) {
        if !self.in_progress.swap_remove(&caller) || matches!(reply, Reply::Failed(_)) {
            return;
        }
        if self.expiries.len() >= settings.capped(COUNT_MAX)
            && let Some((_, oldest)) = self.expiries.pop_front()
        {
            self.replies.swap_remove(&oldest);
        }
        self.replies.insert(caller, reply.clone());
        self.expiries.push_back((now_ms + RETENTION_FACTOR * settings.request_ms, caller));
    }

    /// Removes expired replies.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        while let Some((_, caller)) = self.expiries.pop_front_if(|(due_ms, _)| *due_ms <= now_ms) {
            self.replies.swap_remove(&caller);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::id::{NodeId, ShardAddr, ShardId},
        request::Failure,
    };

    #[test]
    fn write_executes_once_unless_it_fails() {
        let mut cache = ReplyCache::default();
        let settings = Settings { request_ms: 100, ..Settings::default() };
        let caller = Caller { from: ShardAddr { node: NodeId(1), shard: ShardId(0) }, id: 1 };
        assert_eq!(cache.begin(caller), Next::Execute);
        assert_eq!(cache.begin(caller), Next::Wait);
        cache.end(caller, &Reply::Failed(Failure::NoLeader), 10, &settings);
        assert_eq!(cache.begin(caller), Next::Execute);
        cache.end(caller, &Reply::Done, 20, &settings);
        cache.expire(319);
        assert_eq!(cache.begin(caller), Next::Reply(Reply::Done));
        cache.expire(320);
        assert!(cache.replies.is_empty() && cache.expiries.is_empty());
    }
}
