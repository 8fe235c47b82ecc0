//! Envelopes round-trip, and malformed input is rejected.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::sync::Arc;

use bytes::Bytes;
use jindou_core::{
    entry::{ConversationAction, ConversationChange, DeviceAction, DeviceChange, StreamClaim},
    model::{
        channel_info::{ChannelInfo, List, ListChange},
        command_position::CommandPosition,
        id::{ChannelId, ConnId, Name, NodeId, RaftGroupId, SessionAddr, ShardAddr, ShardId},
        message::Message,
        room::Credential,
        row::{Conversation, Summary, SummaryQuery, UnreadRange},
        scan::{MessageFilter, Scan, ScanPage, ScanQuery, ScanRows},
        stream::{
            EventAck, EventAction, SnapshotSource, StreamError, StreamEvent, StreamHead, StreamKey,
            StreamView, Substream, SubstreamStatus, SubstreamView,
        },
    },
    peer::{
        envelope::{
            AnnouncedSession, BatchContent, DedupeHeadroom, Envelope, Epoch, EventPosition, Except,
            JoinBatch, JoinVerdict, Joiner, JwtLogin, Login, MemberDelta, Multicast, Origin, Part,
            Receipt, RemoteLookup, RoomBatch, RoomEvent, RoomWatch, SendOutcome, SendTask,
            SetVersion, ShardRequest, ShardResponse, TimedRequest,
        },
        link,
    },
    protocol::reason_code::Code,
    request::{
        ApiSend, ChannelErasureStep, ClusterWrite, ConnectionInfo, Failure, OnlineItem, Removal,
        Reply, Request, RequestToken, ShardMetrics, Traffic,
    },
};
use proptest::prelude::*;

/// Generated values for the variants' fields.
#[derive(Clone, Debug)]
struct Sample {
    name: Name,
    names: Vec<Name>,
    payload: Bytes,
    number: u64,
    small: u16,
    flag: bool,
}

fn any_sample() -> impl Strategy<Value = Sample> {
    let names = prop::collection::vec(".{0,24}", 0..5);
    let payload = prop::collection::vec(any::<u8>(), 0..2_000);
    (".{0,40}", names, payload, any::<u64>(), any::<u16>(), any::<bool>()).prop_map(
        |(name, names, payload, number, small, flag)| Sample {
            name: name.into(),
            names: names.into_iter().map(Name::from).collect(),
            payload: payload.into(),
            number,
            small,
            flag,
        },
    )
}

impl Sample {
    fn channel(&self) -> ChannelId {
        ChannelId::new(self.name.clone(), self.small.to_le_bytes()[0])
    }

    fn raft_group(&self) -> RaftGroupId {
        RaftGroupId(self.small)
    }

    fn shard(&self) -> ShardAddr {
        ShardAddr { node: NodeId(self.number), shard: ShardId(self.small) }
    }

    fn session(&self) -> SessionAddr {
        SessionAddr { node: NodeId(self.number), conn: ConnId(self.number / 3) }
    }

    fn except(&self) -> Except {
        match self.small % 4 {
            0 => Except::None,
            1 => Except::Sender(self.session()),
            2 => Except::Outside { ms: self.time(), node: NodeId(self.number) },
            _ => Except::Since { ms: self.time(), sender: None },
        }
    }

    fn some<T>(&self, value: T) -> Option<T> {
        self.flag.then_some(value)
    }

    fn epoch(&self) -> Epoch {
        Epoch { incarnation: self.number, count: u32::from(self.small) }
    }

    fn time(&self) -> i64 {
        i64::from_le_bytes(self.number.to_le_bytes())
    }

    fn message(&self) -> Message {
        Message {
            id: self.time(),
            seq: self.number,
            channel: self.channel(),
            from: self.name.clone(),
            client_msg_no: "n".into(),
            flags: 3,
            setting: 9,
            expire: 7,
            timestamp: self.time(),
            topic: self.name.clone().into(),
            stream_no: "".into(),
            display_channel_id: self.some(self.name.clone()),
            revision: None,
            payload: self.payload.clone(),
        }
    }

