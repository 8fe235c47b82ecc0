//! Caches the replies to recent write requests.
//!
//! A requester retries until it gets a reply, and a link may delay a request for seconds:
//!
//! ```text
//! add ann ─┬─► added, replied
//!  (retry) │   remove ann ──► removed, replied
//!          └───────────────────────────────────► arrives late; must not add ann again
//! ```
//! A retry of a completed write therefore gets the cached reply and is not executed again.

use std::collections::VecDeque;

use crate::{request::Reply, shard::routing::Caller, util::map::Map};

/// The lifetime of an entry, as a multiple of the request timeout.
const RETENTION_FACTOR: u64 = 3;
/// The maximum number of cached requests.
const COUNT_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct ReplyCache {
    /// `None` while the write is in progress.
    known: Map<Caller, Option<Reply>>,
    /// The expiry time of each entry, in order.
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
    /// Registers a write request, which its caller may retry for `request_ms`.
    pub(crate) fn begin(&mut self, caller: Caller, now_ms: u64, request_ms: u64) -> Next {
        self.expire(now_ms);
        match self.known.get(&caller) {
            Some(Some(reply)) => Next::Reply(reply.clone()),
            Some(None) => Next::Wait,
            None => {
                self.known.insert(caller, None);
                self.expiries.push_back((now_ms + RETENTION_FACTOR * request_ms, caller));
                Next::Execute
            }
        }
    }

    /// Records the reply. Failures are not cached, so that they can be retried.
    pub(crate) fn end(&mut self, caller: Caller, reply: &Reply) {
        if let Reply::Failed(_) = reply {
            self.known.swap_remove(&caller);
        } else if let Some(known) = self.known.get_mut(&caller) {
            *known = Some(reply.clone());
        }
    }

    /// Removes expired and excess entries.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        while let Some((due_ms, caller)) = self.expiries.front()
            && (*due_ms <= now_ms || self.expiries.len() > COUNT_MAX)
        {
            self.known.swap_remove(caller);
            self.expiries.pop_front();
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
        let mut changes = ReplyCache::default();
        let from = ShardAddr { node: NodeId(1), shard: ShardId(0) };
        let (one, two) = (Caller { from, id: 1 }, Caller { from, id: 2 });
        assert_eq!(changes.begin(one, 0, 100), Next::Execute);
        assert_eq!(changes.begin(one, 10, 100), Next::Wait);
        changes.end(one, &Reply::Failed(Failure::NoLeader));
        assert_eq!(changes.begin(one, 20, 100), Next::Execute);
        changes.end(one, &Reply::Done);
        assert_eq!(changes.begin(two, 299, 100), Next::Execute);
        assert_eq!(changes.begin(one, 299, 100), Next::Reply(Reply::Done));
        changes.expire(1_000);
        assert!(changes.known.is_empty() && changes.expiries.is_empty());
    }
}
