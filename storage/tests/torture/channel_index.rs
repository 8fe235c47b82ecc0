//! Channels that are written in turn, so that the answers of the channel index follow from the
//! applied position. Snapshot installs restart its backfill.

use jindou_core::model::{
    change::{ChangeTime, ChannelScan, Page, Policy, Query},
    id::{ChannelId, Name, RaftGroupId},
    message::Message,
    row::{Read, Row, Rows},
    scan::{MessageFilter, Scan, ScanQuery, ScanRows},
};
use jindou_storage::{Outcome, StateStorage, wait};

/// Entries per message.
const SEND_EVERY: u64 = 4;
const CHANNEL_COUNT: u64 = 70;
/// No other channel has it.
const KIND: u8 = 9;

/// The channel, seq and ID of the `n`th message.
fn position(n: u64) -> (ChannelId, u64, i64) {
    let channel = ChannelId::new(format!("{:02}", n % CHANNEL_COUNT), KIND);
    (channel, n / CHANNEL_COUNT + 1, (n + 1).cast_signed() << 32)
}

fn sender(n: u64) -> Name {
    format!("sender-{n}").into()
}

pub(crate) fn rows(index: u64) -> Vec<Row> {
    if !index.is_multiple_of(SEND_EVERY) {
        return Vec::new();
    }
    let n = index / SEND_EVERY - 1;
    let (channel, seq, id) = position(n);
    let message = Message::outline(&channel, seq, id, 1);
    vec![Row::Message(message), Row::Sent { channel, uid: sender(n), seq }]
}

pub(crate) fn check(state: &dyn StateStorage, raft_group: RaftGroupId, applied: u64) {
    let count = applied / SEND_EVERY;
    let read = |read| match wait(|done| state.read(raft_group, read, done)).unwrap() {
        Outcome::Rows(rows) => rows,
        other => panic!("{other:?}"),
    };
    let query = |query: Query| match read(Read::Query(
        query.into(),
        ChangeTime { now_ms: 0, quorum_ms: 0 },
    )) {
        Rows::Page(page) => page.unwrap(),
        other => panic!("{other:?}"),
    };
    let scan = || ChannelScan { raft_group, after: Some(ChannelId::new("", KIND)) };

    for n in (0..count).rev().step_by(7).take(20).chain((count > 0).then_some(0)) {
        let Page::Traces { traces, .. } =
            query(Query::Traces { scan: scan(), uids: vec![sender(n)] })
        else {
            panic!("no traces");
        };
        let channels = traces.into_iter().map(|trace| trace.channel);
        assert!(channels.eq([position(n).0]), "{raft_group} at {applied}: traces of {n}");
    }

    // Only the channels of the unfinished round have more.
    if let max_count @ 1.. = count / CHANNEL_COUNT {
        let cluster = Policy { max_age: 0, max_count };
        let Page::Due { channels, .. } = query(Query::Due { scan: scan(), cluster }) else {
            panic!("no due channels");
        };
        let expected = (0..count % CHANNEL_COUNT).map(|n| position(n).0);
        let channels = channels.into_iter().map(|due| due.channel);
        assert!(channels.eq(expected), "{raft_group} at {applied}: due channels");
    }

    let (above, filter) = (i64::from(u32::MAX), MessageFilter::default());
    let query = ScanQuery::Messages { above, below: i64::MAX, newest_first: true, filter };
    let newest = read(Read::Scan(Scan { raft_group, query, after: None, count_max: 3 }.into()));
    let Rows::Scanned(page) = newest else { panic!("{newest:?}") };
    let ScanRows::Messages(messages) = page.rows else { panic!("no messages") };
    let expected = (0..count).rev().take(3).map(|n| position(n).2);
    assert!(messages.iter().map(|m| m.id).eq(expected), "{raft_group} at {applied}: newest");
}