    fn info(&self) -> ChannelInfo {
        ChannelInfo { large: self.flag, send_ban: !self.flag, ..ChannelInfo::default() }
    }

    fn traffic(&self) -> Traffic {
        Traffic { messages_in: self.number, bytes_out: 5, ..Traffic::default() }
    }

    fn parts(&self) -> Vec<Part> {
        vec![
            Part { raft_group: self.raft_group(), uids: self.names.clone().into() },
            Part { raft_group: RaftGroupId(1), uids: Vec::new().into() },
        ]
    }

    fn contents(&self) -> Vec<BatchContent> {
        let (message, except) = (Arc::new(self.message()), self.except());
        let (conn, text) = (ConnId(self.number), self.some(self.name.clone()));
        let (raft_group, channel, id) = (self.raft_group(), self.channel(), self.number);
        let set = SetVersion { raft_group, version: self.number };
        let (added, removed) = (self.names.clone(), vec![self.name.clone()]);
        let multicast = Arc::new(Multicast {
            message: message.clone(),
            parts: self.parts().into(),
            sets: vec![set],
            origin: ShardAddr { node: NodeId(id), shard: ShardId(3) },
            nodes: vec![NodeId(id); 3],
            unix_ms: self.time(),
        });
        vec![
            BatchContent::Multicast { multicast, except },
            BatchContent::BulkPush { message: message.clone(), conns: [conn; 3].into() },
            BatchContent::Members(Box::new(MemberDelta {
                channel: channel.clone(),
                raft_group,
                added,
                removed,
            })),
            BatchContent::EvictMembers { channels: vec![channel.clone()] },
            BatchContent::DeliverCached { message: message.clone(), sets: vec![set], except },
            BatchContent::FindOnlineCached { id, channel, set },
            BatchContent::Deliver { message: message.clone(), parts: self.parts().into(), except },
            BatchContent::FanOut { message: message.clone(), base: self.channel(), except },
            BatchContent::Push { message, conns: vec![conn; usize::from(self.small % 9)].into() },
            BatchContent::Kick { conn, text },
            BatchContent::CloseSessions {
                conns: vec![conn; 2],
                raft_groups: vec![self.raft_group()],
            },
            BatchContent::SendBan { conn, banned: self.flag },
            BatchContent::DeviceRegistered { conn },
        ]
    }

    fn room_contents(&self) -> impl Iterator<Item = BatchContent> {
        let (message, number, uids) = (Arc::new(self.message()), self.number, self.names.clone());
        let verdicts = [JoinVerdict::Viewer, JoinVerdict::Member, JoinVerdict::Rejected(Code::Ban)];
        let events = [
            RoomEvent::Subscribed { kick_count: 1, last_seq: number },
            RoomEvent::Joined { number, verdicts: self.some(verdicts.into()), backlog: 50 },
            RoomEvent::Backlog(vec![message.clone()]),
            RoomEvent::Message {
                message,
                sender: self.some(self.session()),
                is_skippable: self.flag,
            },
            RoomEvent::Members { is_reset: self.flag, added: uids.clone(), removed: Vec::new() },
            RoomEvent::Kicked { kick_count: number, uids },
            RoomEvent::Count(7),
            RoomEvent::Closed,
            RoomEvent::UserViews(vec![jindou_core::model::row::UserView {
                uid: self.name.clone(),
                floor: 1,
                hidden: vec![number],
            }]),
        ];
        events.into_iter().map(move |event| {
            let (channel, position) = (self.channel(), EventPosition { term: 2, number });
            let (shards, event) = (vec![ShardId(3)], Arc::new(event));
            BatchContent::Room(Box::new(RoomBatch { channel, position, shards, event }))
        })
    }

