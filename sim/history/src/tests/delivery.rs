//! Which messages a session is owed (G8), and which faults may close it (G13).

use super::*;

/// A device that logged in at `open` and is pushed these seqs. It also syncs everything.
fn add_device(h: &mut History, uid: &str, (connection, open): (u64, u64), seqs: &[u32]) {
    let uid = || uid.to_owned();
    h.presences.clear();
    h.conversations.clear();
    h.memberships.push(Membership { uid: uid(), ..h.memberships[0].clone() });
    h.sessions.push(Session { uid: uid(), connection, open, ..h.sessions[0].clone() });
    h.reads.push(Read { reader: uid(), settled: false, ..read(48, 4) });
    for seq in seqs {
        let (channel, message) = (CHANNEL.to_owned(), stored(*seq));
        h.pushes.push(Push { uid: uid(), channel, connection, at: 47, message });
    }
}

#[test]
fn g8_exempts_only_the_sending_connection() {
    let ann =
        |connection, seqs| rules(clustered(), |h| add_device(h, "ann", (connection, 5), seqs));
    assert!(ann(1, &[]).is_empty());
    assert!(ann(9, &[1, 2, 3, 4]).is_empty());
    assert_eq!(ann(9, &[1, 2, 3]), ["G8"]);
}

#[test]
fn g8_covers_a_message_sent_before_the_login_but_committed_after_it() {
    let slow = rules(clustered(), |h| {
        (h.attempts[3].sent, h.attempts[3].connection) = (24, 8);
        add_device(h, "eve", (9, 25), &[3]);
    });
    assert_eq!(slow, ["G8"]);
}

#[test]
fn g13_covers_joins_and_new_sessions() {
    let closes = |kind, has_previous_format| {
        let mut h = clustered();
        h.faults = vec![fault(kind, S / 2, 9 * S)];
        h.presences.clear();
        h.sessions[0].closed = Some(S);
        let found = check_within(&h, &Limits { has_previous_format, ..Limits::default() });
        Vec::from_iter(found.into_iter().map(|violation| violation.rule))
    };
    assert_eq!(closes(Kind::Join, false), ["G13"]);
    assert_eq!(closes(Kind::Stop, false), ["G13"]);
    assert!(closes(Kind::Stop, true).is_empty());
}

#[test]
fn g13_applies_again_after_a_partition() {
    let closes = rules(clustered(), |h| {
        h.faults = vec![fault(Kind::Cut, S, 2 * S), fault(Kind::Stop, 20 * S, 22 * S)];
        h.presences.clear();
        h.sessions[0].closed = Some(21 * S);
    });
    assert_eq!(closes, ["G13"]);
}
