//! Access through the client API.

use crate::*;

/// Whether a call is reported, given that Ann is added during 0..1, removed during 10..20, and added
/// again at 40 with this acknowledgement.
fn is_reported((start, end): (u64, u64), is_allowed: bool, readded: Option<u64>) -> bool {
    let (channel, uid) = ("g".to_owned(), "ann".to_owned());
    let changes = [(true, 0, Some(1)), (false, 10, Some(20)), (true, 40, readded)];
    let memberships = changes.map(|(added, sent, answered)| Membership {
        channel: channel.clone(),
        uid: uid.clone(),
        added,
        sent,
        answered,
    });
    let path = "/messages".to_owned();
    let calls = vec![ClientCall { channel, uid, path, node: 1, start, end, is_allowed }];
    let access = AccessLog { memberships: memberships.into(), calls };
    let file = tempfile::NamedTempFile::new().unwrap();
    save(&History { access, ..History::default() }, file.path()).unwrap();
    check(&load(file.path()).unwrap()).iter().any(|violation| violation.rule == "G9")
}

#[test]
fn calls_must_agree_with_acknowledged_memberships() {
    for (interval, readded, expected) in [
        ((2, 9), Some(50), [true, false]),
        ((2, 11), Some(50), [false, false]),
        ((19, 30), Some(50), [false, false]),
        ((21, 39), Some(50), [false, true]),
        ((21, 41), Some(50), [false, false]),
        ((51, 60), Some(50), [true, false]),
        ((51, 60), None, [false, false]),
    ] {
        let reported = [false, true].map(|is_allowed| is_reported(interval, is_allowed, readded));
        assert_eq!(reported, expected, "{interval:?} {readded:?}");
    }
}
