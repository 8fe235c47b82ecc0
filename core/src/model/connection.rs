//! When a user's devices were connected (docs/develop/groups-and-presence.md#presence).
//!
//! A presence owner knows the live sessions, and stores their starts and ends in batches. The stored
//! list therefore lags, and after a crash it has open connections that no longer exist. Readers and
//! writers both correct it with [`UserSessions::update`].

use std::cmp::Reverse;

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::AsStr,
    model::id::{Name, RaftGroupId},
};

/// The connections that are kept for each device flag.
pub const PER_DEVICE_MAX: usize = 16;
/// The connections that are kept for a user.
pub const PER_USER_MAX: usize = 8 * PER_DEVICE_MAX;
/// How far two leaders may disagree on the start of a session.
const START_TOLERANCE_MS: u64 = 2_000;

/// Times are Unix ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Connection {
    pub device_flag: u8,
    pub start_ms: i64,
    pub end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum End {
    Open,
    At(i64),
    /// A crash lost the end, which was before this time.
    Before(i64),
}

impl End {
    /// Orders ends by time. A known one follows an unknown one of the same time.
    fn rank(self) -> (i64, bool) {
        match self {
            Self::Open => (i64::MAX, true),
            Self::At(ms) => (ms, true),
            Self::Before(ms) => (ms, false),
        }
    }
}

/// What a user's partner may learn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Seen {
    Online,
    /// Unix ms.
    At(i64),
    Unknown,
}

impl Seen {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        match connections.iter().map(|it| it.end).max_by_key(|end| end.rank()) {
            Some(End::Open) => Self::Online,
            Some(End::At(ms)) => Self::At(ms),
            Some(End::Before(_)) | None => Self::Unknown,
        }
    }
}

/// What a presence owner has in memory of one user.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct UserSessions {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// The sessions that have ended but may not be stored yet, followed by all live ones.
    pub connections: Vec<Connection>,
}

impl UserSessions {
    /// Brings the stored connections up to date, newest first. Repeating it changes nothing.
    pub(crate) fn update(&self, stored: Vec<Connection>, now_ms: i64) -> Vec<Connection> {
        let (mut open, mut all): (Vec<_>, Vec<_>) =
            stored.into_iter().partition(|it| it.end == End::Open);
        for new in &self.connections {
            let is_same = |old: &Connection| {
                old.device_flag == new.device_flag
                    && old.start_ms.abs_diff(new.start_ms) <= START_TOLERANCE_MS
            };
            if new.end != End::Open && all.iter().any(|old| is_same(old) && old.end == new.end) {
                continue;
            }
            let known = open.iter().enumerate().filter(|(_, old)| is_same(old));
            let known = known.min_by_key(|(_, old)| old.start_ms.abs_diff(new.start_ms));
            let known = known.map(|(index, _)| index).map(|index| open.swap_remove(index));
            all.push(Connection { start_ms: known.unwrap_or(*new).start_ms, ..*new });
        }
        // An end that is still in memory is only moments old, so it counts as the later one.
        let ends = self.connections.iter().filter(|it| it.end != End::Open);
        let lost = End::Before(ends.map(|it| it.end.rank().0).max().unwrap_or(now_ms));
        all.extend(open.into_iter().map(|old| Connection { end: lost, ..old }));

        all.sort_by_key(|it| Reverse((it.end.rank(), it.start_ms)));
        let mut kept: Vec<Connection> = Vec::with_capacity(all.len());
        for next in all {
            let of_device = kept.iter().filter(|it| it.device_flag == next.device_flag);
            if kept.len() < PER_USER_MAX && of_device.count() < PER_DEVICE_MAX {
                kept.push(next);
            }
        }
        kept
    }
}

/// Reads the rows of users in one Raft group, and updates them.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConnectionsQuery {
    pub raft_group: RaftGroupId,
    pub users: Vec<UserSessions>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LastSeenQuery {
    #[rkyv(with = AsStr)]
    pub reader: Name,
    pub users: ConnectionsQuery,
}

/// A user's replicated row.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConnectionsRow {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// `None` deletes it.
    pub value: Option<bytes::Bytes>,
}

#[cfg(test)]
mod tests {
    use super::{
        End::{At, Before, Open},
        *,
    };

    const HOUR: i64 = 3_600_000;

    fn phone(start_ms: i64, end: End) -> Connection {
        Connection { device_flag: 0, start_ms, end }
    }

    fn desktop(start_ms: i64, end: End) -> Connection {
        Connection { device_flag: 2, start_ms, end }
    }

    /// Also checks that a repetition changes nothing.
    fn update(stored: &[Connection], memory: &[Connection], now_ms: i64) -> Vec<Connection> {
        let sessions = UserSessions { uid: "ann".into(), connections: memory.to_vec() };
        let updated = sessions.update(stored.to_vec(), now_ms);
        assert_eq!(sessions.update(updated.clone(), now_ms), updated);
        updated
    }

    #[test]
    fn session_keeps_its_start_on_another_leader() {
        let stored = [phone(HOUR, Open)];
        assert_eq!(update(&stored, &[phone(HOUR + 900, Open)], 2 * HOUR), stored);
        let ended = update(&stored, &[phone(HOUR - 900, At(2 * HOUR))], 2 * HOUR);
        assert_eq!(ended, [phone(HOUR, At(2 * HOUR))]);
        assert_eq!(Seen::of(&ended), Seen::At(2 * HOUR));
    }

    #[test]
    fn quick_reconnection_is_a_new_connection() {
        let memory = [phone(HOUR, At(HOUR + 50)), phone(HOUR + 100, Open)];
        let updated = update(&[phone(HOUR, Open)], &memory, HOUR + 500);
        assert_eq!(updated, [memory[1], memory[0]]);
        assert_eq!(Seen::of(&updated), Seen::Online);
    }

    #[test]
    fn crash_hides_the_last_seen_time_until_a_later_connection_ends() {
        let stored = [desktop(HOUR, Open), phone(2 * HOUR, At(3 * HOUR))];
        assert_eq!(Seen::of(&update(&stored, &[], 9 * HOUR)), Seen::Unknown);
        let back = update(&stored, &[phone(9 * HOUR, Open)], 9 * HOUR);
        assert!(back.contains(&desktop(HOUR, Before(9 * HOUR))), "{back:?}");
        for stored in [&stored[..], &back] {
            let ended = update(stored, &[phone(9 * HOUR, At(9 * HOUR + 1))], 9 * HOUR + 500);
            assert_eq!(Seen::of(&ended), Seen::At(9 * HOUR + 1));
        }
    }

    #[test]
    fn flapping_device_displaces_neither_other_devices_nor_a_live_session() {
        let mut stored = vec![desktop(1, At(2))];
        for hour in 1..=40 {
            let memory = [phone(hour * HOUR, At(hour * HOUR + 1)), phone(5, Open)];
            stored = update(&stored, &memory, hour * HOUR + 2);
        }
        let recent = (26..=40).rev().map(|hour| phone(hour * HOUR, At(hour * HOUR + 1)));
        let expected = [phone(5, Open)].into_iter().chain(recent).chain([desktop(1, At(2))]);
        assert_eq!(stored, Vec::from_iter(expected));
    }
}
