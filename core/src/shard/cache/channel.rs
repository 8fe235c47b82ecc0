//! A channel in memory: flags, lists and last seq.

use std::{collections::VecDeque, convert::Infallible, sync::Arc};

use indexmap::map::Entry;

use super::{command_cursors::MissingCursors, permits::Permits};
use crate::{
    model::{
        access::{may_read, visitor},
        change::{HistoryState, MemberSummary},
        channel_info::{ChannelInfo, List, ListChange, kind},
        id::{
            COMMAND_SUFFIX, ChannelId, Name, RaftGroupId, SYSTEM_UID, pair_of, person_channel,
            person_peer,
        },
        member_set::{Difference, MemberSet},
        room::Room,
        row::{ChannelRows, Row, TimeIndexed, Timestamps},
        seq_gaps::SeqGaps,
    },
    peer::envelope::{DeliveryPlan, Epoch, Part, SendTask, Uids},
    protocol::reason_code::Code,
    settings::Settings,
    shard::flow::{ROOM_RECIPIENTS, UNKNOWN_RECIPIENTS},
    util::map::{Map, Set},
};

/// The maximum size charged for a channel's lists. A channel larger than the cache would be
/// reloaded for every message.
const CHARGED_SIZE_MAX: usize = 16 << 20;

/// A channel's state on a replica. It must stay small without lists, because every online user has
/// a cached personal channel.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) id: ChannelId,
    /// `None` if the channel was never created; the default flags then apply.
    pub(crate) info: Option<ChannelInfo>,
    /// When the flags were set.
    times: Timestamps,
    pub(crate) last_seq: u64,
    /// `None` until the channel is patched, has a gap or tracks its members.
    history: Option<Box<(HistoryState, SeqGaps)>>,
    pub(crate) room: Option<Box<Room>>,
    lists: Option<Box<Lists>>,
    /// Recipients by Raft group; built on demand.
    plan: Option<DeliveryPlan>,
    /// Sends waiting for a remote lookup, and those behind them, in submission order.
    gate: VecDeque<Gated>,
    permits: Permits,
    /// The recipients without a command cursor; `None` until first needed.
    pub(crate) missing_cursors: Option<Box<MissingCursors>>,
}

/// The lists of a channel, each with the Unix ms when a uid was added.
#[derive(Debug, Default)]
struct Lists {
    members: Map<Name, i64>,
    deny: Map<Name, i64>,
    allow: Map<Name, i64>,
    recipients: Map<Name, i64>,
    /// Uids that have joined or left since `Channel::plan` was last brought up to date.
    unplanned: Vec<Name>,
}

/// A send at the gate.
#[derive(Debug)]
pub(crate) struct Gated {
    pub(crate) task: Arc<SendTask>,
    pub(crate) epoch: Epoch,
    /// The ID of the remote lookup that it waits for.
    pub(crate) lookup: Option<u64>,
    /// `None` until the send is decided.
    pub(crate) verdict: Option<Code>,
    /// Whether the message's entry must create the sender's command cursor.
    pub(crate) creates_sender_cursor: bool,
    /// Whether permits were revoked while it waited, so that its lookup may be outdated.
    pub(crate) is_revoked: bool,
}

