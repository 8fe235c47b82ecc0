//! `device`: a device's authentication token.
//!
//! ```text
//! key    raft group u16 | uid length u16 | uid | device flag u8
//! value  version u8 = 3 | level u8 | created i64, Unix ns | updated i64, Unix ms
//!        | JWT cutoffs for this and all flags, 2 i64, Unix ms | token or digest (remainder, UTF-8)
//!        version 2 has no cutoffs, and version 1 no timestamps either
//! ```
//!
//! Written by token commands and read in full with the user. Deleted when the user is erased. An
//! empty token rejects every login.

use jindou_core::model::{
    id::{Name, RaftGroupId},
    row::{Device, JwtCutoffs, Timestamps},
};

use crate::{
    codec::{Cursor, Writer, name_prefix, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "device";
const VERSION: u8 = 3;
/// Written unless there is a cutoff, which needs entry format 11.
const VERSION_2: u8 = 2;
/// Has no timestamps.
const VERSION_1: u8 = 1;

/// The key prefix of a user's devices.
pub(crate) fn prefix(raft_group: RaftGroupId, uid: &str) -> Result<Vec<u8>, StorageError> {
    Ok(name_prefix(NAME, raft_group, uid)?.finish())
}

pub(crate) fn key(
    raft_group: RaftGroupId,
    uid: &str,
    device_flag: u8,
) -> Result<Vec<u8>, StorageError> {
    Ok(name_prefix(NAME, raft_group, uid)?.u8(device_flag).finish())
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, Name, u8), StorageError> {
    parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.name()?, key.u8()?)))
}

pub(crate) fn encode(device: &Device) -> Vec<u8> {
    let has_cutoffs = device.jwt_cutoffs != JwtCutoffs::default();
    let mut value = Writer::with_capacity(34 + device.token.len())
        .u8(if has_cutoffs { VERSION } else { VERSION_2 })
        .u8(device.level)
        .i64(device.times.created_ns)
        .i64(device.times.updated_ms);
    if has_cutoffs {
        value = value.i64(device.jwt_cutoffs.own_ms).i64(device.jwt_cutoffs.all_ms);
    }
    value.bytes(device.token.as_bytes()).finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<Device, StorageError> {
    let parse = || {
        let mut value = Cursor::new(value);
        let (version, level) = (value.u8()?, value.u8()?);
        let times = match version {
            VERSION | VERSION_2 => {
                Timestamps { created_ns: value.i64()?, updated_ms: value.i64()? }
            }
            VERSION_1 => Timestamps::default(),
            _ => return None,
        };
        let jwt_cutoffs = match version {
            VERSION => JwtCutoffs { own_ms: value.i64()?, all_ms: value.i64()? },
            _ => JwtCutoffs::default(),
        };
        let token = String::from_utf8(value.rest().to_vec()).ok()?;
        Some(Device { level, token, times, jwt_cutoffs })
    };
    parse().ok_or_else(|| StorageError::corrupt(NAME, "value"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::any_name;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, uid in any_name(), flag: u8, level: u8, token: String) {
            let key = key(RaftGroupId(raft_group), &uid, flag).unwrap();
            prop_assert!(key.starts_with(&prefix(RaftGroupId(raft_group), &uid).unwrap()));
            prop_assert_eq!(parse_key(&key).unwrap(), (RaftGroupId(raft_group), uid, flag));
            let times = Timestamps { created_ns: i64::from(raft_group), updated_ms: -1 };
            let jwt_cutoffs = JwtCutoffs { own_ms: (flag % 2).into(), all_ms: (level % 3).into() };
            let device = Device { level, token, times, jwt_cutoffs };
            prop_assert_eq!(decode(&encode(&device)).unwrap(), device);
        }

        #[test]
        fn version_1_decodes(level: u8, token: String) {
            let value = [&[1, level], token.as_bytes()].concat();
            let times = Timestamps::default();
            prop_assert_eq!(decode(&value).unwrap(), Device { level, token, times, ..Device::default() });
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes));
        }
    }
}
