//! Generates commands from fuzzer input.

use jindou_core::{
    entry::{
        Command, ConversationAction, ConversationChange, KeyChange, KeySwap, NewMessage,
        OutboxChange, StreamClaim,
    },
    model::{
        channel_info::Flag,
        connection::ConnectionsRow,
        erasure::{ErasureCommand, ErasureStep, Fence},
        id::RaftGroupId,
        room::{Credential, RoomChange, RoomCommand, RoomUpdate},
        stream::{StreamAppend, StreamDelta, StreamEvent, StreamKey, Surrogates},
    },
};

use crate::fuzz::{
    changes,
    input::Input,
    values::{device_change, event, import, import_update, info, list, list_change, some},
};

/// The number of variants that [`command`] generates.
const KINDS: u8 = 47;

pub(crate) fn command(input: &mut Input<'_>) -> Command {
    match input.byte() % KINDS {
        0 => Command::Message(message(input)),
        1 => Command::SetInfo { channel: input.channel(), info: input.bit().then(|| info(input)) },
        2 => Command::Disband { channel: input.channel() },
        3 => Command::ChangeList {
            channel: input.channel(),
            list: list(input),
            change: list_change(input),
            uids: input.names(),
        },
        4 => Command::SetToken {
            uid: input.name(),
            device_flag: input.byte(),
            device_level: input.byte(),
            token: input.name().to_string(),
            only_existing: input.bit(),
        },
        5 => Command::Conversation(change(input)),
        6 => Command::FromOutbox {
            source: u16::from(input.byte()),
            index: input.number(),
            changes: some(input, change),
        },
        7 => Command::OutboxDone { target: u16::from(input.byte()), index: input.number() },
        8 => Command::SetClusterKey { key: text(input), value: input.bytes().to_vec() },
        9 => Command::WriteClusterKey { key: text(input), value: input.bytes().to_vec() },
        10 => Command::MessageTo { message: Box::new(message(input)), recipients: input.names() },
        11 => Command::Delivered { index: input.number() },
        12 => Command::ChangeSystemAccounts { add: input.bit(), uids: input.names() },
        13 => Command::StreamEvent(Box::new(event(input))),
        14 => Command::ClaimStream(Box::new(StreamClaim {
            client_msg_no: input.name(),
            channel: input.channel(),
            from: input.name(),
            replaces: input.bit(),
        })),
        15 => Command::CreateCursors { base: input.channel(), uids: input.names() },
        16 => Command::MarkFetched {
            uid: input.name(),
            positions: some(input, |input| (input.channel(), input.number())),
        },
        17 => Command::AckFetched { uid: input.name() },
        18 => Command::NotifyStatus { item: input.name() },
        19 => Command::WebhooksDone { up_to: input.number(), total: input.number() },
        20 => Command::Import(Box::new(import(input))),
        21 => Command::AppendEvent(Box::new(StreamAppend {
            event: event(input),
            text: input.bit().then(|| input.name()),
            request: input.number(),
        })),
        22 => Command::NotifyPresence {
            item: input.name(),
            uid: input.name(),
            device_flag: input.byte(),
            conn: input.number(),
        },
        23 => Command::Device(Box::new(device_change(input))),
        24 => Command::AppendClusterKey {
            list: text(input),
            value: input.bytes().to_vec(),
            count_max: u32::from(input.byte()),
        },
        25 => Command::ChangeListV3 {
            channel: input.channel(),
            list: list(input),
            change: list_change(input),
            uids: input.names(),
        },
        26 => Command::CreateCursorsAfter {
            base: input.channel(),
            uids: input.names(),
            read_to: input.number(),
        },
        27 => Command::Rewritten { original: std::array::from_fn(|_| input.byte()) },
        28 => Command::SetFlag {
            channel: input.channel(),
            flag: match input.byte() % 5 {
                0 => Flag::Ban,
                1 => Flag::Disband,
                2 => Flag::Large,
                3 => Flag::AllowStranger,
                _ => Flag::SendBan,
            },
            value: input.bit(),
        },
        29 => {
            let [expected, value] = [(); 2].map(|()| vec![1; usize::from(input.byte() % 3)]);
            let changes =
                vec![KeyChange { key: format!("key/{}", input.byte() % 4), expected, value }];
            let swap = KeySwap { changes, prefix: "key/".into(), count_max: input.number() };
            Command::SwapClusterKeys { request: [input.byte(); 16], swap: Box::new(swap) }
        }
        31 => Command::ImportUpdate(Box::new(import_update(input))),
        32 => changes::command(input),
        33 => Command::Erasure(Box::new(erasure(input))),
        34 => Command::Room(Box::new(room(input))),
        35 => Command::RaiseSeqOffset { offset: input.number() },
        36 => Command::ReleaseClaims(some(input, |input| {
            StreamKey::new(input.channel(), input.name())
        })),
        37 => Command::FromClient,
        38 => Command::TrackDelivery,
        39 => Command::AckNextCommand {
            uid: input.name(),
            channel: input.channel(),
            seq: input.number(),
        },
        40 => Command::AppendDelta(Box::new(delta(event(input), input))),
        41 => Command::RevokeJwts {
            uid: input.name(),
            device_flag: input.bit().then(|| input.byte()),
        },
        42 => Command::DigestTokens { uids: input.names() },
        43 => Command::AppendEventAfterGap(Box::new(StreamAppend::new(event(input), 0))),
        44 => Command::TimeStream(Box::new(StreamKey::new(input.channel(), input.name()))),
        45 => Command::TrackMembers(Box::new(input.channel())),
        46 => Command::PutConnections(some(input, |input| ConnectionsRow {
            uid: input.name(),
            value: input.bit().then(|| input.bytes().to_vec().into()),
        })),
        _ => Command::Once {
            key: std::array::from_fn(|_| input.byte()),
            count: u32::from(input.byte()),
        },
    }
}

