//! Restores rows of four Raft groups into six, and reads them from the committed directory.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::{fs, path::Path, sync::Arc};

use jindou_backup::LaterRecord;
use jindou_core::{
    entry::{ConversationAction, ConversationChange, encode_changes},
    model::{
        erasure::Erasure,
        id::{ChannelId, ShardId},
        row::{Conversation, DedupeRecord, Persist, RaftGroupRows, Read, Rows},
        stream::StreamKey,
        webhook_event::{WebhookQueueHead, WebhookRecord, WebhookRow},
    },
    shard::erasure_records::{DONE, RUNNING, decode, encode, seal_key},
};
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    DiskState, MemoryState, Outcome, StateOptions, StateStorage, completions,
    data_dir::DataDir,
    keyspace::message,
    strategies::{any_read, any_row},
    tests::{no_failure, small_dir},
    wait,
};

const OLD: SlotLayout = SlotLayout { group_count: 4, slot_count: 12 };
const NEW: SlotLayout = SlotLayout { group_count: 6, slot_count: 12 };

fn begin(path: &Path) -> Result<Restore> {
    Restore::begin(RestoreOptions {
        path: path.to_owned(),
        node: NodeId(1),
        layout: NEW,
        partitioning: Partitioning::AtLeast(1),
        old_group_count: OLD.group_count,
        entry_format: jindou_core::entry::FORMAT,
        time_ms: MESSAGE_EPOCH_MS,
        dedupe_count_max: 3,
        keeps_webhooks: true,
    })
}

struct Restored {
    state: DiskState,
    regrouped: Regrouped,
    _dir: tempfile::TempDir,
}

impl Restored {
    fn build(fill: impl FnOnce(&mut Restore)) -> Self {
        let dir = small_dir();
        let mut restore = begin(dir.path()).unwrap();
        fill(&mut restore);
        let (rows, regrouped) = restore.regroup().unwrap();
        rows.commit(BTreeMap::new(), &RebuildPlan::default()).unwrap();
        let data = DataDir::open(dir.path(), NodeId(1), NEW).unwrap();
        let options = StateOptions::new(data.state(), data.install());
        let state = DiskState::open(&options, no_failure(), Arc::new(|_| {})).unwrap();
        Self { state, regrouped, _dir: dir }
    }

    /// Each row comes from the old group of an ID.
    fn replay<'a>(rows: impl IntoIterator<Item = (&'a str, Row)>) -> Self {
        Self::build(|restore| {
            rows.into_iter().for_each(|(id, row)| restore.replay(OLD.group_of(id), row).unwrap());
        })
    }

    fn group_of(&self, id: &str) -> RaftGroupRows {
        let outcome = wait(|done| self.state.open_raft_group(NEW.group_of(id), done));
        let Ok(Outcome::RaftGroup(opened)) = outcome else { panic!("{outcome:?}") };
        opened.rows
    }
}

fn read(state: &dyn StateStorage, raft_group: RaftGroupId, read: Read) -> Rows {
    let outcome = wait(|done| state.read(raft_group, read, done));
    let Ok(Outcome::Rows(rows)) = outcome else { panic!("{outcome:?}") };
    rows
}

fn stored(channel: &ChannelId, seq: u64, id: i64) -> Row {
    let mut message = message::decode(channel, seq, &[&[1][..], &[0; 26]].concat()).unwrap();
    Arc::make_mut(&mut message).id = id;
    Row::Message(message)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4))]

    #[test]
    fn rows_are_found_in_their_new_group(
        mut rows in vec(any_row(), 300),
        reads in vec(any_read(), 300),
    ) {
        rows.retain(|row| !matches!(row, Row::ClusterKey { .. } | Row::Outbox { .. }));
        let (raft_group, model) = (RaftGroupId(0), MemoryState::new());
        let restored = Restored::build(|restore| {
            rows.iter().for_each(|row| restore.add(raft_group, row.clone()).unwrap());
        });
        let persist = Persist { raft_group, applied: Default::default(), time_ms: 0, rows };
        model.persist(persist, &completions(ShardId(0), Arc::new(|| {})).0);
        for mut query in reads {
            #[expect(clippy::wildcard_enum_match_arm, reason = "the others span groups")]
            let owner = match query.clone() {
                Read::Channel(channel) | Read::Messages { channel, .. } => NEW.group_of(&channel.id),
                Read::User(uid) => NEW.group_of(&uid),
                Read::Stream(stream) => {
                    // Only this read returns text without a substream.
                    query = Read::Streams(vec![stream.clone()]);
                    stream.raft_group(NEW.group_count)
                }
                _ => continue,
            };
            let expected = format!("{:?}", read(&model, raft_group, query.clone()));
            prop_assert_eq!(format!("{:?}", read(&restored.state, owner, query)), expected);
        }
    }
}

