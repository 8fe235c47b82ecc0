//! `channel`: channel flags. A channel exists if it has this row.
//!
//! ```text
//! key    raft group u16 | kind u8 | id length u16 | id
//! value  version u8 = 2 | bits u8: 1 large, 2 ban, 4 disband, 8 send_ban, 16 allow_stranger
//!        | created i64, Unix ns | updated i64, Unix ms     version 1 ends after the bits
//! ```
//!
//! Written by channel commands and read on a cache miss. Never deleted: `disband` is a flag.

use jindou_core::model::{
    channel_info::ChannelInfo,
    id::{ChannelId, RaftGroupId},
    row::Timestamps,
};

use crate::{
    codec::{Writer, channel_prefix, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "channel";
const VERSION: u8 = 2;
/// Has no timestamps.
const VERSION_1: u8 = 1;

pub(crate) fn key(raft_group: RaftGroupId, channel: &ChannelId) -> Result<Vec<u8>, StorageError> {
    Ok(channel_prefix(NAME, raft_group, channel)?.finish())
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, ChannelId), StorageError> {
    parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.channel()?)))
}

pub(crate) fn encode(info: &ChannelInfo, times: &Timestamps) -> Vec<u8> {
    let ChannelInfo { large, ban, disband, send_ban, allow_stranger } = *info;
    let bits = [large, ban, disband, send_ban, allow_stranger];
    let bits = (0u8..).zip(bits).fold(0, |all, (shift, bit)| all | u8::from(bit) << shift);
    Writer::with_capacity(18)
        .u8(VERSION)
        .u8(bits)
        .i64(times.created_ns)
        .i64(times.updated_ms)
        .finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<(ChannelInfo, Timestamps), StorageError> {
    parse_exact(NAME, "value", value, |value| {
        let version = value.u8()?;
        let bits = value.u8().filter(|bits| *bits < 32)?;
        let info = ChannelInfo {
            large: bits & 1 != 0,
            ban: bits & 2 != 0,
            disband: bits & 4 != 0,
            send_ban: bits & 8 != 0,
            allow_stranger: bits & 16 != 0,
        };
        let times = match version {
            VERSION => Timestamps { created_ns: value.i64()?, updated_ms: value.i64()? },
            VERSION_1 => Timestamps::default(),
            _ => return None,
        };
        Some((info, times))
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::{any_channel, any_info};

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, channel in any_channel(), info in any_info()) {
            let key = key(RaftGroupId(raft_group), &channel).unwrap();
            prop_assert_eq!(parse_key(&key).unwrap(), (RaftGroupId(raft_group), channel));
            let times = Timestamps { created_ns: i64::from(raft_group), updated_ms: -1 };
            prop_assert_eq!(decode(&encode(&info, &times)).unwrap(), (info, times));
        }

        #[test]
        fn version_1_decodes(bits in 0u8..32) {
            let (info, times) = decode(&[1, bits]).unwrap();
            prop_assert_eq!(times, Timestamps::default());
            prop_assert_eq!(encode(&info, &times)[1], bits);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
