//! What the HTTP API asks a shard, and what it answers. A request concerns one slot; the API
//! composes what needs several.

mod reply;
mod vars;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, with};

use crate::{
    channel_info::{ChannelInfo, Flag, List, ListChange},
    entry::{AsCount, AsText, AsTexts, DeviceChange, KeySwap, StreamClaim},
    id::{ChannelId, ConnId, Name, NodeId, ShardId, SlotId},
    import::Import,
    row::{ConversationEnd, Sought, SummaryQuery},
    scan::Scan,
    stream::{StreamEvent, StreamKey},
};

pub use self::{
    reply::{Failure, OnlineItem, Reply},
    vars::{ByCode, ConnectionInfo, FlowVars, HookVars, SendsLimited, Traffic, Vars},
};

/// Names a waiting caller of this shard's API.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize,
)]
pub struct RequestToken(pub u64);

/// A message as a back end sends it. The API has checked ids and made the stored channel id.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ApiSend {
    /// The stored channel, `____cmd` included.
    pub channel: ChannelId,
    /// How receivers see the channel, when it can't be derived from the stored id.
    #[rkyv(with = with::Map<AsText>)]
    pub shown: Option<Name>,
    /// The sender; `____system` when the back end gave none.
    #[rkyv(with = AsText)]
    pub from: Name,
    /// The client number; the API makes one up when there is none.
    #[rkyv(with = AsText)]
    pub client_msg_no: Name,
    /// Bits of [`crate::message::flag`].
    pub flags: u8,
    /// Bits of [`crate::message::setting`].
    pub setting: u8,
    /// Seconds.
    pub expire: u32,
    /// Recipients that come with the send (type 8); `None`: those of the channel.
    #[rkyv(with = with::Map<AsTexts>)]
    pub recipients: Option<Vec<Name>>,
    /// Plaintext content.
    pub payload: Bytes,
}