#[test]
fn only_unreceived_conversation_changes_are_applied() {
    let change =
        |action| ConversationChange { uid: "ann".into(), channel: ChannelId::new("g", 2), action };
    let join = |read_to| OutboxChange::from(change(ConversationAction::Join { read_to }));
    let revocation =
        OutboxChange::RevokePermit { sender: "ann".into(), channel: ChannelId::new("g", 2) };
    let row = |index| {
        let changes = vec![join(index), revocation.clone()];
        let changes = encode_changes(&changes).ok();
        ("g", Row::Outbox { target: OLD.group_of("ann"), index, changes })
    };
    let received = ("ann", Row::Received { source: OLD.group_of("g"), index: 7 });
    let restored = Restored::replay([received, row(7), row(8), row(9)]);
    assert_eq!(restored.regrouped.changes, [(NEW.group_of("ann"), vec![join(8), join(9)])].into());
    assert!(restored.group_of("g").outbox.is_empty());
    assert!(restored.group_of("ann").received.is_empty());
}

#[test]
fn pending_stream_deletions_go_to_the_group_of_their_row() {
    let key = StreamKey::new(ChannelId::new("g", 2), "no");
    let claim = OutboxChange::ReleaseClaim { stream: key.clone(), deleted_ms: 1 };
    let stream = OutboxChange::DeleteSenderless(key);
    let changes = encode_changes(&vec![claim.clone(), stream.clone()]).ok();
    let restored =
        Restored::replay([("g", Row::Outbox { target: RaftGroupId(0), index: 1, changes })]);
    let expected = [(NEW.group_of("no"), vec![claim]), (NEW.group_of("g"), vec![stream])];
    assert_eq!(restored.regrouped.changes, expected.into());
}

#[test]
fn newest_deduplication_records_follow_their_channel() {
    let add = |index: u64| {
        let record = DedupeRecord { digest: 1, id: 1, seq: index, time_ms: index.cast_signed() };
        Row::Dedupe { index, records: Some(vec![record]) }
    };
    let evict = |index| Row::Dedupe { index, records: None };
    // Their old groups share no new one.
    assert_ne!(OLD.group_of("a").0 % 2, OLD.group_of("d").0 % 2);
    let full = (101..=104).map(|index| ("a", add(index)));
    let restored = Restored::replay(full.chain([add(5), add(6), evict(5)].map(|row| ("d", row))));
    let seqs = |id| -> Vec<u64> {
        let rows = restored.group_of(id).dedupe;
        assert!(rows.iter().all(|(index, _)| *index <= restored.regrouped.last_index));
        rows.into_iter().flat_map(|(_, records)| records).map(|record| record.seq).collect()
    };
    assert_eq!([seqs("a"), seqs("d")], [vec![102, 103, 104], vec![6]]);
}

#[test]
fn pending_webhook_events_are_renumbered() {
    let status = |number| WebhookRecord::Status { item: format!("a-b-0-1-{number}-1-1").into() };
    let event = |number| {
        let row = WebhookRow { total: 0, time_ms: 0, record: status(number).encode().unwrap() };
        Row::Webhook { number, row: Some(row) }
    };
    let head = WebhookQueueHead { first: 8, next: 10, total: 0, removed: 0 };
    let online = Row::ClusterKey { key: "online/0/a-b".into(), value: vec![1].into() };
    let rows = [event(7), event(8), event(9), Row::WebhookQueueHead(head), online];
    let restored = Restored::replay(rows.map(|row| ("a-b", row)));
    let query = Read::Webhooks { first: 1, count_max: 9, with_messages: false };
    let Rows::Webhooks(events) = read(&restored.state, NEW.group_of("a-b"), query) else {
        panic!("no events");
    };
    let (group, total) = (restored.group_of("a-b"), events.last().unwrap().total);
    assert_eq!(group.webhook_queue, WebhookQueueHead { first: 1, next: 3, total, removed: 0 });
    let events: Vec<_> = events.into_iter().map(|event| (event.number, event.record)).collect();
    assert_eq!(events, [(1, Some(status(8))), (2, Some(status(9)))]);
    assert_eq!((restored.regrouped.webhook_count, group.cluster.len()), (2, 1));
}

#[test]
fn erasure_starts_over_unless_all_its_visits_are_restored() {
    let put = |prefix: &str, groups_done| {
        let (uid, finished_ms) = ("ann".into(), (prefix == DONE).then_some(2));
        let erasure =
            Erasure { uid, keep_messages: true, started_ms: 1, finished_ms, groups_done, epoch: 7 };
        Row::ClusterKey { key: format!("{prefix}ann"), value: encode(&erasure) }
    };
    let source = OLD.group_of("ann");
    for (row_count, seal, expected) in
        [(2, 8_u64, (RUNNING, 0)), (4, 7, (RUNNING, 0)), (4, 8, (DONE, 7))]
    {
        let restored = Restored::build(|restore| {
            let end = Row::DeleteClusterKey { key: format!("{RUNNING}ann") };
            for row in
                [put(RUNNING, 4), put(RUNNING, 5), end, put(DONE, 5)].into_iter().take(row_count)
            {
                restore.replay(source, row).unwrap();
            }
            let (key, value) = (seal_key(source), seal.to_le_bytes().to_vec().into());
            restore.replay(RaftGroupId(3), Row::ClusterKey { key, value }).unwrap();
        });
        let [(key, value)] = <[_; 1]>::try_from(restored.group_of("ann").cluster).unwrap();
        let erasure = decode("ann", &value).unwrap();
        assert_eq!((key.strip_suffix("ann").unwrap(), erasure.groups_done), expected);
        assert_eq!((erasure.epoch, erasure.keep_messages), (0, true));
    }
}