    fn requests(&self) -> Vec<Request> {
        let (uid, channel, uids) = (self.name.clone(), self.channel(), self.names.clone());
        let seq = self.number;
        let count_max = usize::from(self.small);
        let send = ApiSend {
            channel: channel.clone(),
            display_channel_id: self.some(uid.clone()),
            from: uid.clone(),
            client_msg_no: uid.clone(),
            flags: 1,
            setting: 2,
            expire: 3,
            recipients: self.some(uids.clone()),
            payload: self.payload.clone(),
        };
        let query = SummaryQuery {
            channel: channel.clone(),
            after: seq,
            count_max: usize::MAX,
            read_to: seq,
        };
        let write =
            ClusterWrite { key: "k".into(), value: self.payload.to_vec(), if_absent: self.flag };
        vec![
            Request::WriteChannel {
                channel: channel.clone(),
                info: self.some(self.info()),
                reset: self.flag,
                members: uids.clone(),
            },
            Request::Disband { channel: channel.clone() },
            Request::ChangeList {
                channel: channel.clone(),
                list: List::Allow,
                change: ListChange::Set,
                uids: uids.clone(),
            },
            Request::ReadList { channel: channel.clone(), list: List::Deny },
            Request::ReadInfo { channel: channel.clone() },
            Request::Send(Box::new(send)),
            Request::LastSeq { channel: channel.clone() },
            Request::Messages {
                channel: channel.clone(),
                first: 1,
                last: seq,
                count_max,
                from_start: self.flag,
            },
            Request::Summaries { uid: uid.clone(), items: vec![query.clone()] },
            Request::CachedSummaries { uid: uid.clone(), items: vec![query] },
            Request::Leaders,
            Request::SetToken {
                uid: uid.clone(),
                device_flag: 1,
                device_level: 1,
                token: uid.to_string(),
            },
            Request::QuitDevices { uid: uid.clone(), device_flags: self.payload.to_vec() },
            Request::Online { uids },
            Request::ReadTo { uid: uid.clone(), channel: channel.clone(), seq },
            Request::DeleteConversation { uid: uid.clone(), channel, seq },
            Request::Conversations { uid: uid.clone() },
            Request::Connections,
            Request::CloseConnection { uid: uid.clone(), conn: ConnId(seq), kick: self.flag },
            Request::Metrics,
            Request::WriteClusterKeys { entries: vec![write] },
            Request::ReadClusterKeys { prefix: "node/".into() },
            Request::Scan(Box::new(self.scan())),
            Request::CacheSystemAccounts { add: self.flag, uids: vec![uid.clone()] },
            Request::CommandPositions { uid: uid.clone(), device_id: uid.clone() },
            Request::Unread { uid: uid.clone(), new: self.some((self.channel(), seq)) },
            Request::CacheUnread {
                uid: uid.clone(),
                ends: vec![UnreadRange { channel: self.channel(), last_seq: seq, read_to: 1 }],
            },
            Request::ChangeDevice(Box::new(DeviceChange {
                uid: uid.clone(),
                device_id: uid,
                action: DeviceAction::MarkFetched { positions: vec![(self.channel(), seq)] },
            })),
        ]
        .into_iter()
        .chain(self.stream_requests())
        .collect()
    }

    fn stream_requests(&self) -> Vec<Request> {
        let (text, channel) = (self.name.clone(), self.channel());
        let stream = StreamKey::new(channel.clone(), text.clone());
        let end = EventAction::End {
            status: SubstreamStatus::Error,
            snapshot: self.some(self.payload.clone()),
            end_reason: 1,
            error: text.clone(),
        };
        let actions = [
            EventAction::Append(text.clone()),
            EventAction::Replace,
            EventAction::Snapshot,
            EventAction::Note,
            end,
        ];
        let event = |action| StreamEvent {
            stream: stream.clone(),
            display_channel_id: text.clone(),
            from: text.clone(),
            message_id: self.time(),
            event_id: text.clone(),
            kind: text.clone(),
            substream: text.clone(),
            visibility: text.clone(),
            occurred_ms: self.time(),
            payload: self.payload.clone(),
            action,
            claimed: self.flag,
        };
        let mut requests: Vec<Request> =
            actions.map(|action| Request::StreamEvent(Box::new(event(action)))).into();
        let (client_msg_no, from, replaces) = (text.clone(), text.clone(), self.flag);
        let claim = StreamClaim { client_msg_no, channel, from, replaces };
        requests.push(Request::ClaimStream(Box::new(claim)));
        requests.push(Request::ReadClaim { client_msg_no: text });
        requests.push(Request::Streams { streams: vec![stream] });
        requests
    }

