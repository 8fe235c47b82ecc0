//! Whether a user was a recipient when a message was stored.
//!
//! No history of members exists. The channel has the time of the latest join, and the user's
//! conversation has the latest departure. An import gives every member its own time, so a late time
//! means a late join only if the conversation was created with it.

use jindou_core::model::{
    change::Listing, channel_info::kind, message::Message, row::Conversation,
};

use super::{
    send_time::SendTime,
    sentences as s,
    statement::{Answer, Outcome, Value, say},
};

/// How long after a join its conversation can be created. They have different leaders, whose clocks
/// can also differ.
const JOIN_DELAY_MS: std::ops::RangeInclusive<i64> = -1_000..=60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    Member,
    NoParty,
    NoMember,
    JoinedLater {
        listed_ms: i64,
    },
    LeftEarlier {
        left_ms: i64,
    },
    /// The departure is recorded after it happens, so it may still have preceded the message.
    Left {
        left_ms: i64,
    },
    Unknown {
        listed_ms: Option<i64>,
    },
}

/// Whether recipients come and go without a trace in their conversations.
fn is_untracked(channel_kind: u8) -> bool {
    matches!(channel_kind, kind::LIVE | kind::TEMP)
}

impl Membership {
    pub(super) fn of(
        message: &Message,
        listing: Listing,
        row: Option<&Conversation>,
        now_ms: i64,
    ) -> Self {
        let (sent, channel_kind) = (SendTime::of(message), message.channel.kind);
        match listing {
            Listing::Named => Self::Member,
            Listing::Since(listed_ms) if listed_ms < sent.earliest_ms => Self::Member,
            Listing::Since(listed_ms) => {
                match row.filter(|row| !row.has_left() && !is_untracked(channel_kind)) {
                    Some(row) => Self::of_later_listing(message, listed_ms, row),
                    None => Self::Unknown { listed_ms: Some(listed_ms) },
                }
            }
            Listing::Absent if kind::is_pair(channel_kind) => Self::NoParty,
            Listing::Absent if is_untracked(channel_kind) => Self::Unknown { listed_ms: None },
            Listing::Absent => match row {
                Some(row) if row.has_left() && row.updated_ms < sent.earliest_ms => {
                    Self::LeftEarlier { left_ms: row.updated_ms }
                }
                Some(row) if row.has_left() => Self::Left { left_ms: row.updated_ms },
                None if now_ms.saturating_sub(sent.earliest_ms) < Conversation::TOMBSTONE_MS => {
                    Self::NoMember
                }
                Some(_) | None => Self::Unknown { listed_ms: None },
            },
        }
    }

    fn of_later_listing(message: &Message, listed_ms: i64, row: &Conversation) -> Self {
        let sent = SendTime::of(message);
        let unknown = Self::Unknown { listed_ms: Some(listed_ms) };
        if !JOIN_DELAY_MS.contains(&row.created_ms.saturating_sub(listed_ms)) {
            let is_older = (1..sent.earliest_ms).contains(&row.created_ms);
            // A join keeps an imported conversation, but moves its read position.
            let may_be_join = row.read_to >= message.seq
                && row.updated_ms.saturating_sub(listed_ms) >= *JOIN_DELAY_MS.start();
            return if is_older && !may_be_join { Self::Member } else { unknown };
        }
        if listed_ms > sent.latest_ms {
            return Self::JoinedLater { listed_ms };
        }
        // Within the same second, the read position decides: a join sets it to the last seq.
        if message.channel.command_base().is_some() {
            unknown
        } else if row.read_to < message.seq {
            Self::Member
        } else if row.updated_ms == row.created_ms {
            Self::JoinedLater { listed_ms }
        } else {
            unknown
        }
    }

