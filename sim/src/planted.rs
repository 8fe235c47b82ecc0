//! Faults that are put in on purpose, at the seams between the rules and the world: the simulator
//! must find each of them (`tests/planted.rs`; the table is in docs/simulator.md).

use std::{collections::BTreeSet, sync::Arc};

use jindou_api::ApiSettings;
use jindou_cluster::Options;
use jindou_core::{
    effect::{Effect, Event},
    entry::DedupeWindow,
    envelope::{Content, Envelope},
    id::Name,
    message::setting,
    notice::Dispatch,
    request::{Reply, Request},
    row::SummaryQuery,
    settings::Settings,
    stream::EventAction,
};
use jindou_storage::OpenedSlot;
use serde_json::Value;

use crate::workload::Habit;

/// One of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Planted {
    /// The log says that a write is fsynced before it is.
    AckBeforeFsync,
    /// Votes are not written down.
    VoteNotSaved,
    /// An fsync fails, and the node goes on as if it had not.
    FsyncIgnored,
    /// The log is purged before the state is durable that it would restore.
    PurgeTooEarly,
    /// Messages are stored without a look at those before.
    NoDedupe,
    /// A node that starts has forgotten which messages it has seen.
    DedupeForgotten,
    /// The last entry before a crash is applied again, as if it were new.
    AppliedTwice,
    /// A node that starts has forgotten what it owes other slots.
    OutboxForgotten,
    /// A snapshot comes without one of its rows.
    SnapshotLosesRow,
    /// A leader answers from memory for ever, whoever else leads.
    StaleReads,
    /// Followers elect another leader while the old one has its lease.
    PromiseBroken,
    /// Shards do not tell a new home which sessions they have, and the home does not care.
    PresenceNotAnnounced,
    /// A replica applies an entry after the one that follows it.
    EntriesSwapped,
    /// Links lose an envelope now and then, and stay up.
    LinkForgets,
    /// Links carry one envelope past another.
    LinkDisorder,
    /// A node that lost its disk votes as if it had not.
    BlankVotes,
    /// Entries are written that one node reads, and not all.
    FormatTooEarly,
    /// Empty nodes found a cluster without having heard all of their list.
    FoundsUnheard,
    /// Nodes have links with those of another cluster.
    ForeignLinks,
    /// Nobody notices that a disk has gone back.
    OldDiskVotes,
    /// A node that has moved tells nobody, and the list is no hint.
    AddressUntold,
    /// Lists of conversations are cut by when a row was touched, before their last messages are known.
    ListsByTouch,
    /// The API overlooks up to which message somebody has read.
    SeenOverlooked,
    /// What is deleted counts as it did before.
    DeletionForgotten,
    /// A message is known by its client number, whatever it says.
    NumberAlone,
    /// The API takes what no encrypted frame holds.
    TooLargeTaken,
    /// An event of a stream that has the id of another one is taken for it.
    EventIdsCount,
    /// The same, where it is the end of a lane.
    CloseIgnored,
    /// A snapshot replaces nothing.
    SnapshotIgnored,
    /// A node that starts has forgotten who was told to be online.
    StatusForgotten,
    /// Logged out everywhere means on three kinds of devices, as in v2.
    DevicesLeft,
    /// What a main device has not acknowledged counts as delivered.
    UnackedUntold,
    /// What a hook has changed is remembered as changed alone.
    OriginalForgotten,
    /// Every message carries the member list, and no window limits delivery batches or their retransmission.
    RetransmissionLoop,
}

impl Planted {
    /// All of them.
    pub const ALL: [Self; 34] = [
        Self::AckBeforeFsync,
        Self::VoteNotSaved,
        Self::FsyncIgnored,
        Self::PurgeTooEarly,
        Self::NoDedupe,
        Self::DedupeForgotten,
        Self::AppliedTwice,
        Self::OutboxForgotten,
        Self::SnapshotLosesRow,
        Self::StaleReads,
        Self::PromiseBroken,
        Self::PresenceNotAnnounced,
        Self::EntriesSwapped,
        Self::LinkForgets,
        Self::LinkDisorder,
        Self::BlankVotes,
        Self::FormatTooEarly,
        Self::FoundsUnheard,
        Self::ForeignLinks,
        Self::OldDiskVotes,
        Self::AddressUntold,
        Self::ListsByTouch,
        Self::SeenOverlooked,
        Self::DeletionForgotten,
        Self::NumberAlone,
        Self::TooLargeTaken,
        Self::EventIdsCount,
        Self::CloseIgnored,
        Self::SnapshotIgnored,
        Self::StatusForgotten,
        Self::DevicesLeft,
        Self::UnackedUntold,
        Self::OriginalForgotten,
        Self::RetransmissionLoop,
    ];