    fn scan(&self) -> Scan {
        let filter = MessageFilter {
            from: self.some(self.name.clone()),
            client_msg_no: None,
            id: self.some(self.time()),
            payload: self.payload.clone(),
        };
        Scan {
            raft_group: RaftGroupId(3),
            query: ScanQuery::Messages {
                above: 1,
                below: self.time(),
                newest_first: self.flag,
                filter,
            },
            after: self.some(self.payload.clone()),
            count_max: 20,
        }
    }

    fn scan_page(&self) -> ScanPage {
        let list = self.names.iter().map(|name| (name.clone(), self.time())).collect();
        ScanPage { rows: ScanRows::List(list), next: self.some(self.payload.clone()) }
    }

    fn replies(&self) -> Vec<Reply> {
        let message = Arc::new(self.message());
        let summary = Summary {
            last_seq: 1,
            own_seq: 2,
            recents: vec![message.clone()],
            ..Summary::default()
        };
        let connection = ConnectionInfo {
            conn: ConnId(self.number),
            uid: self.name.clone(),
            device_id: self.name.clone(),
            device_flag: 1,
            device_level: 0,
            version: 5,
            live: self.flag,
            peer: if self.flag { "[::1]:9" } else { "1.2.3.4:5" }.parse().unwrap(),
            last_activity_ms: self.time(),
            opened_ms: 1,
            traffic: self.traffic(),
        };
        let metrics = ShardMetrics {
            connections: self.number,
            traffic: self.traffic(),
            ..ShardMetrics::default()
        };
        let row = Conversation { read_to: self.number, ..Conversation::default() };
        let online = OnlineItem { uid: self.name.clone(), device_flag: 2 };
        vec![
            Reply::Done,
            Reply::Rejected(Code::Ban),
            Reply::Sent { message_id: self.time(), seq: self.number, code: Code::Success },
            Reply::LastSeq(self.number),
            Reply::Messages(vec![message]),
            Reply::Summaries(vec![summary.clone()]),
            Reply::CachedSummaries(vec![None, Some(summary)]),
            Reply::Leaders(vec![None, Some(self.shard())]),
            Reply::List(self.names.iter().map(|name| (name.clone(), self.time())).collect()),
            Reply::Info(self.some(self.info())),
            Reply::Online(vec![online]),
            Reply::Conversations(vec![(self.channel(), row)]),
            Reply::Connections(vec![connection]),
            Reply::Metrics(Box::new(metrics)),
            Reply::ClusterKeys(vec![(self.name.to_string(), self.payload.clone())]),
            Reply::Failed(Failure::NoLeader),
            Reply::Failed(Failure::TooLarge),
            Reply::Scanned(Box::new(self.scan_page())),
            Reply::CommandPositions(vec![(self.channel(), CommandPosition::at(self.number))]),
            Reply::Unread(self.some(self.number)),
        ]
        .into_iter()
        .chain(self.stream_replies())
        .collect()
    }

    fn stream_replies(&self) -> Vec<Reply> {
        let text = self.name.clone();
        let index = EventAck { seq: self.number, status: text.clone(), from: text.clone() };
        let head =
            StreamHead { from: text.clone(), owner: self.channel(), ..StreamHead::default() };
        let substream = SubstreamView {
            key: text.to_string(),
            state: Substream {
                event_id: text.clone(),
                snapshot: SnapshotSource::Live,
                ..Substream::default()
            },
            text: text.to_string(),
            live: self.payload.clone(),
            stored: self.payload.clone(),
        };
        vec![
            Reply::Event(Box::new(index)),
            Reply::StreamRejected(StreamError::Closed),
            Reply::StreamClaim(Box::new(head.clone())),
            Reply::Streams(vec![StreamView { head, substreams: vec![substream], read_ms: 0 }]),
        ]
    }

