//! Checks the erasure of users (docs/operate/retention.md#erasing-a-user).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Findings, History, Limits, SUCCESS};

/// The erasure of one user. After `before`, only the next owner's arrival writes to the data of the
/// user or their peer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Erasure {
    pub uid: String,
    pub keeps_messages: bool,
    /// Logins need a registered token.
    pub needs_token: bool,
    pub before: BTreeSet<Item>,
    pub sent: u64,
    pub acked: u64,
    /// An attempt failed, and may start another erasure at any time.
    pub is_retried: bool,
    /// The end of a session that was open before `sent`. `None` if it outlasted the faults.
    pub session_end: Option<u64>,
    /// The times at which logins succeeded that began after `acked`.
    pub logins: Vec<u64>,
    /// Sequential reads after `acked`, until after the faults.
    pub states: Vec<StateRead>,
    pub views: Vec<ErasureView>,
    /// `None` if the uid could not register after the erasure.
    pub next_owner: Option<NextOwner>,
}

/// The user who registers the uid once the erasure is done.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NextOwner {
    /// When a new direct message from the peer was acknowledged.
    pub greeted: u64,
    /// The reason codes of its sends to channels that only the previous owner could send to.
    pub reasons: Vec<u8>,
}

/// A piece of a user's data that the API returns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Item {
    pub owner: String,
    pub kind: ItemKind,
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ItemKind {
    Device,
    Conversation,
    Membership,
    /// An entry in the owner's deny list.
    DenyEntry,
    /// The owner's entry in another user's allow list.
    AllowEntry,
    Reaction,
    Message,
    Stream,
    /// A direct message or its tombstone, which the owner can read.
    DirectChat,
    /// The owner's entry in a group's allow list.
    GroupAllowEntry,
    SystemAccount,
}

impl ItemKind {
    pub const ALL: [Self; 11] = [
        Self::Device,
        Self::Conversation,
        Self::Membership,
        Self::DenyEntry,
        Self::AllowEntry,
        Self::Reaction,
        Self::Message,
        Self::Stream,
        Self::DirectChat,
        Self::GroupAllowEntry,
        Self::SystemAccount,
    ];
}

/// The data that one node returned.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ErasureView {
    pub node: u16,
    pub start: u64,
    /// Without the next owner's own data.
    pub items: BTreeSet<Item>,
    /// Whether the uid can read the peer's message to the next owner.
    pub has_greeting: bool,
}

/// A response to `GET /user/erase`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct StateRead {
    pub start: u64,
    pub end: u64,
    pub state: ErasureState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErasureState {
    None,
    Running,
    Done,
}

pub(crate) fn check(history: &History, limits: &Limits, findings: &mut Findings) {
    for erasure in &history.erasures {
        let results = [
            erasure.check_session(history, limits),
            erasure.check_logins(),
            erasure.check_next_owner(),
            erasure.check_states(history).and_then(|done| erasure.check_views(done)),
        ];
        for text in results.into_iter().filter_map(Result::err) {
            findings
                .add("erasure", format!("{}, erased at {}: {text}", erasure.uid, erasure.acked));
        }
    }
}

impl Erasure {
    /// The session ends at once, or after a fault that keeps its node from being notified.
    fn check_session(&self, history: &History, limits: &Limits) -> Result<(), String> {
        let due = self.acked + limits.failover.as_nanos() as u64;
        match self.session_end {
            Some(end) if end <= due || !history.is_fault_free(self.sent, due, limits) => Ok(()),
            end => Err(format!("its session ended at {end:?}")),
        }
    }

    /// No login succeeds while the erasure runs, and the old token never works again.
    fn check_logins(&self) -> Result<(), String> {
        let running = self.states.iter().take_while(|read| read.state == ErasureState::Running);
        let running_until = running.last().filter(|_| !self.is_retried).map(|read| read.start);
        let is_forbidden = |at: &&u64| self.needs_token || Some(**at) <= running_until;
        match self.logins.iter().find(is_forbidden) {
            Some(at) => Err(format!("a login succeeded at {at}")),
            None => Ok(()),
        }
    }

    /// The erasure is durable and finishes for good. Returns a time by which it had finished.
    fn check_states(&self, history: &History) -> Result<u64, String> {
        let mut done = None;
        for StateRead { end, state, .. } in &self.states {
            match state {
                ErasureState::Done => done = done.or(Some(*end)),
                // The record of a finished erasure expires.
                ErasureState::None if history.changes.lacks_correct_clocks(*end) => {
                    done = done.or(Some(*end));
                }
                ErasureState::Running if done.is_none() || self.is_retried => {}
                _ => return Err(format!("the state is {state:?} at {end}")),
            }
        }
        let done = done.ok_or("the erasure did not finish")?;
        if self.next_owner.is_none() && !self.is_retried {
            return Err("the uid cannot register again".to_owned());
        }
        Ok(done)
    }

    /// The next owner can read new messages, and cannot send with the previous owner's permissions.
    fn check_next_owner(&self) -> Result<(), String> {
        let Some(NextOwner { greeted, reasons }) = &self.next_owner else { return Ok(()) };
        if reasons.contains(&SUCCESS) {
            return Err(format!("the next owner's sends got {reasons:?}"));
        }
        let mut later = self.views.iter().filter(|view| view.start >= *greeted);
        match later.find(|view| !view.has_greeting && !self.is_retried) {
            Some(view) => {
                Err(format!("node {} hides a new message from the next owner", view.node))
            }
            None => Ok(()),
        }
    }

    /// Afterwards, no node returns the user's data, and every node returns all other data.
    fn check_views(&self, done: u64) -> Result<(), String> {
        let is_erased = |item: &&Item| {
            let is_sent = matches!(item.kind, ItemKind::Message | ItemKind::Stream);
            item.owner == self.uid && !(is_sent && self.keeps_messages)
        };
        for ErasureView { node, start, items, .. } in
            self.views.iter().filter(|view| view.start >= done)
        {
            if let Some(item) = items.iter().find(is_erased) {
                return Err(format!("node {node} returns {item:?} at {start}"));
            }
            if let Some(item) = self.before.difference(items).find(|item| !is_erased(item)) {
                return Err(format!("node {node} lacks {item:?} at {start}"));
            }
        }
        Ok(())
    }
}
