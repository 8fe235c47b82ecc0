//! Generates the compound values in commands and requests from fuzzer input.

use jindou_core::{
    entry::{DeviceAction, DeviceChange},
    model::{
        channel_info::{ChannelInfo, List, ListChange},
        import::{Import, ImportUpdate, ImportedConversation, ImportedMessage, ImportedSubstream},
        stream::{EventAction, StreamEvent, StreamKey, Substream, SubstreamStatus},
    },
};

use crate::fuzz::input::Input;

/// Up to two.
pub(crate) fn some<T>(input: &mut Input<'_>, one: impl Fn(&mut Input<'_>) -> T) -> Vec<T> {
    (0..input.byte() % 3).map(|_| one(input)).collect()
}

/// One of the lists of a channel.
pub(crate) fn list(input: &mut Input<'_>) -> List {
    match input.byte() % 4 {
        0 => List::Members,
        1 => List::Deny,
        2 => List::Allow,
        _ => List::Recipients,
    }
}

pub(crate) fn list_change(input: &mut Input<'_>) -> ListChange {
    match input.byte() % 4 {
        0 => ListChange::Add,
        1 => ListChange::Remove,
        2 => ListChange::Set,
        _ => ListChange::Clear,
    }
}

/// The flags of a channel.
pub(crate) fn info(input: &mut Input<'_>) -> ChannelInfo {
    let bits = input.byte();
    ChannelInfo {
        large: bits & 1 != 0,
        ban: bits & 2 != 0,
        disband: bits & 4 != 0,
        send_ban: bits & 8 != 0,
        allow_stranger: bits & 16 != 0,
    }
}

pub(crate) fn device_change(input: &mut Input<'_>) -> DeviceChange {
    let (uid, device_id) = (input.name(), input.name());
    let action = match input.byte() % 5 {
        0 => DeviceAction::Register,
        1 => DeviceAction::MarkFetched {
            positions: some(input, |input| (input.channel(), input.number())),
        },
        2 => DeviceAction::AckFetched,
        3 => DeviceAction::Skip { channel: input.channel(), seq: input.number() },
        _ => DeviceAction::Acknowledge { channel: input.channel(), seq: input.number() },
    };
    DeviceChange { uid, device_id, action }
}

pub(crate) fn event(input: &mut Input<'_>) -> StreamEvent {
    StreamEvent {
        stream: StreamKey::new(input.channel(), input.name()),
        display_channel_id: input.name(),
        from: input.name(),
        message_id: input.number().cast_signed(),
        event_id: input.name(),
        kind: input.name(),
        substream: input.name(),
        visibility: input.name(),
        occurred_ms: input.number().cast_signed(),
        payload: input.bytes().to_vec().into(),
        action: match input.byte() % 5 {
            0 => EventAction::Append(input.name()),
            1 => EventAction::Replace,
            2 => EventAction::Snapshot,
            3 => EventAction::End {
                status: if input.bit() { SubstreamStatus::Error } else { SubstreamStatus::Closed },
                snapshot: input.bit().then(|| input.bytes().to_vec().into()),
                end_reason: input.byte(),
                error: input.name(),
            },
            _ => EventAction::Note,
        },
        claimed: input.bit(),
    }
}

pub(crate) fn import(input: &mut Input<'_>) -> Import {
    match input.byte() % 4 {
        0 => Import::Messages {
            channel: input.channel(),
            messages: some(input, |input| ImportedMessage {
                seq: input.number(),
                id: input.number().cast_signed(),
                timestamp: input.number().cast_signed(),
                from: input.name(),
                client_msg_no: input.name(),
                flags: input.byte(),
                setting: input.byte(),
                expire: u32::from(input.byte()),
                topic: input.name(),
                payload: input.bytes().to_vec().into(),
            }),
        },
        1 => Import::Conversations {
            uid: input.name(),
            rows: some(input, |input| ImportedConversation {
                channel: input.channel(),
                read_to: input.number(),
                deleted_to: input.number(),
                created_ms: input.number().cast_signed(),
                updated_ms: input.number().cast_signed(),
            }),
        },
        2 => Import::List { channel: input.channel(), list: list(input), uids: input.names() },
        _ => Import::Device {
            uid: input.name(),
            device_flag: input.byte(),
            device_level: input.byte(),
            token: input.name().to_string(),
        },
    }
}

pub(crate) fn import_update(input: &mut Input<'_>) -> ImportUpdate {
    match input.byte() % 3 {
        0 => ImportUpdate::RemoveFromList {
            channel: input.channel(),
            list: list(input),
            uids: input.names(),
        },
        1 => ImportUpdate::RemoveConversations {
            uid: input.name(),
            channels: some(input, |input| input.channel()),
        },
        _ => {
            let StreamEvent { stream, substream: key, payload, .. } = event(input);
            let state = Substream { seq: input.number(), ..Substream::default() };
            let substream = ImportedSubstream { key, state, snapshot: payload, text: input.name() };
            ImportUpdate::Substream { stream, substream: Box::new(substream) }
        }
    }
}
