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
    let pushed = |seqs: &[u32]| {
        rules(clustered(), |h| {
            (h.attempts[3].sent, h.attempts[3].connection) = (24, 8);
            add_device(h, "eve", (9, 25), seqs);
            // Otherwise the first push alone would make message 4 due.
            h.rerouted.push(stored(3).id);
        })
    };
    assert_eq!(pushed(&[3]), ["G8"]);
    assert!(pushed(&[3, 4]).is_empty());
}

#[test]
fn g8_allows_no_gap_after_the_first_push() {
    // All messages committed before the login.
    let pushed = |seqs: &[u32]| rules(clustered(), |h| add_device(h, "eve", (9, 46), seqs));
    assert_eq!([pushed(&[2, 4]), pushed(&[2, 3])], [["G8"]; 2]);
    assert!(pushed(&[2, 3, 4]).is_empty() && pushed(&[]).is_empty());
}

#[test]
fn g8_allows_a_gap_before_the_login_only_around_a_reconnection() {
    let pushed = |open, at, pushed_at| {
        rules(clustered(), |h| {
            add_device(h, "eve", (9, open), &[2, 4]);
            let pushes = h.pushes.iter_mut().filter(|push| push.connection == 9);
            pushes.for_each(|push| push.at = pushed_at);
            h.reconnections.push(at);
        })
    };
    assert!(pushed(46, 1, 47).is_empty() && pushed(46, S + 46, 2 * S).is_empty());
    // After the push, long after the login, and long before it.
    let unrelated = [pushed(46, 48, 47), pushed(46, S + 47, 2 * S), pushed(S + 2, 1, 2 * S)];
    assert_eq!(unrelated, [["G8"]; 3]);
    assert_eq!(pushed(25, 1, 47), ["G8"], "message 3 was sent after the login");
}

#[test]
fn g8_allows_a_gap_before_the_login_after_a_rerouted_message() {
    let pushed = |open, rerouted| {
        rules(clustered(), |h| {
            add_device(h, "eve", (9, open), &[2, 4]);
            h.rerouted.push(stored(rerouted).id);
        })
    };
    assert!(pushed(46, 2).is_empty());
    // Another message, and a gap at one that was sent after the login.
    assert_eq!([pushed(46, 3), pushed(25, 2)], [["G8"]; 2]);
}

#[test]
fn g8_requires_a_device_to_sync_the_messages_of_its_own_user() {
    let mut history = clustered();
    add_device(&mut history, "ann", (9, 46), &[]);
    assert_holds(&history);
    assert_eq!(rules(history, |h| h.reads.retain(|read| read.reader != "ann")), ["G8"]);
}

#[test]
fn g13_allows_closes_in_a_crash_just_after_another_fault() {
    let closes = |kind, start, closed| {
        rules(clustered(), move |h| {
            h.faults = vec![fault(Kind::Stop, S / 2, S), fault(kind, start * S, 9 * S)];
            h.presences.clear();
            h.sessions[0].closed = Some(closed * S);
        })
    };
    assert!(closes(Kind::Kill, 3, 5).is_empty());
    assert_eq!(
        [closes(Kind::Kill, 4, 5), closes(Kind::Kill, 3, 7), closes(Kind::Stop, 3, 5)],
        [["G13"]; 3]
    );
}

#[test]
fn g13_covers_joins_and_new_sessions() {
    let closes = |kind| {
        rules(clustered(), move |h| {
            h.faults = vec![fault(kind, S / 2, 9 * S)];
            h.presences.clear();
            h.sessions[0].closed = Some(S);
        })
    };
    assert_eq!([Kind::Join, Kind::Stop].map(closes), [["G13"]; 2]);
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

#[test]
fn g8_allows_a_gap_before_the_login_after_a_copy_that_outlived_a_leader() {
    let changed_at = |at| {
        rules(clustered(), |h| {
            add_device(h, "eve", (9, 46), &[2, 4]);
            h.leader_changes.push(LeaderChange { at });
        })
    };
    assert!(changed_at(45).is_empty());
    assert_eq!([0, 48].map(changed_at), [["G8"]; 2]);
}

#[test]
fn g8_allows_a_gap_before_a_repeated_login() {
    let repeated_at = |at| {
        rules(clustered(), |h| {
            add_device(h, "eve", (9, 46), &[2, 4]);
            h.repeated_logins.push(at);
        })
    };
    assert!(repeated_at(45).is_empty());
    assert_eq!([0, 47].map(repeated_at), [["G8"]; 2]);
}

#[test]
fn g8_allows_no_miss_after_a_leader_change_or_several_crashes() {
    let missed = rules(clustered(), |h| {
        add_device(h, "eve", (9, 5), &[1, 2, 4]);
        h.leader_changes.push(LeaderChange { at: 46 });
        h.faults = vec![Fault { nodes: vec![2, 3], ..fault(Kind::Kill, 46, 47) }];
    });
    assert_eq!(missed, ["G8"]);
}