    fn shard_requests(&self) -> Vec<ShardRequest> {
        let (sender, receiver) = (self.name.clone(), self.name.clone());
        let login = Login {
            session: self.session(),
            uid: self.name.clone(),
            device_flag: 3,
            device_id: self.name.clone(),
            token: self.name.clone(),
        };
        let mut requests: Vec<ShardRequest> =
            self.requests().into_iter().map(ShardRequest::Api).collect();
        requests
            .push(ShardRequest::JwtLogin(Box::new(JwtLogin { login: login.clone(), level: 1 })));
        requests.push(ShardRequest::Login(login));
        let step = ChannelErasureStep { channel: self.channel(), removal: Removal::Room };
        let request = Request::EraseChannel(Box::new(step));
        let timed = TimedRequest { request, deadline_ms: self.number };
        requests.push(ShardRequest::Timed(Box::new(timed)));
        requests
            .push(ShardRequest::Lookup(RemoteLookup::Person { sender: sender.clone(), receiver }));
        requests
            .push(ShardRequest::Lookup(RemoteLookup::Member { sender, channel: self.channel() }));
        requests
    }

    fn shard_responses(&self) -> Vec<ShardResponse> {
        let (session, uid) = (self.session(), self.name.clone());
        let mut responses: Vec<ShardResponse> =
            self.replies().into_iter().map(ShardResponse::Reply).collect();
        responses.push(ShardResponse::LoginAccepted {
            session,
            uid,
            level: 1,
            send_ban: self.flag,
        });
        responses.push(ShardResponse::Code(Code::AuthFail));
        responses.push(ShardResponse::NotLeader);
        responses.push(ShardResponse::Expired { node: NodeId(1), mono_ms: self.number });
        responses
    }

