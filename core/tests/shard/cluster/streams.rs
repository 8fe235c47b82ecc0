//! Stream guarantees for readers and online clients through failovers and restarts
//! (docs/develop/streams.md).

use crate::{
    nodes::{Client, Nodes},
    world::api_message,
};
use jindou_core::{
    effect::Event,
    entry::StreamClaim,
    model::{
        change::{Change, Operation, Policy},
        channel_info::{List, ListChange},
        content_epoch::{next_epoch, seq_offset},
        id::{ChannelId, Name, RaftGroupId, person_channel},
        message::setting,
        stream::{EventAction, StreamError, StreamEvent, StreamKey, StreamView, SubstreamStatus},
    },
    request::{ApiSend, Failure, Reply, Request, RequestToken, Target},
};
use serde_json::Value;

/// Three replicas with different shard counts, and a node without replicas.
fn four_nodes() -> Nodes {
    Nodes::new(&[2, 1, 3, 2], 3, 8)
}

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

fn event(channel: &ChannelId, id: &str, action: EventAction) -> Request {
    let kind = if action.is_delta() { "stream.delta" } else { "stream.close" };
    let payload = match &action {
        EventAction::Append(text) => format!("{{\"delta\":\"{text}\"}}"),
        EventAction::Replace
        | EventAction::Snapshot
        | EventAction::End { .. }
        | EventAction::Note => "{}".to_owned(),
    };
    Request::StreamEvent(Box::new(StreamEvent {
        stream: StreamKey::new(channel.clone(), "c"),
        display_channel_id: "g".into(),
        from: "".into(),
        message_id: 0,
        event_id: id.into(),
        kind: kind.into(),
        substream: "main".into(),
        visibility: "".into(),
        occurred_ms: 0,
        payload: payload.into(),
        action,
        claimed: true,
    }))
}

fn delta(channel: &ChannelId, id: &str) -> Request {
    event(channel, id, EventAction::Append(format!("{id} ").into()))
}

fn close() -> EventAction {
    EventAction::End {
        status: SubstreamStatus::Closed,
        snapshot: None,
        end_reason: 0,
        error: "".into(),
    }
}

/// Sends the message to which events are appended.
fn anchor(nodes: &mut Nodes, channel: &ChannelId) {
    let send =
        ApiSend { setting: setting::STREAM, ..api_message(channel.clone(), "bot", "c", "{}") };
    let reply = nodes.request_wait(3, &channel.id, Request::Send(Box::new(send)));
    assert!(matches!(reply, Reply::Sent { seq: 1, .. }), "{reply:?}");
}

/// Reads the stream.
fn view(nodes: &mut Nodes, channel: &ChannelId) -> StreamView {
    let streams = vec![StreamKey::new(channel.clone(), "c")];
    let raft_group = nodes.raft_group_of(&channel.id);
    let token = nodes.request(3, Target::RaftGroup(raft_group), Request::Streams { streams });
    nodes.run();
    let Some(Reply::Streams(views)) = nodes.take_reply(token).map(|reply| reply.unpack().0) else {
        panic!("no streams")
    };
    views.into_iter().next().expect("one")
}

fn text(nodes: &mut Nodes, channel: &ChannelId) -> String {
    view(nodes, channel)
        .substreams
        .first()
        .map_or_else(String::new, |substream| substream.text.clone())
}

/// The deltas pushed to a client, in order. Each event must continue where the previous one ended.
fn pushed_text(nodes: &mut Nodes, client: Client) -> String {
    let (mut text, mut start) = (String::new(), None);
    for object in nodes.take_output(client).into_iter().filter(|object| object["method"] == "event")
    {
        let params = &object["params"];
        let data: Value = serde_json::from_str(params["data"].as_str().unwrap()).unwrap();
        assert_eq!((&data["client_msg_no"], &data["from_uid"]), (&"c".into(), &"bot".into()));
        let offset = data["text_offset"].as_u64().unwrap();
        assert_eq!(offset, *start.get_or_insert(offset) + text.len() as u64);
        text.push_str(data["payload"]["delta"].as_str().unwrap_or(""));
    }
    text
}

fn leader(nodes: &Nodes, raft_group: RaftGroupId) -> usize {
    *nodes.leaders.get(&raft_group).unwrap()
}

fn is_done(reply: Option<Reply>) -> bool {
    matches!(reply, Some(Reply::Event(_)))
}

