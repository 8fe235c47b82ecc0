//! Changes that one Raft group sends to another, and their stored form.

use rkyv::{
    Archive, Archived, Deserialize, Place, Resolver, Serialize,
    rancor::{Fallible, Source},
    ser::Writer,
};

use super::{AsStr, ConversationAction, ConversationChange};
use crate::model::{
    id::{ChannelId, Name},
    stream::StreamKey,
};

/// An item of an outbox row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutboxChange {
    Conversation(ConversationChange),
    /// The sender may no longer be allowed to send to this person channel. Changes no row.
    RevokePermit {
        sender: Name,
        channel: ChannelId,
    },
    /// The stream was deleted. Deletes its claim, unless that was renewed after this Unix time.
    ReleaseClaim {
        stream: StreamKey,
        deleted_ms: i64,
    },
    /// The sender who claimed the stream is being erased. Deletes it unless it names a sender.
    DeleteSenderless(StreamKey),
}

impl OutboxChange {
    /// The ID whose Raft group applies the change.
    pub fn target_id(&self) -> &str {
        match self {
            Self::Conversation(change) => &change.uid,
            Self::RevokePermit { channel, .. } => &channel.id,
            Self::ReleaseClaim { stream, .. } => &stream.client_msg_no,
            Self::DeleteSenderless(stream) => &stream.channel.id,
        }
    }

    /// The user whose rows change.
    pub(crate) fn user(&self) -> Option<&Name> {
        if let Self::Conversation(change) = self { Some(&change.uid) } else { None }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        let (name, channel) = self.ids();
        64 + name.len() + channel.id.len()
    }

    fn ids(&self) -> (&Name, &ChannelId) {
        match self {
            Self::Conversation(change) => (&change.uid, &change.channel),
            Self::RevokePermit { sender, channel } => (sender, channel),
            Self::ReleaseClaim { stream, .. } | Self::DeleteSenderless(stream) => {
                (&stream.client_msg_no, &stream.channel)
            }
        }
    }
}

impl From<ConversationChange> for OutboxChange {
    fn from(change: ConversationChange) -> Self {
        Self::Conversation(change)
    }
}

/// The released layout of an [`OutboxChange`].
#[derive(Debug, Archive, Serialize, Deserialize)]
pub struct StoredChange {
    /// A uid, or a stream's `client_msg_no`.
    #[rkyv(with = AsStr)]
    name: Name,
    channel: ChannelId,
    action: StoredAction,
}

/// The position of a variant is its stored tag.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub enum StoredAction {
    OpenIfAbsent(u64),
    Reopen(u64),
    ReadTo(u64),
    DeleteTo(u64),
    Remove,
    AckTo(u64),
    Join(u64),
    Leave,
    Hide,
    Show,
    CreateCursor(u64),
    RevokePermit,
    ReleaseClaim(i64),
    DeleteSenderless,
}

impl From<&OutboxChange> for StoredChange {
    fn from(change: &OutboxChange) -> Self {
        let action = match change {
            OutboxChange::Conversation(change) => match change.action {
                ConversationAction::OpenIfAbsent { read_to } => StoredAction::OpenIfAbsent(read_to),
                ConversationAction::Reopen { read_to } => StoredAction::Reopen(read_to),
                ConversationAction::ReadTo { read_to } => StoredAction::ReadTo(read_to),
                ConversationAction::DeleteTo { seq } => StoredAction::DeleteTo(seq),
                ConversationAction::Remove => StoredAction::Remove,
                ConversationAction::AckTo { read_to } => StoredAction::AckTo(read_to),
                ConversationAction::Join { read_to } => StoredAction::Join(read_to),
                ConversationAction::Leave => StoredAction::Leave,
                ConversationAction::Hide => StoredAction::Hide,
                ConversationAction::Show => StoredAction::Show,
                ConversationAction::CreateCursor { read_to } => StoredAction::CreateCursor(read_to),
            },
            OutboxChange::RevokePermit { .. } => StoredAction::RevokePermit,
            OutboxChange::ReleaseClaim { deleted_ms, .. } => {
                StoredAction::ReleaseClaim(*deleted_ms)
            }
            OutboxChange::DeleteSenderless(_) => StoredAction::DeleteSenderless,
        };
        let (name, channel) = change.ids();
        Self { name: name.clone(), channel: channel.clone(), action }
    }
}

impl From<StoredChange> for OutboxChange {
    fn from(StoredChange { name, channel, action }: StoredChange) -> Self {
        let action = match action {
            StoredAction::OpenIfAbsent(read_to) => ConversationAction::OpenIfAbsent { read_to },
            StoredAction::Reopen(read_to) => ConversationAction::Reopen { read_to },
            StoredAction::ReadTo(read_to) => ConversationAction::ReadTo { read_to },
            StoredAction::DeleteTo(seq) => ConversationAction::DeleteTo { seq },
            StoredAction::Remove => ConversationAction::Remove,
            StoredAction::AckTo(read_to) => ConversationAction::AckTo { read_to },
            StoredAction::Join(read_to) => ConversationAction::Join { read_to },
            StoredAction::Leave => ConversationAction::Leave,
            StoredAction::Hide => ConversationAction::Hide,
            StoredAction::Show => ConversationAction::Show,
            StoredAction::CreateCursor(read_to) => ConversationAction::CreateCursor { read_to },
            StoredAction::RevokePermit => return Self::RevokePermit { sender: name, channel },
            StoredAction::ReleaseClaim(deleted_ms) => {
                return Self::ReleaseClaim { stream: StreamKey::new(channel, name), deleted_ms };
            }
            StoredAction::DeleteSenderless => {
                return Self::DeleteSenderless(StreamKey::new(channel, name));
            }
        };
        Self::Conversation(ConversationChange { uid: name, channel, action })
    }
}

impl Archive for OutboxChange {
    type Archived = Archived<StoredChange>;
    type Resolver = Resolver<StoredChange>;

    fn resolve(&self, resolver: Self::Resolver, out: Place<Self::Archived>) {
        StoredChange::from(self).resolve(resolver, out);
    }
}

impl<S: Fallible<Error: Source> + Writer + ?Sized> Serialize<S> for OutboxChange {
    fn serialize(&self, serializer: &mut S) -> Result<Self::Resolver, S::Error> {
        StoredChange::from(self).serialize(serializer)
    }
}

impl<D: Fallible + ?Sized> Deserialize<OutboxChange, D> for ArchivedStoredChange {
    fn deserialize(&self, deserializer: &mut D) -> Result<OutboxChange, D::Error> {
        Deserialize::<StoredChange, D>::deserialize(self, deserializer).map(OutboxChange::from)
    }
}
