//! Generates message changes, their queries and their patches from fuzzer input.

use jindou_core::{
    entry::Command,
    model::{
        change::{
            Change, ChangeError, ChangeEvent, ChangeKind, Changed, Feed, HistoryState,
            MembersQuery, MutedQuery, Operation, Patch, Policy, Query, SettingsUpdate,
        },
        id::ChannelId,
    },
    request::Request,
};

use crate::fuzz::{input::Input, values::some};

fn policy(input: &mut Input<'_>) -> Policy {
    Policy { max_age: input.number(), max_count: input.number() }
}

/// A change or query that concerns this message.
pub(crate) fn request(input: &mut Input<'_>, channel: ChannelId, id: i64) -> Request {
    let (actor, ids) = (input.name(), vec![id]);
    let operation = match input.byte() % 18 {
        0 => Operation::Edit {
            id,
            request_id: input.name().to_string(),
            expected_version: input.number() % 2,
            payload: input.bytes().to_vec().into(),
        },
        1 => Operation::Revoke { ids },
        2 => Operation::Delete { ids, for_all: input.bit() },
        3 => Operation::React { id, emoji: input.name().to_string() },
        4 => Operation::Pin { id, is_pinned: input.bit() },
        5 => Operation::MarkRead { ids },
        6 => Operation::Clear { through: input.number() },
        7 => Operation::Trim { through: input.number(), dry_run: input.bit() },
        8 => Operation::SetPolicy(input.bit().then(|| policy(input))),
        9 => Operation::Maintain { cluster: policy(input), through: input.number() },
        10 => Operation::Erase { keep_messages: input.bit(), after: input.number() % 2 },
        11 => return Request::Query(Box::new(Query::Receipt { channel, id })),
        12 => Operation::Configure(Box::new(SettingsUpdate {
            is_muted: input.bit().then(|| input.bit()),
            is_pinned: input.bit().then(|| input.bit()),
            data: input.bit().then(|| input.name().to_string()),
        })),
        13 => {
            let query = MembersQuery { channel, after: actor, limit: input.byte().into() };
            return Request::Query(Box::new(Query::Members(Box::new(query))));
        }
        14 => {
            let query = MutedQuery { channel, first: actor, last: input.name() };
            return Request::Query(Box::new(Query::Muted(Box::new(query))));
        }
        15 => return Request::Typing { channel, uid: actor },
        _ => {
            let (after, limit) = (input.number() % 4, input.byte().into());
            let feeds = [Query::Updates, Query::Extras, Query::Reactions, Query::Pins];
            let query = feeds[usize::from(input.byte()) % feeds.len()];
            return Request::Query(Box::new(query(Feed { channel, reader: actor, after, limit })));
        }
    };
    Request::Change(Box::new(Change { channel, actor, notify: input.bit(), operation }))
}

pub(crate) fn command(input: &mut Input<'_>) -> Command {
    let results = some(input, |input| {
        let step = input.bit().then(|| Changed::Step { next: Some(input.number()) });
        ([input.byte(); 16], step.ok_or(ChangeError::NotFound))
    });
    Command::Patch { patch: input.bit().then(|| Box::new(patch(input))), results }
}

fn patch(input: &mut Input<'_>) -> Patch {
    let stream = |input: &mut Input<'_>| (input.name(), input.number().cast_signed());
    Patch {
        channel: input.channel(),
        expected_counter: input.number(),
        state: HistoryState {
            floor: input.number(),
            policy: input.bit().then(|| policy(input)),
            ..HistoryState::default()
        },
        messages: Vec::new(),
        extras: some(input, |input| {
            (input.bytes().to_vec().into(), input.bit().then(|| input.bytes().to_vec().into()))
        }),
        closed_streams: some(input, stream),
        deleted_streams: some(input, stream),
        events: some(input, |input| ChangeEvent {
            kind: if input.bit() { ChangeKind::Edit } else { ChangeKind::Trim },
            actor: input.name(),
            notify: input.bit(),
            message_id: input.number().cast_signed(),
            seq: input.number(),
            version: input.number(),
            counter: input.number(),
        }),
        has_webhook: input.bit(),
    }
}