    /// The one of this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|planted| format!("{planted:?}") == name)
    }

    /// What clients must do for it to show.
    pub fn habit(self) -> Option<Habit> {
        match self {
            Self::SeenOverlooked | Self::DeletionForgotten => Some(Habit::Marks),
            Self::NumberAlone => Some(Habit::SameNumber),
            Self::TooLargeTaken => Some(Habit::Large),
            Self::EventIdsCount | Self::CloseIgnored | Self::SnapshotIgnored => {
                Some(Habit::Streams)
            }
            Self::StatusForgotten | Self::DevicesLeft | Self::UnackedUntold => {
                Some(Habit::Webhooks)
            }
            Self::OriginalForgotten => Some(Habit::Hook),
            Self::RetransmissionLoop => Some(Habit::Bursts),
            _ => None,
        }
    }

    /// What a shard is told of a slot when it is opened.
    pub(crate) fn spoil_opened(self, opened: &mut OpenedSlot) {
        match self {
            Self::DedupeForgotten => opened.rows.dedupe.clear(),
            Self::OutboxForgotten => opened.rows.outbox.clear(),
            Self::StatusForgotten => {
                opened.rows.cluster.retain(|(key, _)| !key.starts_with("online/"));
            }
            _ => {}
        }
    }

    /// How the rules are set.
    pub(crate) fn spoil_settings(self, settings: &mut Settings) {
        if self == Self::NoDedupe {
            settings.dedupe_window = DedupeWindow { count_max: 0, ms: 0 };
        }
        if self == Self::RetransmissionLoop {
            (settings.link_window, settings.inline_members_max) = (usize::MAX, usize::MAX);
        }
    }

    /// How the API is set.
    pub(crate) fn spoil_api(self, settings: &mut ApiSettings) {
        // It measures plain contents then, and the shards encrypt them all the same.
        settings.encryption_off |= self == Self::TooLargeTaken;
    }

    /// What a back end asks.
    pub(crate) fn spoil_body(self, body: &mut Value) {
        if self == Self::SeenOverlooked
            && let Some(fields) = body.as_object_mut()
        {
            fields.remove("message_seq");
        }
    }

    /// What the API asks its shard. `known`: events of streams by number and id.
    pub(crate) fn spoil_request(self, request: &mut Request, known: &mut BTreeSet<(Name, Name)>) {
        match request {
            Request::QuitDevices { device_flags, .. } if self == Self::DevicesLeft => {
                device_flags.truncate(3);
            }
            Request::StreamEvent(event) => {
                let id = (event.stream.client_msg_no.clone(), event.event_id.clone());
                let is_known = !known.insert(id);
                let is_ignored = match (self, &event.action) {
                    (Self::EventIdsCount, EventAction::Append(_))
                    | (Self::CloseIgnored, EventAction::End { .. }) => is_known,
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

    /// What the API is told.
    pub(crate) fn spoil_reply(self, request: &Request, reply: &mut Reply) {
        match (self, request, reply) {
            (Self::ListsByTouch, Request::Summaries { items, .. }, Reply::Summaries(summaries)) => {
                let is_place = |item: &SummaryQuery| item.read_to == SummaryQuery::PLACE_ONLY;
                let places = items.iter().zip(summaries).filter(|(item, _)| is_place(item));
                for message in places.flat_map(|(_, summary)| &mut summary.recents) {
                    let message = Arc::make_mut(message);
                    (message.timestamp, message.id) = (0, 0);
                }
            }
            (Self::ListsByTouch, _, Reply::KnownSummaries(known)) => known.fill(None),
            (Self::DeletionForgotten, _, Reply::Conversations(rows)) => {
                rows.iter_mut().for_each(|(_, row)| row.deleted_to = 0);
            }
            _ => {}
        }
    }

    /// How the groups are set.
    pub(crate) fn spoil_options(self, options: &mut Options) {
        if self == Self::PromiseBroken {
            options.promise_ms = 1;
            options.lease_ms = 5_000;
        }
    }

    /// What the rules are told, in order.
    pub(crate) fn spoil_events(self, events: &mut [Event]) {
        for place in 0..events.len() {
            if self == Self::StaleReads
                && let Event::Leases(leases) = &mut events[place]
            {
                leases.iter_mut().for_each(|(_, until_ms)| *until_ms = u64::MAX);
            }
            if self == Self::EntriesSwapped
                && let [
                    Event::Committed { log_id: a, body: first, .. },
                    Event::Committed { log_id: b, body: second, .. },
                    ..,
                ] = &mut events[place..]
                && a.index + 1 == b.index
                && a.index % 3 == 0
            {
                std::mem::swap(first, second);
            }
        }
    }

    /// What the rules ask for; `false`: it is not done.
    pub(crate) fn spoil_effect(self, effect: &mut Effect) -> bool {
        if let Effect::Dispatch(Dispatch { incarnation: 0, .. }) = effect {
            return self != Self::UnackedUntold;
        }
        let (Effect::Send { envelope, .. } | Effect::Forward { envelope, .. }) = effect else {
            return true;
        };
        if self == Self::NumberAlone
            && let Envelope::Send { task, .. } = envelope
        {
            // That of a stream is.
            Arc::make_mut(task).message.setting |= setting::STREAM;
        }
        if self == Self::OriginalForgotten {
            if let Envelope::SendChanged { task, changed } = envelope {
                let (epoch, after) = (changed.epoch, changed.after);
                *envelope = Envelope::Send { task: task.clone(), epoch, after };
            }
            if let Envelope::Send { task, .. } = envelope {
                Arc::make_mut(task).original = None;
            }
        }
        if self != Self::PresenceNotAnnounced {
            return true;
        }
        if let Envelope::Parcel { content: Content::EndSessions { conns, slots }, .. } = envelope {
            conns.clear();
            slots.clear();
        }
        !matches!(envelope, Envelope::Announce { .. })
    }
}