impl Channel {
    pub(crate) fn new(id: ChannelId, rows: ChannelRows) -> Self {
        let has_lists = !(rows.members.is_empty()
            && rows.deny.is_empty()
            && rows.allow.is_empty()
            && rows.recipients.is_empty());
        let lists = has_lists.then(|| {
            Box::new(Lists {
                members: rows.members.into_iter().collect(),
                deny: rows.deny.into_iter().collect(),
                allow: rows.allow.into_iter().collect(),
                recipients: rows.recipients.into_iter().collect(),
                unplanned: Vec::new(),
            })
        });
        Self {
            id,
            info: rows.info,
            times: rows.times,
            last_seq: rows.last_seq,
            history: (rows.history != HistoryState::default())
                .then(|| Box::new((rows.history, rows.gaps))),
            room: rows.room,
            lists,
            plan: None,
            gate: VecDeque::new(),
            permits: Permits::default(),
            missing_cursors: None,
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        let listed = self.lists.as_ref().map_or(0, |lists| {
            let counts = [&lists.members, &lists.deny, &lists.allow, &lists.recipients];
            384 + 80 * counts.iter().map(|list| list.len()).sum::<usize>()
        });
        let cursors = self.missing_cursors.as_ref().map_or(0, |missing| missing.size());
        let history = self.history.as_deref();
        let history = history.map_or(0, |both| size_of_val(both) + size_of_val(both.1.ranges()));
        let room = self.room.as_deref().map_or(0, Room::size);
        192 + self.id.id.len() + history + (listed + cursors + room).min(CHARGED_SIZE_MAX)
    }

    pub(crate) fn history(&self) -> HistoryState {
        self.history.as_deref().map(|(state, _)| *state).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn gaps(&self) -> &SeqGaps {
        static NONE: SeqGaps = SeqGaps::NONE;
        self.history.as_deref().map_or(&NONE, |(_, gaps)| gaps)
    }

    /// Leaves a gap. A message must follow at once.
    pub(crate) fn skip_seqs(&mut self, size: u64) {
        let (state, gaps) = &mut **self.history.get_or_insert_default();
        state.has_gaps = true;
        gaps.push(self.last_seq, size);
        self.last_seq += size;
    }

    /// Sets the change state of a patch and returns the previous one.
    pub(crate) fn replace_history(&mut self, state: HistoryState) -> HistoryState {
        let (old, _) = &mut **self.history.get_or_insert_default();
        let HistoryState { has_gaps, members, .. } = *old;
        std::mem::replace(old, HistoryState { has_gaps, members, ..state })
    }

    /// Stores a new version of the [`MemberSummary`].
    pub(crate) fn summarize_members(&mut self, rows: &mut Vec<Row>) {
        let count = self.list(List::Members).map_or(0, Map::len) as u64;
        let (state, _) = &mut **self.history.get_or_insert_default();
        state.members = MemberSummary { version: state.members.version.saturating_add(1), count };
        rows.push(Row::HistoryState { channel: self.id.clone(), state: *state });
    }

    /// Whether sends wait at the gate.
    pub(crate) fn has_gated(&self) -> bool {
        !self.gate.is_empty()
    }

    /// How many sends wait at the gate.
    pub(crate) fn gated_count(&self) -> usize {
        self.gate.len()
    }

    /// Whether the last send at the gate is still waiting for this lookup.
    pub(crate) fn last_waits_for(&self, lookup: u64) -> bool {
        self.gate.back().is_some_and(|last| last.lookup == Some(lookup) && last.verdict.is_none())
    }

    /// Queues a send that needs a lookup, or follows one that does.
    pub(crate) fn push_gated(&mut self, gated: Gated) {
        self.gate.push_back(gated);
    }

    /// Removes all sends from the gate without deciding them.
    pub(crate) fn take_gated(&mut self) -> VecDeque<Gated> {
        std::mem::take(&mut self.gate)
    }

    /// Applies a lookup's result. Returns the decided sends at the front of the gate, in order.
    pub(crate) fn decide_gated(
        &mut self,
        lookup: u64,
        code: Code,
        creates_sender_cursor: bool,
    ) -> Vec<Gated> {
        let mut decided = Vec::new();
        let waits = |gated: &&mut Gated| gated.lookup == Some(lookup);
        for gated in self.gate.iter_mut().skip_while(|gated| !waits(gated)).take_while(waits) {
            gated.verdict = Some(code);
            gated.creates_sender_cursor = creates_sender_cursor;
        }
        while self.gate.front().is_some_and(|gated| gated.verdict.is_some()) {
            decided.extend(self.gate.pop_front());
        }
        if self.gate.is_empty() {
            self.gate = VecDeque::new();
        }
        decided
    }

    pub(crate) fn has_permit(&self, sender: &str) -> bool {
        self.permits.has(&self.id.id, sender)
    }

    /// Caches the permit that a lookup returned. Must precede [`Self::decide_gated`].
    pub(crate) fn grant_permit(&mut self, lookup: u64) {
        let first = self.gate.iter().find(|gated| gated.lookup == Some(lookup));
        let Some(gated) = first.filter(|gated| !gated.is_revoked) else { return };
        let (id, sender) = (&*self.id.id, &*gated.task.message.from);
        // Revocations are addressed only to the two users' own channel.
        if !id.ends_with(COMMAND_SUFFIX) && person_channel(sender, person_peer(id, sender)) == id {
            self.permits.grant(id, sender);
        }
    }

    /// Revokes both users' permits, including those of lookups in flight.
    pub(crate) fn revoke_permits(&mut self) {
        self.permits = Permits::default();
        self.gate.iter_mut().for_each(|gated| gated.is_revoked = true);
    }

    pub(crate) fn info(&self) -> ChannelInfo {
        self.info.unwrap_or_default()
    }

    pub(crate) fn set_info(&mut self, info: ChannelInfo, time_ms: i64, rows: &mut Vec<Row>) {
        let channel = self.id.clone();
        let times = self.times.touch(&[&[channel.kind], channel.id.as_bytes()], time_ms);
        if self.times.created_ns == 0 {
            let target = TimeIndexed::Channel(channel.clone());
            rows.push(Row::TimeIndex { target, created_ns: times.created_ns });
        }
        (self.info, self.times) = (Some(info), times);
        rows.push(Row::Info { channel, info, times });
    }

    /// A list; `None` when the channel has none at all.
    pub(crate) fn list(&self, list: List) -> Option<&Map<Name, i64>> {
        let lists = self.lists.as_ref()?;
        Some(match list {
            List::Members => &lists.members,
            List::Deny => &lists.deny,
            List::Allow => &lists.allow,
            List::Recipients => &lists.recipients,
        })
    }

    /// Whether a uid is on a list.
    pub(crate) fn has(&self, list: List, uid: &str) -> bool {
        self.list(list).is_some_and(|list| list.contains_key(uid))
    }

    /// The uids that a change removes from and adds to a list, deduplicated and sorted for
    /// determinism. Named uids are removed or denied whether or not they are listed; existing
    /// members are not added again.
    pub(crate) fn list_diff(
        &self,
        list: List,
        change: ListChange,
        uids: &[Name],
    ) -> (Vec<Name>, Vec<Name>) {
        let named: Set<&Name> = uids.iter().collect();
        let listed = || self.list(list).into_iter().flat_map(Map::keys);
        let mut removed: Vec<Name> = match change {
            ListChange::Add => Vec::new(),
            ListChange::Remove => named.iter().copied().cloned().collect(),
            ListChange::Set => listed().filter(|uid| !named.contains(uid)).cloned().collect(),
            ListChange::Clear => listed().cloned().collect(),
        };
        let mut added: Vec<Name> = match change {
            ListChange::Add | ListChange::Set => {
                let is_new = |uid: &&&Name| list != List::Members || !self.has(list, uid);
                named.iter().filter(is_new).copied().cloned().collect()
            }
            ListChange::Remove | ListChange::Clear => Vec::new(),
        };
        removed.sort_unstable();
        added.sort_unstable();
        (removed, added)
    }

    pub(crate) fn change_list(
        &mut self,
        list: List,
        change: ListChange,
        uids: &[Name],
        time_ms: i64,
        rows: &mut Vec<Row>,
    ) {
        let channel = self.id.clone();
        let lists = self.lists.get_or_insert_default();
        if matches!(list, List::Members | List::Recipients) {
            let first = self.plan.as_ref().and_then(|plan| plan.first());
            let is_incremental = first.is_some_and(|part| part.uids.as_set().is_some())
                && matches!(change, ListChange::Add | ListChange::Remove)
                && lists.unplanned.len() + uids.len() <= lists.members.len() / 2;
            if is_incremental {
                lists.unplanned.extend_from_slice(uids);
            } else {
                (self.plan, lists.unplanned) = (None, Vec::new());
            }
        }
        let items = match list {
            List::Members => &mut lists.members,
            List::Deny => &mut lists.deny,
            List::Allow => &mut lists.allow,
            List::Recipients => &mut lists.recipients,
        };
        rows.reserve(uids.len());
        let mut cursors = self.missing_cursors.as_mut().filter(|_| list == List::Members);
        let mut write = |uid: Name, added_ms: Option<i64>| {
            if let Some(cursors) = &mut cursors {
                match added_ms {
                    Some(_) => cursors.join(uid.clone()),
                    None => cursors.leave(&uid),
                }
            }
            rows.push(Row::ListItem { channel: channel.clone(), list, uid, added_ms });
        };
        if matches!(change, ListChange::Clear | ListChange::Set) {
            for (uid, _) in std::mem::take(items) {
                write(uid, None);
            }
        }
        match change {
            ListChange::Clear => {}
            ListChange::Add | ListChange::Set => {
                for uid in uids {
                    if let Entry::Vacant(place) = items.entry(uid.clone()) {
                        place.insert(time_ms);
                        write(uid.clone(), Some(time_ms));
                    }
                }
            }
            ListChange::Remove => {
                for uid in uids {
                    if items.swap_remove(uid).is_some() {
                        write(uid.clone(), None);
                    }
                }
            }
        }
    }

    /// The channel's recipients (docs/concepts/messages.md#channel-types), without duplicates.
    pub(crate) fn recipients(&self) -> Vec<Name> {
        let mut uids: Vec<Name> = Vec::new();
        match self.id.kind {
            kind::PERSON | kind::AGENT => return pair_of(&self.id.id),
            other => {
                uids.extend(self.list(List::Members).into_iter().flat_map(Map::keys).cloned());
                if other == kind::TEMP {
                    let given = self.list(List::Recipients).into_iter().flat_map(Map::keys);
                    let given = given.filter(|uid| !self.has(List::Members, uid));
                    uids.extend(given.cloned());
                }
                if let Some(visitor) = visitor(&self.id)
                    && !self.has(List::Members, visitor)
                {
                    uids.push(visitor.into());
                }
            }
        }
        uids.retain(|uid| &**uid != SYSTEM_UID && !uid.is_empty());
        uids
    }

    /// Whether a user is one of [`Self::recipients`] of a channel with members.
    pub(crate) fn has_recipient(&self, uid: &str) -> bool {
        self.has(List::Members, uid) || visitor(&self.id) == Some(uid)
    }

    /// See [`may_read`].
    pub(crate) fn is_reader(&self, uid: &str) -> bool {
        let Ok(is_reader) =
            may_read(&self.id, uid, |list| Ok::<_, Infallible>(self.has(list, uid)));
        is_reader
    }

    /// The approximate number of recipients, without listing them.
    pub(crate) fn recipient_estimate(&self) -> usize {
        if kind::is_pair(self.id.kind) {
            2
        } else if self.id.id.ends_with(COMMAND_SUFFIX) {
            UNKNOWN_RECIPIENTS
        } else {
            let viewers = if self.room.is_some() { ROOM_RECIPIENTS } else { 0 };
            viewers
                + self
                    .lists
                    .as_ref()
                    .map_or(0, |lists| lists.members.len() + lists.recipients.len())
        }
    }

    /// The current recipients by Raft group. Plans returned earlier do not change.
    pub(crate) fn plan(&mut self, settings: &Settings) -> DeliveryPlan {
        let raft_group_count = settings.raft_group_count;
        let unplanned = self.lists.as_mut().map(|lists| std::mem::take(&mut lists.unplanned));
        let plan = match (&self.plan, unplanned.filter(|uids| !uids.is_empty())) {
            (Some(plan), None) => return plan.clone(),
            (Some(plan), Some(uids)) => self.updated_plan(plan, uids, raft_group_count),
            (None, _) if kind::is_pair(self.id.kind) => {
                Part::plan(self.recipients(), raft_group_count)
            }
            (None, _) => {
                Part::member_plan(self.recipients(), raft_group_count, settings.inline_members_max)
            }
        };
        self.plan.insert(plan).clone()
    }

    /// The next version of a plan of member sets, after these uids have joined or left.
    fn updated_plan(&self, plan: &[Part], uids: Vec<Name>, raft_group_count: u16) -> DeliveryPlan {
        let mut changes: Map<RaftGroupId, Difference> = Map::default();
        for uid in uids.into_iter().filter(|uid| &**uid != SYSTEM_UID && !uid.is_empty()) {
            let change = changes.entry(RaftGroupId::of(&uid, raft_group_count)).or_default();
            let is_given = self.id.kind == kind::TEMP && self.has(List::Recipients, &uid);
            if is_given || self.has_recipient(&uid) {
                change.added.push(uid);
            } else {
                change.removed.push(uid);
            }
        }
        let mut sets: Map<RaftGroupId, MemberSet> = plan
            .iter()
            .filter_map(|part| Some((part.raft_group, part.uids.as_set()?.clone())))
            .collect();
        for (raft_group, change) in changes {
            let set = sets.entry(raft_group).or_default();
            *set = set.changed(change);
        }
        let sets = sets.into_iter().filter(|(_, set)| set.len() > 0);
        sets.map(|(raft_group, set)| Part { raft_group, uids: Uids::Set(set) }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::{
            id::{NodeId, ShardAddr, ShardId},
            message::Message,
        },
        peer::envelope::Origin,
        request::RequestToken,
    };

    fn gated_send(lookup: u64) -> Gated {
        let task = SendTask {
            message: Message { from: "ann".into(), ..Message::example() },
            recipients: None,
            trusted: false,
            origin: Origin::Api { token: RequestToken(0) },
            from: ShardAddr { node: NodeId(1), shard: ShardId(0) },
            number: 0,
            original: None,
        };
        let (task, epoch) = (task.into(), Epoch { incarnation: 0, count: 0 });
        Gated {
            task,
            epoch,
            lookup: Some(lookup),
            verdict: None,
            creates_sender_cursor: false,
            is_revoked: false,
        }
    }

    #[test]
    fn permit_is_cached_only_if_no_revocation_can_be_missed() {
        let own = person_channel("ann", "bob");
        for id in ["ann@bob", "bob@ann", "ann@bob____cmd", "bob@ann____cmd"] {
            let mut channel =
                Channel::new(ChannelId::new(id, kind::PERSON), ChannelRows::default());
            channel.push_gated(gated_send(1));
            channel.revoke_permits();
            channel.push_gated(gated_send(1));
            channel.push_gated(gated_send(2));
            channel.grant_permit(1);
            assert!(!channel.has_permit("ann"), "{id}");
            channel.grant_permit(2);
            assert_eq!(channel.has_permit("ann"), id == own, "{id}");
        }
    }

    #[test]
    fn message_to_self_has_one_recipient() {
        let channel = Channel::new(ChannelId::new("u@u", kind::PERSON), ChannelRows::default());
        assert_eq!(channel.recipients(), vec![Name::from("u")]);
    }
}
