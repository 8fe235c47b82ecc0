//! Generates the requests of the client API and of search from fuzzer input.

use jindou_core::{
    model::{
        change::Query,
        id::{ChannelId, Name},
        search::{FieldQuery, Search, SearchFilter, SearchRange},
    },
    request::{Credentials, Principal, Proof, Request},
};

use crate::fuzz::{input::Input, values::some};

/// Sometimes makes it a user's request, if a user may make it.
pub(crate) fn maybe_authorized(input: &mut Input<'_>, request: Request) -> Request {
    if !input.bit() {
        return request;
    }
    let principal = Principal {
        uid: input.name(),
        send_ban: input.byte() >= 0xf0,
        edit_window_ms: input.number().saturating_mul(1_000),
        recall_window_ms: input.number().saturating_mul(1_000),
    };
    principal.authorize(request.clone()).unwrap_or(request)
}

pub(crate) fn authenticate(input: &mut Input<'_>, uid: Name) -> Request {
    let proof = if input.bit() {
        Proof::Token { token: input.name(), requires_flag_claim: input.bit() }
    } else {
        Proof::Jwt { issued_ms: input.bit().then(|| input.number().cast_signed()) }
    };
    Request::Authenticate(Box::new(Credentials { uid, device_flag: input.byte() % 4, proof }))
}

/// A search of this channel and of others, which may belong to another Raft group.
pub(crate) fn search(input: &mut Input<'_>, channel: ChannelId, raft_group_count: u16) -> Request {
    let raft_group = channel.raft_group(raft_group_count);
    let mut ranges = vec![range(input, channel)];
    ranges.extend(some(input, |input| {
        let other = input.channel();
        range(input, other)
    }));
    let filter = if input.bit() { filter(input) } else { SearchFilter::default() };
    let search = Search { raft_group, reader: input.name(), filter, ranges };
    Request::Query(Box::new(Query::Search(Box::new(search))))
}

fn range(input: &mut Input<'_>, channel: ChannelId) -> SearchRange {
    let [last, count_max, size_max, matches_max] = [(); 4].map(|()| input.number());
    SearchRange { channel, last, count_max, size_max, matches_max }
}

fn filter(input: &mut Input<'_>) -> SearchFilter {
    SearchFilter {
        fields: some(input, |input| FieldQuery {
            path: input.name().to_string(),
            query: input.name().to_string(),
        }),
        types: some(input, |input| input.number().cast_signed()),
        from: input.name().to_string(),
        topic: input.name().to_string(),
        start_time: input.number().cast_signed(),
        end_time: input.number().cast_signed(),
    }
}
