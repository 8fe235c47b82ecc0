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

use crate::{request::Reply, settings::Settings, shard::routing::Caller, util::map::Map};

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
    /// Registers a write request, which its caller may retry until its timeout.
    pub(crate) fn begin(&mut self, caller: Caller, now_ms: u64, settings: &Settings) -> Next {
        self.expire(now_ms);
        if self.expiries.len() > settings.capped(COUNT_MAX)
            && let Some((_, oldest)) = self.expiries.pop_front()
        {
            self.known.swap_remove(&oldest);
        }
        match self.known.get(&caller) {
            Some(Some(reply)) => Next::Reply(reply.clone()),
            Some(None) => Next::Wait,
            None => {
                self.known.insert(caller, None);
                self.expiries.push_back((now_ms + RETENTION_FACTOR * settings.request_ms, caller));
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

    /// Removes expired entries.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        while let Some((due_ms, caller)) = self.expiries.front()
            && *due_ms <= now_ms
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
        let settings = Settings { request_ms: 100, ..Settings::default() };
        let from = ShardAddr { node: NodeId(1), shard: ShardId(0) };
        let (one, two) = (Caller { from, id: 1 }, Caller { from, id: 2 });
        assert_eq!(changes.begin(one, 0, &settings), Next::Execute);
        assert_eq!(changes.begin(one, 10, &settings), Next::Wait);
        changes.end(one, &Reply::Failed(Failure::NoLeader));
        assert_eq!(changes.begin(one, 20, &settings), Next::Execute);
        changes.end(one, &Reply::Done);
        assert_eq!(changes.begin(two, 299, &settings), Next::Execute);
        assert_eq!(changes.begin(one, 299, &settings), Next::Reply(Reply::Done));
        changes.expire(1_000);
        assert!(changes.known.is_empty() && changes.expiries.is_empty());
    }
}