#[test]
fn stream_reaches_members_on_all_nodes() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann", "bob", "eve", "kim"]);
    let names = ["ann", "bob", "eve", "kim"];
    let clients: Vec<Client> =
        (0..).zip(names).map(|(node, name)| nodes.connect(node, name)).collect();
    anchor(&mut nodes, &group());
    for id in ["1", "2", "3"] {
        let reply = nodes.request_wait(3, "g", delta(&group(), id));
        assert!(is_done(Some(reply)));
    }
    let end = nodes.request_wait(2, "g", event(&group(), "end", close()));
    let Reply::Event(ack) = end else { panic!("{end:?}") };
    assert_eq!((&*ack.status, ack.seq, &*ack.from), ("closed", 1, "bot"));
    for client in clients {
        assert_eq!(pushed_text(&mut nodes, client), "1 2 3 ");
    }
    assert_eq!(text(&mut nodes, &group()), "1 2 3 ");
    let late = nodes.request_wait(1, "g", delta(&group(), "4"));
    assert!(matches!(late, Reply::StreamRejected(StreamError::Closed)), "{late:?}");
    assert!(nodes.replicas_agree());
}

#[test]
fn event_reaches_member_removed_in_same_entry() {
    let mut nodes = Nodes::with(&[1, 2, 1, 2], 3, 8, |s| s.pipeline_latency_percent_max = 0);
    nodes.create_group("g", &["kim"]);
    let kim = nodes.connect(3, "kim");
    anchor(&mut nodes, &group());
    let removal = Request::ChangeList {
        channel: group(),
        list: List::Members,
        change: ListChange::Remove,
        uids: vec!["kim".into()],
    };
    // While the first entry is in flight, later commands are batched into the next.
    nodes.hold_commits = true;
    for request in [delta(&group(), "1"), delta(&group(), "2"), removal, delta(&group(), "3")] {
        nodes.request(3, Target::Id("g".into()), request);
        nodes.run();
    }
    nodes.release_commits();
    nodes.run();
    assert_eq!(text(&mut nodes, &group()), "1 2 3 ");
    assert_eq!(pushed_text(&mut nodes, kim), "1 2 ");
}

#[test]
fn stream_survives_failover() {
    for kill in [false, true] {
        let mut nodes = Nodes::new(&[2, 2, 2, 2], 3, 8);
        nodes.create_group("g", &["ann", "kim"]);
        let raft_group = nodes.raft_group_of("g");
        nodes.lead(raft_group, 0);
        nodes.run();
        let kim = nodes.connect(3, "kim");
        anchor(&mut nodes, &group());
        let mut tokens: Vec<RequestToken> = Vec::new();
        for n in 0..300 {
            tokens.push(nodes.request(3, Target::Id("g".into()), delta(&group(), &n.to_string())));
            nodes.turn(2);
            if n == 100 {
                nodes.lead(raft_group, 1);
            }
            if n == 200 && kill {
                nodes.kill(1);
                nodes.turn(1);
                nodes.transfer_leadership_from(1);
            } else if n == 200 {
                nodes.lead(raft_group, 2);
            }
        }
        nodes.advance(3_000);
        for token in tokens {
            let reply = nodes.take_reply(token);
            assert!(is_done(reply.clone()), "{reply:?}");
        }
        let text = text(&mut nodes, &group());
        let mut deltas: Vec<u32> = text.split_whitespace().map(|n| n.parse().unwrap()).collect();
        deltas.sort_unstable();
        assert_eq!(
            deltas,
            (0..300).collect::<Vec<u32>>(),
            "each delta is applied once despite retries"
        );
        assert!(!nodes.closed.contains(&kim));
        assert_eq!(pushed_text(&mut nodes, kim), text, "pushes follow the stored order");
        assert!(nodes.replicas_agree());
    }
}

#[test]
fn new_leader_pushes_committed_deltas() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["kim"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 1);
    nodes.lead(nodes.raft_group_of("kim"), 1);
    nodes.run();
    let kim = nodes.connect(3, "kim");
    anchor(&mut nodes, &group());
    nodes.request_wait(3, "g", delta(&group(), "1"));
    let second = nodes.request(3, Target::Id("g".into()), delta(&group(), "2"));
    // Wait out the delta batching delay.
    nodes.tick(5);
    let key = StreamKey::new(group(), "c");
    // Stop once the delta is replicated, before the leader delivers it.
    while nodes.view_at(1, &key).substreams.first().is_none_or(|substream| substream.text != "1 2 ")
    {
        nodes.turn(1);
    }
    nodes.kill(1);
    nodes.transfer_leadership_from(1);
    nodes.advance(3_000);
    assert!(is_done(nodes.take_reply(second)));
    assert_eq!(pushed_text(&mut nodes, kim), "1 2 ");
    assert_eq!(text(&mut nodes, &group()), "1 2 ");
    // A backend's retry succeeds without another push.
    assert!(is_done(Some(nodes.request_wait(0, "g", delta(&group(), "2")))));
    assert_eq!(pushed_text(&mut nodes, kim), "");
    assert_eq!(text(&mut nodes, &group()), "1 2 ");
}

