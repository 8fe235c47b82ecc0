//! The lane and its twin in memory answer alike, whatever they are asked.

use std::collections::BTreeSet;

use bytes::Bytes;
use jindou_core::{
    id::{ChannelId, SlotId},
    position::CommandPosition,
    row::{Read, Row},
};
use proptest::prelude::*;

use super::{
    persist, small_lane,
    snapshots::{chunks, hash, install},
};
use crate::{
    MemoryState, StateStorage,
    testing::{any_read, any_row},
    tests::{Client, small_dir},
};

#[derive(Clone, Debug)]
enum Op {
    Persist(u16, Vec<Row>),
    Read(u16, Read),
    Open(u16),
    Hash(u16),
    /// Keeps the chunks of a slot.
    Save(u16),
    /// Installs the chunks that were kept last.
    Install,
    Sync,
    Settle,
    Reopen,
}

fn any_op() -> impl Strategy<Value = Op> {
    let slot = || 0u16..3;
    prop_oneof![
        20 => (slot(), prop::collection::vec(any_row(), 0..8))
            .prop_map(|(slot, rows)| Op::Persist(slot, rows)),
        12 => (slot(), any_read()).prop_map(|(slot, read)| Op::Read(slot, read)),
        2 => slot().prop_map(Op::Open),
        2 => slot().prop_map(Op::Hash),
        1 => slot().prop_map(Op::Save),
        1 => Just(Op::Install),
        1 => Just(Op::Sync),
        3 => Just(Op::Settle),
        1 => Just(Op::Reopen),
    ]
}

/// Sends the same requests to both and compares every answer.
fn check(ops: Vec<Op>) {
    let dir = small_dir();
    let mut lane = Some(small_lane(dir.path()));
    let twin = MemoryState::new();
    let clients = [Client::new(), Client::new()];
    let mut index = 0;
    let mut stored = BTreeSet::new();
    let mut saved: Option<(SlotId, Vec<Bytes>)> = None;
    for op in ops {
        let states: [&dyn StateStorage; 2] = [lane.as_ref().unwrap(), &twin];
        let settle = || {
            let [a, b] = clients.each_ref().map(Client::settle);
            assert_eq!(format!("{a:?}"), format!("{b:?}"));
        };
        let each = |request: &dyn Fn(&dyn StateStorage, &Client)| {
            for (state, client) in states.iter().zip(&clients) {
                request(*state, client);
            }
        };
        match op {
            Op::Persist(slot, mut rows) => {
                let slot = SlotId(slot);
                // Messages are never rewritten.
                rows.retain(|row| match row {
                    Row::Message(m) => stored.insert((slot, m.channel.clone(), m.seq)),
                    _ => true,
                });
                index += 1;
                let persist = persist(slot, index, rows);
                each(&|state, client| state.persist(persist.clone(), &client.sender));
            }
            Op::Read(slot, read) => {
                each(&|state, client| state.read(SlotId(slot), read.clone(), client.done()));
            }
            Op::Open(slot) => each(&|state, client| state.open_slot(SlotId(slot), client.done())),
            Op::Hash(slot) => each(&|state, client| state.hash(SlotId(slot), client.done())),
            Op::Save(slot) => {
                settle();
                let slot = SlotId(slot);
                let chunk_lists = [0, 1].map(|i| chunks(states[i], &clients[i], slot));
                assert_eq!(chunk_lists[0], chunk_lists[1]);
                saved = chunk_lists.into_iter().next().map(|chunks| (slot, chunks));
            }
            Op::Install => {
                settle();
                if let Some((slot, chunks)) = &saved {
                    each(&|state, client| {
                        install(state, client, *slot, chunks).unwrap();
                    });
                    let hashes = [0, 1].map(|i| hash(states[i], &clients[i], *slot));
                    assert_eq!(hashes[0], hashes[1]);
                }
            }
            Op::Sync => {
                settle();
                // What it reports depends on the syncs that the lane made by itself.
                each(&|state, client| state.sync(client.done()));
                let _ = clients.each_ref().map(Client::settle);
            }
            Op::Settle => settle(),
            Op::Reopen => {
                settle();
                lane = None;
                lane = lane.or_else(|| Some(small_lane(dir.path())));
            }
        }
    }
    let lane = lane.unwrap();
    for slot in (0..3).map(SlotId) {
        let _ = clients.each_ref().map(Client::settle);
        assert_eq!(hash(&lane, &clients[0], slot), hash(&twin, &clients[1], slot));
    }
}

#[test]
fn positions_of_devices_come_in_one_order() {
    let position = |device_id: &str, id: &str, kind| Row::CommandPosition {
        uid: "ann".into(),
        device_id: device_id.into(),
        channel: ChannelId::new(id, kind),
        position: Some(CommandPosition::default()),
    };
    let rows = vec![
        position("phone", "bob", 1),
        position("an old tablet", "bob", 1),
        position("web", "team", 2),
        position("web", "bob", 1),
        position("web", "ann", 1),
    ];
    check(vec![Op::Persist(0, rows), Op::Read(0, Read::User("ann".into())), Op::Settle]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn the_lane_answers_as_its_twin(ops in prop::collection::vec(any_op(), 1..100)) {
        check(ops);
    }
}
