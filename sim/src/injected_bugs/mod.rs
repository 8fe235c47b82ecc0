//! Deliberate bugs, injected at the I/O interfaces of production code. Each has a [`Scenario`] that detects it.

mod scenarios;

use std::{collections::BTreeSet, sync::Arc};

use jindou_api::ApiSettings;
use jindou_cluster::Options;
use jindou_core::{
    effect::{Committed, Effect, Event},
    entry::Entry,
    model::{
        channel_info::List,
        cluster_time::ClusterTime,
        erasure::{ErasureCommand, ErasureRequest, ErasureStep},
        id::Name,
        message::setting,
        row::SummaryQuery,
        stream::EventAction,
        webhook_event::Dispatch,
    },
    peer::envelope::{BatchContent, Envelope, SendOutcome, ShardResponse, Uids},
    protocol::reason_code::Code,
    request::{Reply, Request},
    settings::Settings,
};
use jindou_storage::OpenedRaftGroup;
use serde_json::Value;

pub use self::scenarios::Scenario;
use crate::runtime::Executor;

/// When [`InjectedBug::RecountDelayed`] ends, so that the final count is right.
const RENEWALS_RESUME_NS: u64 = 18_000_000_000;

macro_rules! injected_bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// An injectable bug. The variant names are the values of `--bug`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum InjectedBug {
            $($(#[$doc])* $name,)*
        }

        impl InjectedBug {
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

injected_bugs! {
    /// The log acknowledges writes before fsync.
    AckBeforeFsync,
    /// Votes are not persisted.
    VoteNotSaved,
    /// The node ignores a failed fsync.
    FsyncIgnored,
    /// The log is purged before the applied state is durable.
    PurgeTooEarly,
    /// Deduplication is disabled.
    NoDedupe,
    /// A full deduplication window evicts records however young they are, as in 0.5.0.
    DedupeEvictsByCount,
    /// Deduplication records are lost on restart.
    DedupeLost,
    /// The last entry before a crash is applied again, as if it were new.
    AppliedTwice,
    /// The outbox is lost on restart.
    OutboxLost,
    /// A snapshot comes without one of its rows.
    SnapshotLosesRow,
    /// A leader's lease never expires.
    StaleReads,
    /// Followers elect another leader while the old one has its lease.
    PromiseBroken,
    /// Followers wait 4 s for a silent leader.
    SilenceNoticedLate,
    /// A send fails instead of following a leader that has moved.
    SendNotRedirected,
    /// The packets that a shard reads in one turn are processed in reverse.
    PacketsReversed,
    /// Early in a run, shards do not report their viewers to a room's leader.
    RecountDelayed,
    /// Shards do not announce sessions to a new presence owner, which does not close them either.
    PresenceNotAnnounced,
    /// A replica applies an entry after the one that follows it.
    EntriesSwapped,
    /// Links occasionally drop an envelope without resetting.
    LinkDrops,
    /// Links reorder envelopes.
    LinkReorders,
    /// A node that lost its disk votes as if it had not.
    WipedNodeVotes,
    /// A new entry format is used before all nodes support it.
    FormatTooEarly,
    /// `cluster.upgradeHold` has no effect.
    HoldIgnored,
    /// A node uses a new entry format in a directory that the previous release would open.
    DirectoryNotRaised,
    /// Empty nodes bootstrap a cluster without contacting all listed members.
    BootstrapWithoutPeers,
    /// Links to another cluster are accepted.
    ForeignLinks,
    /// Disk rollbacks are not detected.
    RollbackUndetected,
    /// Address changes are not announced, and configured addresses are not tried.
    AddressNotAnnounced,
    /// Conversation lists are paginated by row update time instead of by last message.
    ListsByUpdateTime,
    /// The API ignores `message_seq` when marking a conversation read.
    ReadSeqIgnored,
    /// Conversation deletions are ignored.
    DeletionIgnored,
    /// Deduplication uses only `client_msg_no` and ignores the payload.
    DedupeIgnoresPayload,
    /// The API accepts payloads too large for an encrypted frame.
    OversizedPayloadAccepted,
    /// A stream delta with a reused event ID is dropped as a duplicate.
    DeltaDeduplicated,
    /// A substream close with a reused event ID is dropped as a duplicate.
    CloseDeduplicated,
    /// Stream snapshots are ignored.
    SnapshotIgnored,
    /// A replica that opens assumes that everything is delivered.
    DeliveryFlagLost,
    /// Leadership is transferred to a replica that cannot continue the deliveries.
    TransferIgnoresGap,
    /// The sender's other devices get no push.
    OtherDevicesSkipped,
    /// Reported online statuses are lost on restart.
    StatusLost,
    /// A logout of all devices covers only three device flags, as in v2.
    LogoutIncomplete,
    /// Messages unacknowledged by a master device count as delivered.
    UnackedNotReported,
    /// Deduplication records only the hook-modified payload.
    DedupeAfterRewrite,
    /// Every message carries the member list, and no window limits delivery batches or their retransmission.
    RetransmissionLoop,
    /// Edited and removed messages keep their stored content.
    ReplacementLost,
    /// Messages that are read from another shard seem unchanged, so retransmissions keep their content.
    RetransmissionNotRevalidated,
    /// The same, for `msg.offline` events.
    OfflineEventNotRevalidated,
    /// Reads ignore the reader's floor, which hides an erased user's chats from the next owner.
    ReaderFloorIgnored,
    /// An erased user stays in allow lists.
    AllowEntryKept,
    /// Conversations are created and listed without regard to membership.
    OutsiderAdmitted,
    /// The client API's requests are served without authorization.
    AccessNotChecked,
    /// Retention and expiry use the leader's clock alone.
    OwnClockTrusted,
    /// Placement ignores zones.
    ZoneIgnored,
    /// A dead node keeps its replicas.
    DeadNodeKept,
    /// A node is healthy only while every Raft group is available.
    HealthNeedsAllGroups,
    /// A forced recovery uses the replicas of one surviving node only.
    RecoveryUsesOneNode,
    /// Channels skip no seqs after a forced recovery.
    SeqsNotSkipped,
}

impl InjectedBug {
    /// Parses a variant name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| format!("{bug:?}") == name)
    }

    /// Alters the rows loaded when a Raft group opens.
    pub(crate) fn mutate_opened(self, opened: &mut OpenedRaftGroup) {
        match self {
            Self::DedupeLost => opened.rows.dedupe.clear(),
            Self::OutboxLost => opened.rows.outbox.clear(),
            Self::DeliveryFlagLost => {
                let flag = opened.rows.cluster.iter_mut().filter(|(key, _)| key == "undelivered");
                flag.for_each(|(_, value)| *value = vec![0].into());
            }
            Self::StatusLost => {
                opened.rows.cluster.retain(|(key, _)| !key.starts_with("online/"));
            }
            _ => {}
        }
    }

    pub(crate) fn mutate_settings(self, settings: &mut Settings) {
        if self == Self::RetransmissionLoop {
            (settings.link_window, settings.inline_members_max) = (usize::MAX, usize::MAX);
        }
    }

    pub(crate) fn mutate_api_settings(self, settings: &mut ApiSettings) {
        // The API then checks plaintext sizes, although the shards still encrypt.
        settings.encryption_off |= self == Self::OversizedPayloadAccepted;
    }

    /// Alters an HTTP request body.
    pub(crate) fn mutate_body(self, body: &mut Value) {
        if self == Self::ReadSeqIgnored
            && let Some(fields) = body.as_object_mut()
        {
            fields.remove("message_seq");
        }
    }

    /// Alters a request from the API to its shard. `known` holds the stream events seen, by
    /// `client_msg_no` and event ID.
    pub(crate) fn mutate_request(self, request: &mut Request, known: &mut BTreeSet<(Name, Name)>) {
        match request {
            Request::QuitDevices { device_flags, .. } if self == Self::LogoutIncomplete => {
                device_flags.truncate(3);
            }
            Request::ReadAs(read) if self == Self::ReaderFloorIgnored => {
                read.reader = "other".into()
            }
            Request::Authorized(authorized) if self == Self::AccessNotChecked => {
                *request = authorized.clone().into_request();
            }
            Request::Erasure(request) if self == Self::AllowEntryKept => {
                if let ErasureRequest::Write(_, ErasureCommand::Step(_, step)) = &mut **request
                    && let ErasureStep::Unlist { list: List::Allow, uid, .. } = step
                {
                    *uid = "other".into();
                }
            }
            Request::StreamEvent(event) => {
                let id = (event.stream.client_msg_no.clone(), event.event_id.clone());
                let is_known = !known.insert(id);
                let is_ignored = match (self, &event.action) {
                    (Self::DeltaDeduplicated, EventAction::Append(_))
                    | (Self::CloseDeduplicated, EventAction::End { .. }) => is_known,
                    (Self::SnapshotIgnored, EventAction::Snapshot) => true,
                    _ => false,
                };
                if is_ignored {
                    event.action = EventAction::Note;
                }
            }
            _ => {}
        }
    }

    /// Alters a shard's reply to the API.
    pub(crate) fn mutate_reply(self, request: &Request, reply: &mut Reply) {
        match (self, request, reply) {
            (
                Self::ListsByUpdateTime,
                Request::Summaries { items, .. },
                Reply::Summaries(summaries),
            ) => {
                let is_place = |item: &SummaryQuery| item.read_to == SummaryQuery::METADATA_ONLY;
                let places = items.iter().zip(summaries).filter(|(item, _)| is_place(item));
                for message in places.flat_map(|(_, summary)| &mut summary.recents) {
                    let message = Arc::make_mut(message);
                    (message.timestamp, message.id) = (0, 0);
                }
            }
            (
                Self::ListsByUpdateTime | Self::OutsiderAdmitted,
                _,
                Reply::CachedSummaries(known),
            ) => known.fill(None),
            (Self::OutsiderAdmitted, Request::Summaries { .. }, reply) => {
                if let (Reply::Summaries(mut summaries), _) = reply.clone().unpack() {
                    summaries.iter_mut().for_each(|summary| summary.is_outsider = false);
                    *reply = Reply::Summaries(summaries);
                }
            }
            (Self::DeletionIgnored, _, Reply::Conversations(rows)) => {
                rows.iter_mut().for_each(|(_, row)| row.deleted_to = 0);
            }
            _ => {}
        }
    }

    /// Alters the Raft options.
    pub(crate) fn mutate_options(self, options: &mut Options) {
        if self == Self::PromiseBroken {
            options.promise_ms = 1;
            options.lease_ms = 5_000;
        }
        if self == Self::SilenceNoticedLate {
            options.promise_ms = 4_000;
        }
    }

    /// Alters the events of one step.
    pub(crate) fn mutate_events(self, events: &mut [Event]) {
        if self == Self::PacketsReversed {
            let are_packets =
                |a: &Event, b: &Event| matches!((a, b), (Event::Bytes { .. }, Event::Bytes { .. }));
            events.chunk_by_mut(are_packets).for_each(<[Event]>::reverse);
        }
        for place in 0..events.len() {
            if self == Self::StaleReads
                && let Event::Leases(leases) = &mut events[place]
            {
                leases.iter_mut().for_each(|(_, until_ms)| *until_ms = u64::MAX);
            }
            if self == Self::OwnClockTrusted
                && let Event::ClusterTime(time) = &mut events[place]
            {
                *time = ClusterTime::Local;
            }
            if self == Self::EntriesSwapped
                && let [
                    Event::Committed { log_id: a, body: Committed::Entry(first), .. },
                    Event::Committed { log_id: b, body: Committed::Entry(second), .. },
                    ..,
                ] = &mut events[place..]
                && a.index + 1 == b.index
                && a.index % 3 == 0
            {
                std::mem::swap(first, second);
            }
        }
    }

    /// Alters an effect. Returns `false` to drop it.
    pub(crate) fn mutate_effect(self, effect: &mut Effect) -> bool {
        if let Effect::Dispatch(Dispatch { incarnation: 0, .. }) = effect {
            return self != Self::UnackedNotReported;
        }
        if matches!(self, Self::NoDedupe | Self::DedupeEvictsByCount)
            && let Effect::Propose { entry: bytes, .. } = effect
            && let Ok(mut entry) = Entry::decode(bytes)
        {
            entry.head.window.count_max = if self == Self::NoDedupe { 0 } else { 4 };
            *bytes = entry.encode().unwrap_or_default();
        }
        if let Effect::CanRedeliver { .. } = effect {
            return self != Self::TransferIgnoresGap;
        }
        let (Effect::Send { envelope, .. } | Effect::Forward { envelope, .. }) = effect else {
            return true;
        };
        if self == Self::SendNotRedirected
            && let Envelope::Sent { outcome: outcome @ SendOutcome::Retry, .. } = envelope
        {
            *outcome = SendOutcome::Done { message_id: 0, seq: 0, code: Code::SystemError };
        }
        if self == Self::RecountDelayed
            && let Envelope::RoomWatch(watch) = envelope
        {
            return watch.joins.is_some() || Executor::current().now_ns() > RENEWALS_RESUME_NS;
        }
        if self == Self::DedupeIgnoresPayload
            && let Envelope::Send { task, .. } = envelope
        {
            // Stream messages are deduplicated by `client_msg_no` only.
            Arc::make_mut(task).message.setting |= setting::STREAM;
        }
        if matches!(self, Self::RetransmissionNotRevalidated | Self::OfflineEventNotRevalidated)
            && let Envelope::Response { response, .. } = envelope
            && let ShardResponse::Reply(reply) = &mut **response
            && let (Reply::Found(mut found), _) = reply.clone().unpack()
        {
            found.iter_mut().flatten().for_each(|message| Arc::make_mut(message).revision = None);
            *reply = Reply::Found(found);
        }
        if self == Self::OtherDevicesSkipped
            && let Envelope::DeliveryBatch { content, .. } = envelope
            && let BatchContent::Deliver { message, parts, .. } = content
        {
            for part in parts {
                if let Uids::List(uids) = &mut part.uids {
                    *uids = uids.iter().filter(|uid| **uid != message.from).cloned().collect();
                }
            }
        }
        if self == Self::DedupeAfterRewrite {
            if let Envelope::SendRewritten { task, rewrite } = envelope {
                let (epoch, after) = (rewrite.epoch, rewrite.after);
                *envelope = Envelope::Send { task: task.clone(), epoch, after };
            }
            if let Envelope::Send { task, .. } = envelope {
                Arc::make_mut(task).original = None;
            }
        }
        if self != Self::PresenceNotAnnounced {
            return true;
        }
        if let Envelope::DeliveryBatch {
            content: BatchContent::CloseSessions { conns, raft_groups },
            ..
        } = envelope
        {
            conns.clear();
            raft_groups.clear();
        }
        !matches!(envelope, Envelope::Announce { .. })
    }
}
