//! The limits of changes and queries.

/// Message IDs per change.
pub const IDS_MAX: usize = 100;
/// Bytes in an edit's `request_id`.
pub const REQUEST_ID_SIZE_MAX: usize = 128;
/// Bytes in a reaction.
pub const EMOJI_SIZE_MAX: usize = 64;
/// Reactions per message.
pub const REACTIONS_MAX: u64 = 10_000;
/// Pinned messages per channel.
pub const PINS_MAX: usize = 100;
/// Messages that one user can delete for themselves in one channel.
pub const HIDDEN_MAX: u64 = 10_000;
/// Members of a channel with receipts.
pub const RECEIPT_MEMBERS_MAX: usize = 2_000;
/// Messages that enter the extras feed when a receipt position passes them, besides those named.
pub const RECEIPT_MESSAGES_MAX: usize = 100;
/// Items per feed page, if the caller gives no limit.
pub const FEED_LIMIT_DEFAULT: u32 = 100;
/// Items per feed page.
pub const FEED_LIMIT_MAX: u32 = 200;
/// A sync resets a chat with more new and changed messages, or with more unfinished streams.
pub const SYNC_COUNT_MAX: u64 = 200;
/// Bytes in [`crate::model::change::ChatSettings::data`].
pub const CHAT_DATA_SIZE_MAX: usize = 1 << 10;
/// Members per page.
pub const MEMBER_PAGE_MAX: u32 = 200;
/// Channels per [`crate::model::change::ReaderChats`].
pub const READER_CHATS_MAX: usize = 1_000;
/// Users per [`crate::model::change::Query::Traces`].
pub const TRACE_USERS_MAX: usize = 100;
/// Bytes in the uid of a change's actor, which is part of keys. Erasure accepts any length.
pub const ACTOR_SIZE_MAX: usize = 1 << 10;

/// The newest passed messages that are searched for those with the receipt setting.
pub(super) const RECEIPT_SCAN_MAX: usize = 10_000;
/// A sync omits the read counts of a channel in which more users have a position.
pub(super) const RECEIPT_USERS_MAX: usize = 10_000;
/// Distinct emojis whose counts a message stores. With more, readers count its reactions.
pub(super) const COUNTED_EMOJIS_MAX: usize = 256;
/// Message IDs that one batch looks up.
pub(super) const BATCH_IDS_MAX: usize = 256;
/// Messages per change, including the copies of an ID that was imported more than once.
pub(super) const MESSAGES_MAX: usize = 2 * IDS_MAX;
/// Bytes that one edit writes to such copies.
pub(super) const COPIES_SIZE_MAX: usize = 2 << 20;
/// A patch with this many rows takes no further change, and a step ends.
pub(super) const PATCH_ROWS_FULL: usize = 2_048;
/// The same, in bytes.
pub(super) const PATCH_SIZE_FULL: usize = 512 << 10;
/// Bytes in the tombstones of one change. Only very long names reach it.
pub(super) const TOMBSTONES_SIZE_MAX: usize = 3 << 20;
/// Streams after which a patch is full. Apply loads each of them.
pub(super) const PATCH_STREAMS_FULL: usize = 128;
/// Messages deleted per step.
pub(super) const SWEEP_MESSAGES_MAX: u64 = 2_048;
/// Rows read per page or phase of a step. A message counts once more per [`WORK_UNIT_SIZE`].
pub(super) const WORK_MAX: usize = 8_192;
pub(super) const WORK_UNIT_SIZE: usize = 512;
/// Bytes of messages or names after which a page ends.
pub(super) const PAGE_SIZE_FULL: usize = 1 << 20;
/// Channels per page of a scan.
pub(super) const SCAN_CHANNELS_MAX: usize = 256;