/// The first transmission is stored, and the channel is disbanded before the second arrives.
#[test]
fn g5_retransmitted_event_is_not_reported_as_rejected() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["kim"]);
    nodes.lead(nodes.raft_group_of("g"), 0);
    nodes.advance(1_000);
    anchor(&mut nodes, &group());
    nodes.hold_commits = true;
    let token = nodes.request(3, Target::Id("g".into()), delta(&group(), "1"));
    nodes.advance(10);
    nodes.cut(0, 3);
    nodes.release_commits();
    assert_eq!(nodes.request_wait(0, "g", Request::Disband { channel: group() }), Reply::Done);
    nodes.heal(0, 3);
    nodes.advance(1_000);
    assert_eq!(text(&mut nodes, &group()), "1 ");
    assert_eq!(nodes.take_reply(token), Some(Reply::Failed(Failure::Timeout)));
}

/// A client may have seen events that the loss took with it.
#[test]
fn g2_event_seqs_skip_after_a_loss_of_history() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["kim"]);
    anchor(&mut nodes, &group());
    let append = |nodes: &mut Nodes, id, action| {
        let reply = nodes.request_wait(3, "g", event(&group(), id, action));
        let Reply::Event(ack) = reply else { panic!("{reply:?}") };
        ack.seq
    };
    assert_eq!(append(&mut nodes, "1", EventAction::Note), 1);
    let epoch = next_epoch(0, 0);
    (0..4).for_each(|node| nodes.broadcast(node, || Event::ContentEpoch(epoch)));
    let offset = seq_offset(epoch);
    assert_eq!(append(&mut nodes, "2", EventAction::Note), offset + 1);
    assert_eq!(append(&mut nodes, "3", close()), offset + 2);
    nodes.advance(1_000);
    assert!(nodes.replicas_agree());
}

#[test]
fn stream_survives_full_cluster_restart() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["kim"]);
    anchor(&mut nodes, &group());
    let mut want = String::new();
    for n in 0..500 {
        if n % 200 == 150 {
            for node in 0..3 {
                nodes.kill(node);
            }
            for node in 0..3 {
                nodes.start(node);
                nodes.run();
            }
            for raft_group in (0..8).map(RaftGroupId) {
                let node = leader(&nodes, raft_group);
                nodes.lead(raft_group, node);
            }
            nodes.advance(2_000);
        }
        want.push_str(&format!("{n} "));
        assert!(is_done(Some(nodes.request_wait(3, "g", delta(&group(), &n.to_string())))), "{n}");
    }
    assert_eq!(text(&mut nodes, &group()), want);
    let again = nodes.request_wait(3, "g", delta(&group(), "499"));
    assert!(is_done(Some(again)));
    assert_eq!(text(&mut nodes, &group()), want);
    assert!(nodes.replicas_agree());
}

#[test]
fn claim_is_unique_cluster_wide() {
    let mut nodes = four_nodes();
    let channel = ChannelId::new(person_channel("bot", "kim"), 1);
    let claim = |nodes: &mut Nodes, node, channel: &ChannelId, from: &str, replaces| {
        let (client_msg_no, channel): (Name, _) = ("c".into(), channel.clone());
        let from = from.into();
        let claim = StreamClaim { client_msg_no, channel, from, replaces };
        let reply = nodes.request_wait(node, "c", Request::ClaimStream(Box::new(claim)));
        let Reply::StreamClaim(head) = reply else { panic!("{reply:?}") };
        (head.owner, head.from.to_string())
    };
    let mine = (channel.clone(), "bot".to_owned());
    assert_eq!(claim(&mut nodes, 0, &channel, "bot", true), mine);
    assert_eq!(claim(&mut nodes, 3, &group(), "eve", false), mine);
    let owner = leader(&nodes, nodes.raft_group_of("c"));
    nodes.kill(owner);
    nodes.transfer_leadership_from(owner);
    nodes.advance(500);
    let reply = nodes.request_wait(3, "c", Request::ReadClaim { client_msg_no: "c".into() });
    let Reply::StreamClaim(head) = reply else { panic!("{reply:?}") };
    assert_eq!((head.owner, &*head.from), (channel, "bot"));
}

