//! The table of all commands and requests, and the macros that define them.
//!
//! Each name in the table at the end of this file becomes a marker type and an arm of exhaustive
//! matches. A variant that is missing from the table, or lacks a definition in a resource's file,
//! does not compile. Dispatch is static.

pub(super) use crate::shard::routing::Incoming;

use crate::{
    entry::Command,
    release::format,
    request::Request,
    shard::{
        Shard,
        replica::{ApplyContext, Outcome, RowKey},
    },
};

/// The definition of one [`Command`] variant. Implement it with [`commands`].
pub(super) trait Operation {
    #[cfg(test)]
    const NAMES_FORMAT: bool = false;
    /// The entry format that the command requires. Only what the previous release lacks names one.
    fn format(_: &Command) -> u8 {
        format::RELEASED
    }
    /// The approximate encoded size in bytes.
    fn size(command: &Command) -> usize;
    /// The number of users that a bulk command changes. Large entries are spread over turns.
    #[inline(always)]
    fn users_changed(_: &Command) -> usize {
        0
    }
    /// The read set: the rows that must be cached before apply.
    fn reads<'a>(command: &'a Command, need: &mut impl FnMut(RowKey<'a>));
    /// Changes the state, identically on every replica.
    fn apply(command: Command, state: &mut ApplyContext<'_>) -> Outcome;
}

/// The definition of one [`Request`] variant. Implement it with [`requests`].
pub(super) trait Handler {
    #[cfg(test)]
    const NAMES_FORMAT: bool = false;
    /// The entry format that the request requires. Until the cluster has enabled it, the request
    /// fails with `Unsupported`. Only what the previous release lacks names one.
    fn format(_: &Request) -> u8 {
        format::RELEASED
    }
    /// The approximate size in bytes; 0 for inherently small requests.
    fn size(request: &Request) -> usize;
    /// Whether it is rejected while the cluster is out of disk space. The small writes that logins,
    /// reads and moderation need are not.
    fn adds_data(request: &Request) -> bool;
    /// Replies, or proposes commands, on the shard that the request was routed to.
    fn serve(request: Request, shard: &mut Shard, incoming: Incoming<'_>);
}

/// Evaluates an expression with a variant's fields in scope. The table selects a definition by the
/// variant's name, so the pattern always matches.
macro_rules! with_fields {
    ($value:ident, $pattern:pat, $body:expr) => {{
        #[allow(unused_variables, reason = "each property uses only some fields")]
        let $pattern = $value else { unreachable!("dispatched by variant") };
        $body
    }};
}

/// Implements [`Operation`] for variants of [`Command`]. `apply` owns the fields and returns an
/// [`Outcome`], or `()` for `Done`. The other properties borrow them.
macro_rules! commands {
    ($($name:ident $fields:tt => {
        $(format: $format:expr,)?
        size: $size:expr,
        $(users_changed: $users:expr,)?
        reads: |$need:pat_param| $reads:expr,
        apply: |$state:ident| $apply:expr,
    })*) => {$(const _: () = {
        use $crate::entry::Command as Variant;
        use $crate::shard::{ops::table, replica};

        impl table::Operation for table::command::$name {
            $(
                #[cfg(test)]
                const NAMES_FORMAT: bool = true;
                fn format(command: &Variant) -> u8 {
                    table::with_fields!(command, Variant::$name $fields, $format)
                }
            )?
            #[inline(always)]
            fn size(command: &Variant) -> usize {
                table::with_fields!(command, Variant::$name $fields, $size)
            }
            $(fn users_changed(command: &Variant) -> usize {
                table::with_fields!(command, Variant::$name $fields, $users)
            })?
            #[inline(always)]
            fn reads<'a>(command: &'a Variant, $need: &mut impl FnMut(replica::RowKey<'a>)) {
                table::with_fields!(command, Variant::$name $fields, $reads)
            }
            #[inline]
            fn apply(command: Variant, $state: &mut replica::ApplyContext<'_>) -> replica::Outcome {
                table::with_fields!(command, Variant::$name $fields, $apply).into()
            }
        }
    };)*};
}

/// Implements [`Handler`] for variants of [`Request`]. `serve` owns the fields, and the other
/// properties borrow them.
macro_rules! requests {
    ($($name:ident $fields:tt => {
        $(format: $format:expr,)?
        size: $size:expr,
        adds_data: $adds_data:expr,
        serve: |$shard:ident, $incoming:pat_param| $serve:expr,
    })*) => {$(const _: () = {
        use $crate::request::Request as Variant;
        use $crate::shard::{self, ops::table};

        impl table::Handler for table::request::$name {
            $(
                #[cfg(test)]
                const NAMES_FORMAT: bool = true;
                fn format(request: &Variant) -> u8 {
                    table::with_fields!(request, Variant::$name $fields, $format)
                }
            )?
            fn size(request: &Variant) -> usize {
                table::with_fields!(request, Variant::$name $fields, $size)
            }
            fn adds_data(request: &Variant) -> bool {
                table::with_fields!(request, Variant::$name $fields, $adds_data)
            }
            fn serve(request: Variant, $shard: &mut shard::Shard, $incoming: table::Incoming<'_>) {
                table::with_fields!(request, Variant::$name $fields, $serve)
            }
        }
    };)*};
}

pub(super) use commands;
pub(super) use requests;
pub(super) use with_fields;

macro_rules! table {
    (commands { $($c:ident,)* } requests { $($r:ident,)* }) => {
        pub(super) mod command {
            $(pub(crate) enum $c {})*
        }

        pub(super) mod request {
            $(pub(crate) enum $r {})*
        }

        impl Command {
            /// The entry format that this command requires.
            pub fn format(&self) -> u8 {
                match self { $(Self::$c { .. } => command::$c::format(self),)* }
            }
            pub(crate) fn size(&self) -> usize {
                match self { $(Self::$c { .. } => command::$c::size(self),)* }
            }
            pub(crate) fn users_changed(&self) -> usize {
                match self { $(Self::$c { .. } => command::$c::users_changed(self),)* }
            }
            pub(crate) fn reads<'a>(&'a self, need: &mut impl FnMut(RowKey<'a>)) {
                match self { $(Self::$c { .. } => command::$c::reads(self, need),)* }
            }
            pub(crate) fn apply(self, state: &mut ApplyContext<'_>) -> Outcome {
                match self { $(Self::$c { .. } => command::$c::apply(self, state),)* }
            }
        }

        impl Request {
            /// The approximate size in bytes; 0 for inherently small requests.
            pub fn size(&self) -> usize {
                match self { $(Self::$r { .. } => request::$r::size(self),)* }
            }
            /// The entry format that this request requires.
            pub fn format(&self) -> u8 {
                match self { $(Self::$r { .. } => request::$r::format(self),)* }
            }
            pub(super) fn adds_data(&self) -> bool {
                match self { $(Self::$r { .. } => request::$r::adds_data(self),)* }
            }
            pub(super) fn serve(self, shard: &mut Shard, incoming: Incoming<'_>) {
                match self { $(Self::$r { .. } => request::$r::serve(self, shard, incoming),)* }
            }
        }

        /// A definition without a `format` counts as released. A new variant names one, so it never
        /// raises these counts.
        #[test]
        fn only_released_variants_omit_their_format() {
            let omitted = |names: &[bool]| names.iter().filter(|is_named| !**is_named).count();
            assert_eq!(omitted(&[$(command::$c::NAMES_FORMAT),*]), 31, "commands");
            assert_eq!(omitted(&[$(request::$r::NAMES_FORMAT),*]), 54, "requests");
        }
    };
}

table! {
    commands {
        // change.rs
        Patch,
        // channel.rs
        SetInfo, SetFlag, Disband, ChangeList, ChangeListV3, TrackMembers,
        // command_cursor.rs
        CreateCursors, CreateCursorsAfter, MarkFetched, AckFetched, AckNextCommand, Device,
        // conversation.rs
        Conversation,
        // erasure/
        Erasure,
        // idempotency.rs
        Once,
        // import.rs
        Import, ImportUpdate,
        // message.rs
        Message, MessageTo, Rewritten, FromClient, Delivered, TrackDelivery,
        // metadata.rs
        SetClusterKey, WriteClusterKey, SwapClusterKeys, AppendClusterKey, ChangeSystemAccounts,
        // outbox.rs
        FromOutbox, OutboxDone,
        // presence.rs
        PutConnections,
        // room.rs
        Room,
        // seq_gap.rs
        RaiseSeqOffset,
        // stream.rs
        StreamEvent, AppendEvent, AppendEventAfterGap, AppendDelta, TimeStream, ClaimStream,
        // stream_cleanup.rs
        ReleaseClaims,
        // token_digests.rs
        DigestTokens,
        // user.rs
        SetToken, RevokeJwts,
        // webhook_queue.rs
        NotifyStatus, NotifyPresence, WebhooksDone,
    }
    requests {
        // admin.rs
        Leaders, Connections, CloseConnection, Metrics, Throttled, Overload, Busiest, Rejections,
        // authenticate.rs
        Authenticate,
        // authorized.rs
        Authorized,
        // change.rs
        Change, Query,
        // channel.rs
        WriteChannel, SetFlag, Disband, ChangeList, ReadInfo, ReadList, ReadRecipients,
        // channel_erasure.rs
        EraseChannel, WriteOpenChannel,
        // command_cursor.rs
        CommandConversations, MarkFetched, AckFetched, AckCommand, AckNextCommand,
        CommandPositions, ChangeDevice,
        // conversation.rs
        NamedConversations, StoredConversation,
        Conversations, Summaries, CachedSummaries, ReadTo, DeleteConversation, Unread, CacheUnread,
        InvalidateUnread, OwnMessage, ReadPosition,
        // erasure/
        Erasure,
        // history.rs
        LastSeq, Messages, Find, ReadAs, Scan,
        // import.rs
        Import, ImportUpdate, DeviceDigests,
        // message.rs
        Send, TrySend, Moderate, PushCommand,
        // metadata.rs
        ReadClusterKeys, WriteClusterKeys, SwapClusterKeys, AppendClusterKey, ChangeSystemAccounts,
        CacheSystemAccounts, CheckSystemAccount,
        // presence.rs
        LastSeen, Intervals, Typing,
        // room.rs
        Room,
        // stream.rs
        StreamEvent, SplitDelta, ClaimStream, ReadClaim, Streams,
        // token_digests.rs
        DigestTokens,
        // user.rs
        SetToken, QuitDevices, Online,
        // webhook_queue.rs
        PendingWebhooks,
    }
}
