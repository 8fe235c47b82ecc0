//! Authentication and authorization of the client API's requests.

mod authentication;
mod changes;
mod reads;
mod unread;

use jindou_core::{
    model::{
        channel_info::{Flag, List, ListChange},
        id::ChannelId,
    },
    request::{Credentials, Denial, Failure, Principal, Reply, Request, Target},
    settings::Settings,
};

use crate::{nodes::Nodes, world::World};

const FORBIDDEN: Reply = Reply::Denied(Denial::Forbidden);
const EDIT_MS: u64 = 60_000;
const RECALL_MS: u64 = 10_000;

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

fn user(uid: &str) -> Principal {
    let (edit_window_ms, recall_window_ms) = (EDIT_MS, RECALL_MS);
    Principal { uid: uid.into(), send_ban: false, edit_window_ms, recall_window_ms }
}

fn by(uid: &str, request: Request) -> Request {
    user(uid).authorize(request).unwrap()
}

fn change_list(channel: ChannelId, list: List, change: ListChange, uid: &str) -> Request {
    Request::ChangeList { channel, list, change, uids: vec![uid.into()] }
}

fn remove(uid: &str) -> Request {
    change_list(group(), List::Members, ListChange::Remove, uid)
}

fn set_flag(world: &mut World, channel: ChannelId, flag: Flag, value: bool) {
    let id = channel.id.clone();
    assert_eq!(world.request_wait(&id, Request::SetFlag { channel, flag, value }), Reply::Done);
}

/// A node whose cache is too small for the members of a [`create_large`] channel.
fn small_cache() -> World {
    let settings =
        Settings { shard_count: 1, raft_group_count: 8, ..crate::settings_without_tokens() };
    World::with(Settings { cache_size_max: 16 << 10, ..settings })
}

/// Creates a channel with the members `m0` to `m199`.
fn create_large(world: &mut World, channel: &ChannelId) {
    let members = (0..200).map(|n| format!("m{n}").into()).collect();
    let create =
        Request::WriteChannel { channel: channel.clone(), info: None, reset: true, members };
    assert_eq!(world.request_wait(&channel.id, create), Reply::Done);
}