#[test]
fn trimmed_stream_releases_its_own_claim() {
    for (owner, is_kept) in [(group(), false), (ChannelId::new("other", 2), true)] {
        let mut nodes = four_nodes();
        nodes.lead(nodes.raft_group_of("g"), 0);
        nodes.lead(nodes.raft_group_of("c"), 1);
        nodes.advance(1_000);
        let (client_msg_no, from) = ("c".into(), "bot".into());
        let claim = StreamClaim { client_msg_no, channel: owner, from, replaces: true };
        nodes.request_wait(3, "c", Request::ClaimStream(Box::new(claim)));
        anchor(&mut nodes, &group());
        for operation in [
            Operation::Trim { through: 1, dry_run: false },
            Operation::Maintain { cluster: Policy::default(), through: 1 },
        ] {
            let change = Change { channel: group(), actor: "".into(), notify: false, operation };
            let reply = nodes.request_wait(3, "g", Request::Change(Box::new(change)));
            assert!(matches!(&reply, Reply::Changed(result) if result.is_ok()), "{reply:?}");
        }
        assert_eq!(view(&mut nodes, &group()).head.message_id, 0);
        let reply = nodes.request_wait(3, "c", Request::ReadClaim { client_msg_no: "c".into() });
        let Reply::StreamClaim(head) = reply else { panic!("{reply:?}") };
        assert_eq!(head.claimed_ms > 0, is_kept);
        assert!(nodes.replicas_agree());
    }
}

#[test]
fn first_event_requires_claim() {
    let mut nodes = four_nodes();
    let first = |claimed| {
        let Request::StreamEvent(mut event) = delta(&group(), if claimed { "1" } else { "2" })
        else {
            panic!("another request")
        };
        event.claimed = claimed;
        Request::StreamEvent(event)
    };
    let reply = nodes.request_wait(3, "g", first(false));
    assert!(matches!(reply, Reply::StreamRejected(StreamError::Unclaimed)), "{reply:?}");
    assert!(is_done(Some(nodes.request_wait(3, "g", first(true)))));
    assert!(is_done(Some(nodes.request_wait(3, "g", first(false)))));
    let Reply::Event(ack) = nodes.request_wait(3, "g", delta(&group(), "3")) else {
        panic!("rejected")
    };
    assert_eq!(&*ack.from, "____system", "no sender was given");
}

/// The new owner could read the stream in its own message, and remove it by recalling that.
#[test]
fn client_takes_over_no_stream_of_another_sender_or_message() {
    for (uid, (from, message_id), takes_over) in [
        ("ann", ("bot", 0), false),
        ("ann", ("", 0), false),
        // The uid may have had another owner.
        ("bot", ("bot", 7), false),
        ("bot", ("bot", 0), true),
    ] {
        let mut nodes = four_nodes();
        nodes.create_group("g", &["ann", "bot"]);
        let Request::StreamEvent(first) = delta(&group(), "1") else { unreachable!() };
        let first = StreamEvent { from: from.into(), message_id, ..*first };
        let reply = nodes.request_wait(0, "g", Request::StreamEvent(first.into()));
        assert!(matches!(reply, Reply::Event(_)), "{reply:?}");

        let client = nodes.connect(3, uid);
        let params = serde_json::json!({"channelId": "g", "channelType": 2, "clientMsgNo": "c",
                                        "payload": "aGk=", "setting": {"stream": true}});
        nodes.write(client, &serde_json::json!({"method": "send", "id": "1", "params": params}));
        nodes.advance(1_000);

        let read = Request::Messages {
            channel: group(),
            first: 1,
            last: 9,
            count_max: 9,
            from_start: true,
        };
        let Reply::Messages(messages) = nodes.request_wait(0, "g", read) else { panic!() };
        assert_eq!(messages[0].is_stream(), takes_over, "{uid} after {from:?}");
        let streams = vec![StreamKey::new(group(), "c")];
        let Reply::Streams(views) =
            nodes.request_wait(0, "g", Request::Streams { streams }).unpack().0
        else {
            panic!()
        };
        assert_eq!(views[0].head.message_id == messages[0].id, takes_over);
        assert!(nodes.replicas_agree());
    }
}