/// A question or change. Goes to the shard of the slot of the id that the variant names.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Request {
    /// By channel id → [`Reply::Done`]. Flags and members in one entry (docs/http-api.md#channels):
    /// `info` `None` makes the channel with default flags if there is none.
    WriteChannel {
        /// The channel, id as given.
        channel: ChannelId,
        /// All flags.
        info: Option<ChannelInfo>,
        /// Whoever is not among them leaves.
        reset: bool,
        /// New members; blank uids were dropped.
        #[rkyv(with = AsTexts)]
        members: Vec<Name>,
    },
    /// By channel id → [`Reply::Done`]. Sets the disband flag if the channel exists.
    Disband { channel: ChannelId },
    /// By channel id → [`Reply::Done`].
    ChangeList {
        channel: ChannelId,
        list: List,
        change: ListChange,
        /// Whom; blank uids were dropped.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// By channel id → [`Reply::List`].
    ReadList { channel: ChannelId, list: List },
    /// By channel id → [`Reply::Info`].
    ReadInfo { channel: ChannelId },
    /// By stored channel id → [`Reply::Sent`].
    Send(Box<ApiSend>),
    /// By stored channel id → [`Reply::LastSeq`].
    LastSeq { channel: ChannelId },
    /// By stored channel id → [`Reply::Messages`], ascending (see [`crate::row::Read::Messages`]).
    Messages {
        channel: ChannelId,
        /// The lowest seq.
        first: u64,
        /// The highest seq.
        last: u64,
        /// How many at most.
        #[rkyv(with = AsCount)]
        count_max: usize,
        /// Which end of the range is cut.
        from_start: bool,
    },
    /// All channels of one slot (`Target::Slot`) → [`Reply::Summaries`], in order.
    Summaries {
        /// The reader.
        #[rkyv(with = AsText)]
        uid: Name,
        /// Channels of this slot.
        items: Vec<SummaryQuery>,
    },
    /// Any shard (`Target::Node`) → [`Reply::KnownSummaries`].
    KnownSummaries {
        /// The reader.
        #[rkyv(with = AsText)]
        uid: Name,
        /// Channels that the shard is thought to lead.
        items: Vec<SummaryQuery>,
    },
    /// To the shard that is asked → [`Reply::Homes`].
    Homes,
    /// By uid → [`Reply::Done`], or [`Reply::Refused`] with 19 or 24 for the user's own flags.
    SetToken {
        #[rkyv(with = AsText)]
        uid: Name,
        device_flag: u8,
        /// 0 slave, 1 master.
        device_level: u8,
        token: String,
    },
    /// By uid → [`Reply::Done`]. Forgets the tokens of these flags and ends their connections;
    /// flags without a registered device are skipped (docs/http-api.md#devices-and-presence).
    QuitDevices {
        #[rkyv(with = AsText)]
        uid: Name,
        device_flags: Vec<u8>,
    },
    /// By uid (`Target::Slot` with uids of that slot) → [`Reply::Online`].
    Online {
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// By uid → [`Reply::Done`].
    ReadTo {
        #[rkyv(with = AsText)]
        uid: Name,
        /// The stored channel.
        channel: ChannelId,
        /// The new read position; never moves it back; 0 changes nothing.
        seq: u64,
    },
    /// By uid → [`Reply::Done`]. Hides everything up to `seq` on an existing row.
    DeleteConversation {
        #[rkyv(with = AsText)]
        uid: Name,
        /// The stored channel.
        channel: ChannelId,
        /// The last hidden seq.
        seq: u64,
    },
    /// By uid → [`Reply::Conversations`].
    Conversations {
        #[rkyv(with = AsText)]
        uid: Name,
    },
    /// Each shard (`Target::Shard`) → [`Reply::Connections`]: authenticated ones and others.
    Connections,
    /// `Target::Shard(conn.shard())` → [`Reply::Done`]. Ends a connection of `uid`: with a
    /// DISCONNECT (12, `server kick`) or without a frame. Unknown ids are not an error.
    EndConnection {
        #[rkyv(with = AsText)]
        uid: Name,
        conn: ConnId,
        /// With a DISCONNECT first.
        kick: bool,
    },
    /// Each shard → [`Reply::Vars`].
    Vars,
    /// To [`crate::shard::CLUSTER_SLOT`] → [`Reply::Done`]. Writes keys of the cluster's own
    /// state in one entry, in order.
    WriteClusterKeys {
        /// The keys.
        entries: Vec<ClusterWrite>,
    },
    /// To [`crate::shard::CLUSTER_SLOT`] → [`Reply::ClusterKeys`].
    ReadClusterKeys {
        /// What the wanted keys begin with.
        prefix: String,
    },
    /// To [`crate::shard::CLUSTER_SLOT`] → [`Reply::Done`] when every shard of every node goes by
    /// it. Adds or removes system accounts (docs/http-api.md#system-accounts); they are keys of the cluster's own
    /// state with [`crate::shard::SYSTEM_UID_PREFIX`].
    ChangeSystems {
        /// They are added; else they go.
        add: bool,
        /// Whom; blank uids were dropped.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// By stored channel id → [`Reply::Found`], in the order of the question; shorter than it when
    /// the rest does not fit an answer.
    Find {
        channel: ChannelId,
        /// Which messages.
        sought: Vec<Sought>,
    },
    /// By stored channel id → [`Reply::Event`] or [`Reply::StreamRefused`].
    StreamEvent(Box<StreamEvent>),
    /// By client number → [`Reply::StreamClaim`]: who has it now.
    ClaimStream(Box<StreamClaim>),
    /// By client number → [`Reply::StreamClaim`].
    ReadClaim {
        #[rkyv(with = AsText)]
        client_msg_no: Name,
    },
    /// Streams of one slot (`Target::Slot`) → [`Reply::Streams`].
    Streams {
        /// Which; at most [`crate::stream::STREAMS_PER_READ_MAX`].
        streams: Vec<StreamKey>,
    },
    /// By uid → [`Reply::Conversations`]: those of command channels only, by channel.
    CommandConversations {
        #[rkyv(with = AsText)]
        uid: Name,
    },
    /// By uid → [`Reply::Done`]. Commands were fetched; what was before is void.
    MarkFetched {
        #[rkyv(with = AsText)]
        uid: Name,
        /// By command channel the last seq that was fetched.
        positions: Vec<(ChannelId, u64)>,
    },
    /// By uid → [`Reply::Done`]. What was fetched last is read.
    AckFetched {
        #[rkyv(with = AsText)]
        uid: Name,
    },
    /// By uid → [`Reply::Done`]. The read position of an existing row moves up to `seq`.
    AckCommand {
        #[rkyv(with = AsText)]
        uid: Name,
        /// The stored channel.
        channel: ChannelId,
        seq: u64,
    },
    /// By id of the base channel → [`Reply::List`]: who gets its messages now, without times.
    ReadRecipients { channel: ChannelId },
    /// To the slot that it names (`Target::Slot`) → [`Reply::Scanned`].
    Scan(Box<Scan>),
    /// By [`Import::id`] → [`Reply::Done`]; for messages [`Reply::LastSeq`]: the channel's last seq
    /// after it.
    Import(Box<Import>),
    /// To each shard of a node → [`Reply::Done`]: who is a system account for it, whatever the
    /// cluster's list says.
    CacheSystems {
        /// Whether they are.
        add: bool,
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// By uid → [`Reply::CommandPositions`] of one of its devices, or [`Reply::Done`]: the device has them
    /// now, ask again. Until all nodes know of such devices as [`Self::CommandConversations`].
    CommandPositions {
        #[rkyv(with = AsText)]
        uid: Name,
        /// The id with which the device connects.
        #[rkyv(with = AsText)]
        device_id: Name,
    },
    /// By uid → [`Reply::Done`], or [`Reply::Refused`] for a push to a device without positions of its own. Until
    /// all nodes know of such devices the change is the user's.
    ChangeDevice(Box<DeviceChange>),
    /// Each shard → [`Reply::Busiest`].
    Busiest,
    /// By stored channel id → [`Reply::Sent`]: what the rules for clients say of a message of `from`. Nobody
    /// gets it, and it is not stored.
    TrySend {
        /// The channel.
        channel: ChannelId,
        /// Who would send it.
        #[rkyv(with = AsText)]
        from: Name,
    },
    /// To [`crate::shard::CLUSTER_SLOT`] → [`Reply::Done`]. Appends to a list of the cluster's own state
    /// ([`crate::entry::Command::AppendClusterKey`]). Only once all nodes know of it.
    AppendClusterKey {
        /// What the keys begin with.
        list: String,
        value: Vec<u8>,
        /// How many are kept.
        count_max: u32,
    },
    /// By uid → [`Reply::Unread`]: what the user has not read in all its conversations, if it was counted lately.
    /// Only once all nodes know of it; so is the next one.
    Unread {
        #[rkyv(with = AsText)]
        uid: Name,
        /// A message that has just come: its channel, if that is counted, and its seq.
        new: Option<(ChannelId, u64)>,
    },
    /// By uid → [`Reply::Done`]. Somebody has counted what the user has not read.
    KeepUnread {
        #[rkyv(with = AsText)]
        uid: Name,
        /// The conversations that are counted.
        ends: Vec<ConversationEnd>,
    },
    /// By stored channel id → [`Reply::Untold`]: of which messages of its slot the receiver of webhooks has yet
    /// to hear. Only once all nodes know of it.
    Untold {
        channel: ChannelId,
        /// The lowest number of an event.
        first: u64,
    },
    /// Each shard of this node → [`Reply::Throttled`].
    Throttled,
    /// By channel id → [`Reply::Done`], or [`Failure::Unsupported`]. Changes one flag atomically.
    SetFlag { channel: ChannelId, flag: Flag, value: bool },
    /// To [`crate::shard::CLUSTER_SLOT`] → [`Reply::Done`], [`Failure::Conflict`] or [`Failure::Unsupported`].
    SwapClusterKeys(Box<KeySwap>),
}

/// A key of the cluster's own state and what it becomes.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterWrite {
    /// The key, e.g. `jwt_secret`.
    pub key: String,
    /// The value; empty: the key goes.
    pub value: Vec<u8>,
    /// A value that is there stays.
    pub if_absent: bool,
}

impl Request {
    /// About how many bytes a command made of it has; 0 for what is small by its nature.
    pub fn size(&self) -> usize {
        let names = |names: &[Name]| -> usize { names.iter().map(|name| 12 + name.len()).sum() };
        match self {
            Self::WriteChannel { members, .. } => names(members),
            Self::ChangeList { uids, .. }
            | Self::Online { uids }
            | Self::ChangeSystems { uids, .. }
            | Self::CacheSystems { uids, .. } => names(uids),
            Self::Send(send) => send.payload.len() + send.recipients.as_deref().map_or(0, names),
            Self::Summaries { items, .. } | Self::KnownSummaries { items, .. } => {
                items.iter().map(|item| 64 + item.channel.id.len()).sum()
            }
            Self::SetToken { token, .. } => token.len(),
            Self::AppendClusterKey { value, .. } => value.len(),
            Self::Scan(scan) => scan.size(),
            Self::Import(import) => import.size(),
            Self::QuitDevices { device_flags, .. } => device_flags.len(),
            Self::WriteClusterKeys { entries } => {
                entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum()
            }
            Self::StreamEvent(event) => event.size(),
            Self::Streams { streams } => {
                let of = |s: &StreamKey| 32 + s.channel.id.len() + s.client_msg_no.len();
                streams.iter().map(of).sum()
            }
            Self::SwapClusterKeys(swap) => swap.size(),
            Self::Disband { .. }
            | Self::SetFlag { .. }
            | Self::ClaimStream(_)
            | Self::ReadClaim { .. }
            | Self::ReadList { .. }
            | Self::ReadInfo { .. }
            | Self::LastSeq { .. }
            | Self::Messages { .. }
            | Self::ReadTo { .. }
            | Self::DeleteConversation { .. }
            | Self::Conversations { .. }
            | Self::Connections
            | Self::EndConnection { .. }
            | Self::Vars
            | Self::Busiest
            | Self::Throttled
            | Self::TrySend { .. }
            | Self::Untold { .. }
            | Self::CommandConversations { .. }
            | Self::AckFetched { .. }
            | Self::AckCommand { .. }
            | Self::CommandPositions { .. }
            | Self::ReadRecipients { .. }
            | Self::Homes
            | Self::Unread { .. }
            | Self::ReadClusterKeys { .. } => 0,
            Self::KeepUnread { ends, .. } => ends.iter().map(|end| 40 + end.channel.id.len()).sum(),
            Self::MarkFetched { positions, .. } => {
                positions.iter().map(|(channel, _)| 32 + channel.id.len()).sum()
            }
            Self::ChangeDevice(change) => change.size(),
            Self::Find { sought, .. } => {
                let size = |sought: &Sought| match sought {
                    Sought::Seq(_) | Sought::Id(_) => 16,
                    Sought::Newest(number) | Sought::Oldest(number) => 16 + number.len(),
                };
                sought.iter().map(size).sum()
            }
        }
    }
}

/// Which shard a request goes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader of the slot of this id. Repeated until it answers or time is up.
    Id(Name),
    /// The leader of this slot. Repeated likewise.
    Slot(SlotId),
    /// A shard of this node.
    Shard(ShardId),
    /// A shard of any node; [`Failure::NoLeader`] when the node can't be reached.
    Node(NodeId, ShardId),
}
