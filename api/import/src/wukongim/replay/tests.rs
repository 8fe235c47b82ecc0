#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};

use super::*;

/// The read and deletion positions of "u" in a group with 9 messages.
fn positions_after(commands: &[(&str, Value)]) -> Option<(u64, u64)> {
    let mut replay = Replay::default();
    for (command, data) in commands {
        replay.apply(0, command, &data.to_string()).unwrap();
    }
    let (mut snapshot, group) = (replay.snapshot.clone(), Channel { id: "g".into(), kind: 2 });
    snapshot.last_seqs.insert(group.clone(), 9);
    replay.adjust_read_positions(&mut snapshot);
    snapshot.conversation("u", &group).map(|row| (row.read_to, row.deleted_to))
}

fn put(read_to: u64) -> (&'static str, Value) {
    let row =
        json!({"uid": "u", "channel_id": "g", "channel_type": 2, "readed_to_msg_seq": read_to});
    ("CMDAddOrUpdateConversations", json!([row]))
}

fn update(command: &'static str, field: &str, seq: u64) -> (&'static str, Value) {
    (command, json!({"uid": "u", "channelId": "g", "channelType": 2, field: seq}))
}

#[test]
fn deletion_position_lasts_as_long_as_its_row() {
    let hide = || update("CMDUpdateConversationDeletedAtMsgSeq", "deletedAtMsgSeq", 4);
    assert_eq!(positions_after(&[hide(), put(1)]), Some((1, 0)));
    assert_eq!(positions_after(&[put(5), hide(), put(2)]), Some((2, 4)));
    let delete = update("CMDDeleteConversation", "unused", 0);
    assert_eq!(positions_after(&[put(5), hide(), delete, put(2)]), Some((2, 0)));
}

#[test]
fn flush_keeps_existing_row() {
    let flush = ("CMDAddOrUpdateConversationsBatchIfNotExist", put(0).1);
    assert_eq!(positions_after(&[put(5), flush]), Some((5, 0)));
}

#[test]
fn acknowledgement_is_independent_of_slot_order() {
    let ack = || update("CMDUpdateConversationIfSeqGreater", "readToMsgSeq", 7);
    assert_eq!(positions_after(&[ack(), put(1)]), Some((7, 0)));
    assert_eq!(positions_after(&[put(1), ack()]), Some((7, 0)));
    assert_eq!(positions_after(&[ack()]), None);
}

#[test]
fn underflowed_read_position_becomes_last_seq() {
    assert_eq!(positions_after(&[put(u64::MAX)]), Some((9, 0)));
}

#[test]
fn invalid_ids_are_listed_and_skipped() {
    let mut replay = Replay::default();
    let data = json!([" ", "u".repeat(5000), "robot"]);
    replay.apply(0, "CMDSystemUIDsAdd", &data.to_string()).unwrap();
    assert_eq!((replay.snapshot.system_accounts.len(), replay.omitted.len()), (1, 2));
}

#[test]
fn unreadable_command_fails_without_revealing_data() {
    for (command, data) in [("CMDNew", "{}"), ("CMDAddDevice", r#"{"device_flag":"secret"}"#)] {
        let error = Replay::default().apply(0, command, data).unwrap_err().to_string();
        assert!(!error.contains("secret"), "{error}");
    }
}

#[test]
fn membership_is_known_for_any_time() {
    let (mut replay, group) = (Replay::default(), Channel { id: "g".into(), kind: 2 });
    let data = r#"{"channelId":"g","channelType":2,"uids":["u"]}"#;
    let add = "CMDAddSubscribers";
    for (ms, command) in
        (1..).zip([add, add, "CMDRemoveSubscribers", add, "CMDRemoveAllSubscriber"])
    {
        replay.apply(ms << ID_TIME_SHIFT, command, data).unwrap();
    }
    let counts = [0, 1, 2, 3, 4, 5].map(|ms| replay.members_at(&group, ms << ID_TIME_SHIFT).len());
    assert_eq!(counts, [0, 1, 1, 0, 1, 0]);
}
