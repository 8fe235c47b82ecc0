//! G10: compares conversations with a reference model after every operation.

use std::collections::BTreeMap;

use crate::world::{Client, World};
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, Name},
    },
    request::{Reply, Request},
};
use jindou_model::conversations::Model;
use proptest::prelude::*;

const USERS: [&str; 3] = ["ann", "bob", "eve"];

#[derive(Clone, Debug)]
enum Op {
    /// A user writes to the group.
    Group(usize),
    /// A user writes to another.
    Person(usize, usize),
    /// A user has read the group up to `last - n`.
    Read(usize, u64),
    /// A user deletes the group's conversation.
    Delete(usize),
    Remove(usize),
    Add(usize),
    /// A user becomes the only member.
    Reset(usize),
    Deny(usize),
    Undeny(usize),
    Restart,
}

fn op() -> impl Strategy<Value = Op> {
    let user = 0..USERS.len();
    prop_oneof![
        6 => user.clone().prop_map(Op::Group),
        3 => (user.clone(), user.clone()).prop_map(|(a, b)| Op::Person(a, b)),
        4 => (user.clone(), 0..4u64).prop_map(|(u, n)| Op::Read(u, n)),
        1 => user.clone().prop_map(Op::Delete),
        1 => user.clone().prop_map(Op::Remove),
        2 => user.clone().prop_map(Op::Add),
        1 => user.clone().prop_map(Op::Reset),
        1 => user.clone().prop_map(Op::Deny),
        1 => user.prop_map(Op::Undeny),
        1 => Just(Op::Restart),
    ]
}

fn clients(world: &mut World) -> Vec<Client> {
    USERS.iter().map(|uid| world.connect(uid)).collect()
}

fn change(world: &mut World, group: &ChannelId, how: (List, ListChange), uid: &str) {
    let ((list, change), uids) = (how, vec![uid.into()]);
    let request = Request::ChangeList { channel: group.clone(), list, change, uids };
    assert!(matches!(world.request_wait(&group.id, request), Reply::Done));
}

fn check(shards: u16, ops: &[Op]) {
    let mut world = World::new(shards);
    let mut clients_now = clients(&mut world);
    let mut model = Model::default();
    let group = ChannelId::new("g", 2);
    world.create_group("g", &USERS);
    USERS.iter().for_each(|uid| model.add(uid, &group));
    for (number, op) in ops.iter().enumerate() {
        let number = number.to_string();
        match op {
            Op::Group(user) => {
                let is_accepted = model.accepts(USERS[*user], &group);
                let (code, seq, _) = world.send_wait(clients_now[*user], "g", 2, &number);
                assert_eq!(code == 1, is_accepted);
                if is_accepted {
                    assert_eq!(seq, model.send(USERS[*user], &group, &number));
                }
            }
            Op::Person(from, to) => {
                let (from_uid, to_uid) = (USERS[*from], USERS[*to]);
                let id = jindou_core::model::id::person_channel(from_uid, to_uid);
                let channel = ChannelId::new(id, 1);
                let seq = model.send(from_uid, &channel, &number);
                assert_eq!(world.send_wait(clients_now[*from], to_uid, 1, &number).1, seq);
            }
            Op::Read(user, back) => {
                let uid: Name = USERS[*user].into();
                let seq = model.last(&group).saturating_sub(*back);
                let request = Request::ReadTo { uid: uid.clone(), channel: group.clone(), seq };
                assert!(matches!(world.request_wait(&uid, request), Reply::Done));
                model.read_to(&uid, &group, seq);
            }
            Op::Delete(user) => {
                let uid: Name = USERS[*user].into();
                let seq = model.last(&group);
                let request =
                    Request::DeleteConversation { uid: uid.clone(), channel: group.clone(), seq };
                assert!(matches!(world.request_wait(&uid, request), Reply::Done));
                model.delete(&uid, &group, seq);
            }
            Op::Remove(user) => {
                change(&mut world, &group, (List::Members, ListChange::Remove), USERS[*user]);
                model.remove(USERS[*user], &group);
            }
            Op::Add(user) => {
                change(&mut world, &group, (List::Members, ListChange::Add), USERS[*user]);
                model.add(USERS[*user], &group);
            }
            Op::Reset(user) => {
                change(&mut world, &group, (List::Members, ListChange::Set), USERS[*user]);
                model.reset(USERS[*user], &group);
            }
            Op::Deny(user) => {
                change(&mut world, &group, (List::Deny, ListChange::Add), USERS[*user]);
                model.deny(USERS[*user], &group);
            }
            Op::Undeny(user) => {
                change(&mut world, &group, (List::Deny, ListChange::Remove), USERS[*user]);
                model.undeny(USERS[*user], &group);
            }
            Op::Restart => {
                world.restart();
                clients_now = clients(&mut world);
            }
        }
        let real: BTreeMap<(Name, ChannelId), (u64, u64)> = world
            .store()
            .conversations()
            .iter()
            .filter(|(_, row)| !row.has_left())
            .map(|(key, row)| (key.clone(), (row.read_to, row.deleted_to)))
            .collect();
        assert_eq!(real, model.rows(), "after {op:?}");
        for (_, channel) in real.keys() {
            assert_eq!(world.store().last_seq(channel), model.last(channel));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn conversations_match_model(
        shards in 1..4u16,
        ops in prop::collection::vec(op(), 1..60),
    ) {
        check(shards, &ops);
    }
}
