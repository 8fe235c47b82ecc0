//! Reason codes for CONNACK, SENDACK and DISCONNECT (docs/reference/client-protocol.md#reason-codes).

/// Defines [`Code`] and its conversions from one table.
macro_rules! codes {
    ($($(#[doc = $doc:literal])+ $name:ident = $value:literal,)+) => {
        /// A reason code, one byte on the wire. Plugins may send values outside this table, so
        /// frames keep the raw byte.
        #[derive(
            Clone,
            Copy,
            Debug,
            PartialEq,
            Eq,
            Hash,
            PartialOrd,
            Ord,
            rkyv::Archive,
            rkyv::Serialize,
            rkyv::Deserialize,
        )]
        #[repr(u8)]
        #[non_exhaustive]
        pub enum Code {
            $($(#[doc = $doc])+ $name = $value,)+
        }

        impl Code {
            /// All codes in numeric order.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The name used in JSON-RPC error objects and in logs.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }

            /// The code with this number, if the table has one.
            #[must_use]
            pub(crate) const fn from_u8(value: u8) -> Option<Self> {
                match value {
                    $($value => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

codes! {
    /// Never sent on purpose.
    Unknown = 0,
    /// CONNACK, SENDACK: accepted.
    Success = 1,
    /// CONNACK: wrong token.
    AuthFail = 2,
    /// SENDACK: the sender is not a subscriber, or the channel does not exist.
    SubscriberNotExist = 3,
    /// SENDACK: the sender is on the channel's deny list (in a person channel, the recipient's).
    InBlacklist = 4,
    /// Not sent.
    ChannelNotExist = 5,
    /// Not sent.
    UserNotOnNode = 6,
    /// Not sent.
    SenderOffline = 7,
    /// Not sent; a wrong message key gives [`Code::PayloadDecodeError`].
    MsgKeyError = 8,
    /// SENDACK: wrong message key, or the payload cannot be decrypted.
    PayloadDecodeError = 9,
    /// Not sent.
    ForwardSendPacketError = 10,
    /// SENDACK: the message does not fit in a RECV frame.
    NotAllowSend = 11,
    /// DISCONNECT: the server closed the session.
    ConnectKick = 12,
    /// SENDACK: the sender is not on the channel's allow list.
    NotInWhitelist = 13,
    /// Not sent.
    QueryTokenError = 14,
    /// SENDACK: temporary failure; the client may retry.
    SystemError = 15,
    /// SENDACK: the channel ID is too long, or the uid in it is invalid.
    ChannelIDError = 16,
    /// Not sent.
    NodeMatchError = 17,
    /// Not sent.
    NodeNotMatch = 18,
    /// CONNACK: the user is banned. SENDACK: the channel is banned.
    Ban = 19,
    /// Not sent.
    NotSupportHeader = 20,
    /// CONNACK: the client key is empty or unusable.
    ClientKeyIsEmpty = 21,
    /// CONNACK: the user has too many sessions. SENDACK: too many sends on this connection.
    RateLimit = 22,
    /// SENDACK: `clientChannelTypes` does not list the channel's type.
    NotSupportChannelType = 23,
    /// SENDACK: the channel was disbanded.
    Disband = 24,
    /// SENDACK: the sender may not send at all.
    SendBan = 25,
    /// SENDACK: the cluster is out of disk space. Not in WuKongIM; the gap leaves room for its next codes.
    DiskFull = 31,
    /// SENDACK: an import is in progress. Not in WuKongIM.
    WritesPaused = 32,
}

impl From<Code> for u8 {
    fn from(code: Code) -> Self {
        code as Self
    }
}

/// A value that is not a known reason code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown reason code {0}")]
pub struct UnknownCode(pub u8);

impl TryFrom<u8> for Code {
    type Error = UnknownCode;

    fn try_from(value: u8) -> Result<Self, UnknownCode> {
        Self::from_u8(value).ok_or(UnknownCode(value))
    }
}

impl core::fmt::Display for Code {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} ({})", self.name(), u8::from(*self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip() {
        for value in (0..=25_u8).chain([31, 32]) {
            let code = Code::try_from(value);
            assert_eq!(code.map(u8::from), Ok(value));
        }
        assert_eq!(Code::ALL.len(), 28);
        assert_eq!(Code::try_from(26), Err(UnknownCode(26)));
    }

    #[test]
    fn names_match_protocol_table() {
        assert_eq!(Code::AuthFail.name(), "AuthFail");
        assert_eq!(Code::ClientKeyIsEmpty.to_string(), "ClientKeyIsEmpty (21)");
    }
}