    /// `None` for a member.
    pub(super) fn explain(self, uid: &str, channel_kind: u8) -> Option<Answer> {
        let user = || Value::text(uid);
        let answer = |outcome, template| Answer::new(outcome, say(template, [user()]));
        let at = |template, ms| say(template, [user(), Value::Time(ms)]);
        let not_listed = say(s::NOT_LISTED, [user()]);
        let limit = say(
            if is_untracked(channel_kind) { s::NO_VIEWER_HISTORY } else { s::NO_MEMBER_HISTORY },
            [],
        );
        Some(match self {
            Self::Member => return None,
            Self::NoParty => answer(Outcome::NotMember, s::NO_PARTY),
            Self::NoMember => answer(Outcome::NotMember, s::NO_MEMBER)
                .with([not_listed, say(s::UNRECORDED_DEPARTURES, [])]),
            Self::JoinedLater { listed_ms } => answer(Outcome::NotMember, s::JOINED_LATER)
                .with([at(s::LISTED_AT, listed_ms), limit]),
            Self::LeftEarlier { left_ms } => {
                answer(Outcome::NotMember, s::LEFT_EARLIER).with([at(s::LEFT_AT, left_ms)])
            }
            Self::Left { left_ms } => {
                answer(Outcome::NotMember, s::LEFT).with([at(s::LEFT_AT, left_ms), limit])
            }
            Self::Unknown { listed_ms } => {
                let listing = listed_ms.map_or(not_listed, |ms| at(s::LISTED_AT, ms));
                answer(Outcome::Unknown, s::MEMBERSHIP_UNKNOWN).with([listing, limit])
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::id::{ChannelId, MESSAGE_EPOCH_MS};

    use super::{
        Listing::{Absent, Since},
        Membership::{JoinedLater, Left, LeftEarlier, Member, NoMember, Unknown},
        *,
    };

    const SECOND: i64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    /// Of a message with seq 5 that was received 400 ms into [`SECOND`].
    fn membership(
        channel_kind: u8,
        listing: Listing,
        row: Option<Conversation>,
        age_ms: i64,
    ) -> Membership {
        let empty = Message::new(ChannelId::new("g", channel_kind), "ann", "n");
        let id = (SECOND + 400 - MESSAGE_EPOCH_MS) << 22;
        let message = Message { id, seq: 5, timestamp: SECOND / 1000, ..empty };
        Membership::of(&message, listing, row.as_ref(), SECOND + age_ms)
    }

    fn row(created_ms: i64, updated_ms: i64, read_to: u64) -> Conversation {
        Conversation { read_to, created_ms, updated_ms, ..Conversation::default() }
    }

    #[test]
    fn join_in_the_same_second_is_ordered_by_the_read_position() {
        let listed_ms = SECOND + 500;
        let of = |row| membership(kind::GROUP, Since(listed_ms), Some(row), DAY);
        assert_eq!(of(row(listed_ms, listed_ms, 4)), Member);
        assert_eq!(of(row(listed_ms, listed_ms, 5)), JoinedLater { listed_ms });
        assert_eq!(of(row(listed_ms, listed_ms + 9, 5)), Unknown { listed_ms: Some(listed_ms) });
        assert_eq!(membership(kind::GROUP, Since(SECOND + 399), None, DAY), Member);
    }

    #[test]
    fn import_is_not_taken_for_a_join() {
        let listed_ms = SECOND + 9 * DAY;
        let of = |row| membership(kind::GROUP, Since(listed_ms), row, 10 * DAY);
        assert_eq!(of(Some(row(listed_ms + 5, listed_ms + DAY, 9))), JoinedLater { listed_ms });
        assert_eq!(of(Some(row(SECOND - DAY, SECOND, 9))), Member);
        let joined = Some(row(SECOND - DAY, listed_ms, 9));
        for row in [None, joined, Some(row(0, 0, 9)), Some(row(SECOND + DAY, SECOND + DAY, 9))] {
            assert_eq!(of(row), Unknown { listed_ms: Some(listed_ms) }, "{row:?}");
        }
    }

    #[test]
    fn absence_decides_only_while_a_departure_would_be_recorded() {
        let left = |ms| Some(Conversation { fetched_to: Conversation::LEFT, ..row(ms, ms, 0) });
        let of = |row, age_ms| membership(kind::GROUP, Absent, row, age_ms);
        assert_eq!(of(left(SECOND + 399), DAY), LeftEarlier { left_ms: SECOND + 399 });
        assert_eq!(of(left(SECOND + 400), DAY), Left { left_ms: SECOND + 400 });
        assert_eq!(of(None, 29 * DAY), NoMember);
        assert_eq!(of(None, 31 * DAY), Unknown { listed_ms: None });
        assert_eq!(membership(kind::LIVE, Absent, None, DAY), Unknown { listed_ms: None });
    }
}