    /// Every variant.
    fn envelopes(&self) -> Vec<Envelope> {
        let (from, raft_group, epoch, number) =
            (self.shard(), self.raft_group(), self.epoch(), self.number);
        let origins = [
            Origin::Api { token: RequestToken(number) },
            Origin::Session { session: self.session(), client_seq: 1, flags: 2, rpc: 3 },
        ];
        let mut all: Vec<Envelope> = Vec::new();
        for origin in origins {
            let (message, recipients) = (self.message(), self.some(self.names.clone()));
            let trusted = self.flag;
            let task = Arc::new(SendTask {
                message,
                recipients,
                trusted,
                origin,
                from,
                number,
                original: None,
            });
            all.push(Envelope::Send { task, epoch, after: number });
        }
        let done = SendOutcome::Done { message_id: self.time(), seq: 1, code: Code::Success };
        for outcome in [done, SendOutcome::Retry] {
            all.push(Envelope::Sent { raft_group, number, epoch, outcome });
        }
        for request in self.shard_requests() {
            all.push(Envelope::Request { from, id: number, request: Arc::new(request) });
        }
        for response in self.shard_responses() {
            all.push(Envelope::Response { id: number, response: Box::new(response) });
        }
        for content in self.contents().into_iter().chain(self.room_contents()) {
            let receipt = self.some(Receipt { from, epoch, begin: number, number });
            all.push(Envelope::DeliveryBatch { receipt, content });
        }
        let change = ConversationChange {
            uid: self.name.clone(),
            channel: self.channel(),
            action: ConversationAction::ReadTo { read_to: number },
        }
        .into();
        let (source, target, index) = (raft_group, RaftGroupId(3), number);
        let announced = AnnouncedSession {
            uid: self.name.clone(),
            conn: ConnId(number),
            device_flag: 1,
            level: 1,
            device_id: self.name.clone(),
            age_ms: self.time(),
        };
        let joiners = vec![Joiner { uid: self.name.clone(), ticket: Credential("1.a".into()) }];
        all.push(Envelope::RoomWatch(Box::new(RoomWatch {
            from,
            channel: self.channel(),
            feed: number,
            viewers: 1,
            kick_count: 2,
            last_seq: 3,
            joins: self.some(JoinBatch { number, joiners }),
        })));
        all.extend([
            Envelope::SessionClosed { session: self.session(), uid: self.name.clone() },
            Envelope::Delivered { by: from, number, later: vec![number; 2] },
            Envelope::NotOwner { by: from, epoch, number, raft_groups: vec![raft_group; 3] },
            Envelope::Outbox { source, target, index, changes: vec![change] },
            Envelope::OutboxAck { source, target, index },
            Envelope::Leader { raft_group, leader: self.some(NodeId(number)), term: number },
            Envelope::Resumed { from },
            Envelope::NodeOmitted { origin: from, node: NodeId(number) },
            Envelope::WatchClearance { from, id: number },
            Envelope::DedupeShortage { raft_group, headroom: DedupeHeadroom::Scarce(number) },
            Envelope::Clearance { by: from, id: number, nodes: vec![NodeId(number); 2] },
            Envelope::Stalled { by: from, number },
            Envelope::UndeliveredOmitted { raft_group, first: 1, last: number },
            Envelope::Credit { by: from, number },
            Envelope::Missed {
                at: from,
                incarnation: number,
                conns: vec![ConnId(number); 3],
                raft_groups: vec![raft_group; 2],
            },
            Envelope::Undelivered {
                raft_group,
                index: number,
                age_ms: self.time(),
                message: Arc::new(self.message()),
                recipients: self.some(self.parts()),
            },
            Envelope::Announce {
                from,
                raft_group,
                term: number,
                first: self.flag,
                last: !self.flag,
                sessions: vec![announced],
            },
        ]);
        all
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn envelopes_round_trip(sample in any_sample()) {
        let envelopes = sample.envelopes();
        let bytes = Bytes::from(link::encode(&envelopes).unwrap());
        prop_assert_eq!(link::decode(&bytes).unwrap(), envelopes);
    }

    #[test]
    fn truncated_batch_is_rejected(sample in any_sample(), index: prop::sample::Index) {
        let envelopes = sample.envelopes();
        let bytes = Bytes::from(link::encode(&envelopes).unwrap());
        let cut = bytes.slice(..index.index(bytes.len()));
        if let Ok(read) = link::decode(&cut) {
            // The cut fell on a record boundary.
            prop_assert_eq!(&read[..], &envelopes[..read.len()]);
            prop_assert!(read.len() < envelopes.len());
        }
    }

    #[test]
    fn corrupted_bytes_do_not_panic(
        sample in any_sample(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
    ) {
        let mut bytes = link::encode(&sample.envelopes()).unwrap();
        for (index, byte) in changes {
            let index = index.index(bytes.len());
            bytes[index] = byte;
        }
        let _ = link::decode(&bytes.into());
    }

    #[test]
    fn garbage_is_rejected(garbage in prop::collection::vec(any::<u8>(), 1..400)) {
        let mut bytes = vec![link::VERSION];
        bytes.extend_from_slice(&u32::try_from(garbage.len()).unwrap().to_le_bytes());
        bytes.extend_from_slice(&garbage);
        let _ = link::decode(&bytes.into());
        let mut other = garbage.clone();
        other[0] = link::VERSION + 1;
        prop_assert!(link::decode(&other.into()).is_err());
    }
}

#[test]
fn oversized_record_is_rejected_without_allocation() {
    let bytes = vec![link::VERSION, 0xff, 0xff, 0xff, 0xff, 0, 0];
    assert!(matches!(link::decode(&bytes.into()), Err(link::LinkError::TooLarge(_))));
    let sample = Sample {
        name: "n".into(),
        names: Vec::new(),
        payload: vec![0; link::RECORD_SIZE_MAX].into(),
        number: 0,
        small: 0,
        flag: false,
    };
    let mut out = b"before".to_vec();
    let envelope = Envelope::DeliveryBatch { receipt: None, content: sample.contents().remove(0) };
    assert!(matches!(link::push(&mut out, &envelope), Err(link::LinkError::TooLarge(_))));
    assert_eq!(out, b"before");
}
