//! The path of all shard requests from handlers. It enforces the rule of a client's route.

use std::{future::ready, rc::Rc};

use futures::future::LocalBoxFuture;
use jindou_core::{
    effect::Now,
    model::{
        change::{Operation, Query},
        id::{ChannelId, Name, RaftGroupId},
    },
    request::{Denial, Principal, Reply, Request, Target},
};

use super::routes::Rule;
use crate::node::Node;

/// An authenticated user, and the rule of the route that they called.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) principal: Principal,
    pub(crate) rule: Rule,
}

/// The part of [`Node`] that messaging needs.
pub(crate) struct Gate {
    node: Rc<dyn Node>,
    /// `None` for backends, operators and jobs, whose requests pass unchanged.
    grant: Option<Grant>,
}

impl Gate {
    pub(crate) fn open(node: Rc<dyn Node>) -> Self {
        Self { node, grant: None }
    }

    pub(crate) fn restricted(&self, grant: Grant) -> Self {
        Self { node: self.node.clone(), grant: Some(grant) }
    }

    pub(crate) fn grant(&self) -> Option<&Grant> {
        self.grant.as_ref()
    }

    pub(crate) fn now(&self) -> Now {
        self.node.now()
    }

    pub(crate) fn random(&self) -> u128 {
        self.node.random()
    }

    pub(crate) fn content_epoch(&self) -> u64 {
        self.node.content_epoch()
    }

    pub(crate) fn raft_group_of(&self, id: &str) -> RaftGroupId {
        self.node.raft_group_of(id)
    }

    pub(crate) fn yield_now(&self) -> LocalBoxFuture<'_, ()> {
        self.node.yield_now()
    }

    /// [`Node::request`], within the grant.
    pub(crate) fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'_, Reply> {
        self.pass(request).map_or_else(denied, |request| self.node.request(to, request))
    }

    /// [`Node::request_until`], within the grant.
    pub(crate) fn request_until(
        &self,
        deadline_ms: u64,
        to: Target,
        request: Request,
    ) -> LocalBoxFuture<'_, Reply> {
        let send = |request| self.node.request_until(deadline_ms, to, request);
        self.pass(request).map_or_else(denied, send)
    }

    #[inline]
    fn pass(&self, request: Request) -> Option<Request> {
        match &self.grant {
            None => Some(request),
            Some(grant) => grant.authorize(request),
        }
    }
}

fn denied<'a>() -> LocalBoxFuture<'a, Reply> {
    Box::pin(ready(Reply::Denied(Denial::Forbidden)))
}

impl Grant {
    /// The request to send instead; `None` if the rule does not allow it.
    pub(super) fn authorize(&self, mut request: Request) -> Option<Request> {
        if self.needs_no_leader_check(&request) {
            return Some(request);
        }
        if let Request::Change(change) = &mut request {
            if !self.allows(&change.operation) {
                return None;
            }
            change.notify = true;
        }
        if matches!(request, Request::Typing { .. }) && self.rule != Rule::Typing {
            return None;
        }
        self.principal.authorize(request)
    }

    fn allows(&self, operation: &Operation) -> bool {
        matches!(
            (self.rule, operation),
            (
                Rule::Mark,
                Operation::MarkRead { .. } | Operation::Clear { .. } | Operation::Configure(_)
            ) | (Rule::React, Operation::React { .. })
                | (Rule::Edit, Operation::Edit { .. } | Operation::RewrittenEdit(_))
                | (Rule::Remove, Operation::Revoke { .. } | Operation::Delete { .. })
        )
    }

    /// Whether the rule lists the request, and it concerns only the user.
    fn needs_no_leader_check(&self, request: &Request) -> bool {
        let is_own = |uid: &Name| *uid == self.principal.uid;
        // A command channel has no members. The handler first asks the leader of its base.
        let has_commands = |channel: &ChannelId| channel.command_base().is_some();
        match (self.rule, request) {
            (_, Request::Leaders) => true,
            (Rule::Conversations | Rule::Search, Request::Conversations { uid })
            | (Rule::Conversations, Request::NamedConversations { uid, .. })
            | (
                Rule::Mark,
                Request::ReadPosition { uid, .. }
                | Request::ReadTo { uid, .. }
                | Request::PushCommand { uid, .. }
                | Request::DeleteConversation { uid, .. }
                | Request::InvalidateUnread { uid },
            )
            | (
                Rule::Commands,
                Request::CommandPositions { uid, .. }
                | Request::CommandConversations { uid }
                | Request::MarkFetched { uid, .. }
                | Request::AckFetched { uid }
                | Request::AckCommand { uid, .. },
            ) => is_own(uid),
            (Rule::Commands, Request::ChangeDevice(change)) => is_own(&change.uid),
            (Rule::Commands, Request::ReadAs(read)) => {
                is_own(&read.reader) && has_commands(&read.channel)
            }
            (Rule::Commands, Request::Summaries { uid, items }) => {
                is_own(uid) && items.iter().all(|item| has_commands(&item.channel))
            }
            (Rule::Commands, Request::Streams { streams }) => {
                streams.iter().all(|key| has_commands(&key.channel))
            }
            (Rule::Edit, Request::Moderate(message)) => is_own(&message.from),
            // The handler asks only about the users whom a leader has just returned.
            (Rule::Members, Request::Online { .. }) => true,
            (Rule::Presence, Request::LastSeen { reader, .. }) => is_own(reader),
            // These check each channel themselves.
            (Rule::Conversations, Request::Query(query)) => {
                matches!(&**query, Query::Sync(sync) if is_own(&sync.reader))
                    || matches!(&**query, Query::Flags(chats) if is_own(&chats.reader))
            }
            (Rule::Presence, Request::Query(query)) => {
                matches!(&**query, Query::Written(chats) if is_own(&chats.reader))
            }
            (Rule::Search, Request::Query(query)) => {
                matches!(&**query, Query::Search(search) if is_own(&search.reader))
            }
            _ => false,
        }
    }
}