pub(crate) fn delta(event: StreamEvent, input: &mut Input<'_>) -> StreamDelta {
    let mut surrogate = |first: u16| input.bit().then(|| first + u16::from(input.byte()));
    let surrogates = Surrogates { low: surrogate(0xdc00), high: surrogate(0xd800) };
    StreamDelta { append: StreamAppend::new(event, 0), surrogates }
}

pub(crate) fn change(input: &mut Input<'_>) -> OutboxChange {
    let (uid, channel, seq) = (input.name(), input.channel(), input.number());
    let action = match input.byte() % 14 {
        0 => ConversationAction::OpenIfAbsent { read_to: seq },
        1 => ConversationAction::Reopen { read_to: seq },
        2 => ConversationAction::ReadTo { read_to: seq },
        3 => ConversationAction::DeleteTo { seq },
        4 => ConversationAction::AckTo { read_to: seq },
        5 => ConversationAction::CreateCursor { read_to: seq },
        6 => ConversationAction::Join { read_to: seq },
        7 => ConversationAction::Leave,
        8 => ConversationAction::Hide,
        9 => ConversationAction::Show,
        10 => return OutboxChange::RevokePermit { sender: uid, channel },
        12 => {
            let stream = StreamKey::new(channel, uid);
            return OutboxChange::ReleaseClaim { stream, deleted_ms: seq.cast_signed() };
        }
        13 => return OutboxChange::DeleteSenderless(StreamKey::new(channel, uid)),
        _ => ConversationAction::Remove,
    };
    ConversationChange { uid, channel, action }.into()
}

fn erasure(input: &mut Input<'_>) -> ErasureCommand {
    let (uid, channel, epoch) = (input.name(), input.channel(), input.number());
    let fence = Fence { source: RaftGroupId(input.byte().into()), epoch };
    let step = |step| ErasureCommand::Step(fence, step);
    match input.byte() % 11 {
        0 => ErasureCommand::Start { uid, keep_messages: input.bit() },
        1 => ErasureCommand::Claim { epoch_min: epoch },
        2 => ErasureCommand::Advance { epoch, uids: vec![uid], groups_done: input.byte().into() },
        3 => ErasureCommand::Finish { epoch, uid },
        4 => ErasureCommand::Prune { before_ms: input.number().cast_signed() },
        5 => step(ErasureStep::Unlist { channel, list: list(input), uid }),
        6 => step(ErasureStep::Detach { channel, uid }),
        7 => step(ErasureStep::ClearLists { channel }),
        8 => step(ErasureStep::DeleteKeys { prefix: text(input) }),
        9 => step(ErasureStep::Demote { uid }),
        _ => step(ErasureStep::Seal),
    }
}

fn room(input: &mut Input<'_>) -> RoomCommand {
    let change = match input.bit() {
        true => RoomChange::Kick { uids: input.names(), seconds: input.byte().into() },
        false => RoomChange::Update(RoomUpdate {
            rate: input.bit().then(|| input.byte().into()),
            slow_mode: input.bit().then(|| input.byte().into()),
            is_muted: input.bit().then(|| input.bit()),
            backlog: input.bit().then(|| input.byte()),
            secret: input.bit().then(|| Credential(text(input))),
        }),
    };
    RoomCommand { channel: input.channel(), change }
}

fn text(input: &mut Input<'_>) -> String {
    input.name().to_string()
}

fn message(input: &mut Input<'_>) -> NewMessage {
    NewMessage {
        id: input.number().cast_signed(),
        channel: input.channel(),
        from: input.name(),
        client_msg_no: input.name(),
        flags: input.byte(),
        setting: input.byte(),
        expire: u32::from(input.byte()),
        topic: input.name().into(),
        stream_no: input.name().into(),
        display_channel_id: input.bit().then(|| input.name()),
        opens_conversations: input.bit(),
        payload: input.bytes().to_vec().into(),
    }
}