#[test]
fn only_erasures_after_the_restored_point_are_repeated() {
    let row = |uid: &str, start_ms: i64, keep_messages, is_done: bool| {
        let (started_ms, finished_ms) = (MESSAGE_EPOCH_MS + start_ms, is_done.then_some(0));
        let erasure = Erasure {
            uid: uid.into(),
            keep_messages,
            started_ms,
            finished_ms,
            groups_done: 0,
            epoch: 0,
        };
        let key = [if is_done { DONE } else { RUNNING }, uid].concat();
        Row::ClusterKey { key, value: encode(&erasure) }
    };
    let restored = Restored::build(|restore| {
        let known = [("again", true), ("registered", true), ("running", false), ("mixed", false)];
        for (uid, is_done) in known {
            restore.add(OLD.group_of(uid), row(uid, -9, false, is_done)).unwrap();
        }
        for (uid, start_ms, keep_messages, follows_cut) in [
            ("again", -9, false, true),
            ("again", 1, true, true),
            ("registered", -9, false, true),
            ("running", -9, false, true),
            ("mixed", 1, true, true),
            ("slow clock", -1, false, true),
            ("older history", -1, false, false),
            ("newer history", 1, false, false),
            ("twice", 1, false, true),
            ("twice", 2, true, true),
        ] {
            let encoded = record::encode(&row(uid, start_ms, keep_messages, true));
            let (key, value) = encoded.unwrap().unwrap();
            let found = LaterRecord { key: &key, value: &value.unwrap(), follows_cut };
            restore.erasures.add_later(found, MESSAGE_EPOCH_MS).unwrap();
        }
    });
    let later = restored.regrouped.later_erasures.iter();
    let later: Vec<_> = later.map(|erasure| (&*erasure.uid, erasure.keep_messages)).collect();
    let deleted = ["mixed", "newer history", "slow clock", "twice"].map(|uid| (uid, false));
    assert_eq!(later, [&[("again", true)], &deleted[..]].concat());
    assert_eq!(restored.regrouped.running_erasure_count, 6);
    for (uid, prefix) in [("again", RUNNING), ("twice", RUNNING), ("registered", DONE)] {
        let keys = restored.group_of(uid).cluster.into_iter().map(|(key, _)| key);
        assert!(keys.filter(|key| key.ends_with(uid)).eq([[prefix, uid].concat()]), "{uid}");
    }
}

#[test]
fn read_position_does_not_pass_the_last_restored_message() {
    let channel = ChannelId::new("g", 2);
    let read_to = |uid: &'static str, read_to| {
        let conversation = Some(Conversation { read_to, ..Conversation::default() });
        (uid, Row::Conversation { uid: uid.into(), channel: channel.clone(), conversation })
    };
    let messages = [1, 2].map(|seq| ("g", stored(&channel, seq, 0)));
    let restored = Restored::replay([[read_to("ann", 1), read_to("bob", 3)], messages].concat());
    let positions = ["ann", "bob"].map(|uid| {
        let rows = read(&restored.state, NEW.group_of(uid), Read::User(uid.into()));
        let Rows::User(user) = rows else { panic!("{rows:?}") };
        user.conversations.first().unwrap().1.read_to
    });
    assert_eq!(positions, [1, 2]);
}

#[test]
fn arbitrary_imported_id_does_not_exhaust_the_ids() {
    let channel = ChannelId::new("g", 2);
    let ids = (1..).zip([5_000 << ID_TIME_SHIFT, i64::MAX, i64::MIN]);
    let restored = Restored::replay(ids.map(|(seq, id)| ("g", stored(&channel, seq, id))));
    assert_eq!(restored.regrouped.id_time_ms, MESSAGE_EPOCH_MS + 5_000);
}

#[test]
fn unfinished_restore_blocks_a_node_but_not_another_attempt() {
    let dir = small_dir();
    let leftover = dir.path().join("restore.tmp/state/leftover");
    fs::create_dir_all(&leftover).unwrap();
    let open = || DataDir::open(dir.path(), NodeId(1), NEW);
    assert!(matches!(open(), Err(DirError::UnfinishedRestore { .. })));
    let restore = begin(dir.path()).unwrap();
    assert!(!leftover.exists());
    assert!(matches!(begin(dir.path()), Err(RestoreError::Dir(DirError::InUse { .. }))));
    drop(restore);
    assert!(matches!(open(), Err(DirError::UnfinishedRestore { .. })));
    let (rows, _) = begin(dir.path()).unwrap().regroup().unwrap();
    rows.commit(BTreeMap::new(), &RebuildPlan::default()).unwrap();
    assert!(!dir.path().join("restore.tmp").exists());
    open().unwrap();
    assert!(matches!(begin(dir.path()), Err(RestoreError::Dir(DirError::NotEmpty { .. }))));
}
