//! Hooks: external moderation of client sends before they reach their channel (docs/develop/hooks.md).

use bytes::Bytes;

use crate::model::{
    id::{ConnId, Name},
    message::SharedMessage,
};

/// A client's SEND awaiting a verdict ([`crate::effect::Effect::Moderate`]).
#[derive(Clone, Debug)]
pub struct ModerationRequest {
    /// Identifies the request within its shard.
    pub number: u64,
    /// As the client sent it: no seq, no timestamp.
    pub message: SharedMessage,
    pub session: SenderSession,
}

/// The session that a SEND came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SenderSession {
    pub conn: ConnId,
    pub device_id: Name,
    pub device_flag: u8,
    /// 0 slave, 1 master.
    pub device_level: u8,
}

/// A hook's decision about a SEND.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Accept it unchanged.
    Pass,
    /// Accept it with this payload.
    Rewrite(Bytes),
    /// Reject it with this reason code.
    Reject(u8),
    /// The hook failed; [`crate::settings::Settings::hook_fail_open`] decides.
    Unknown,
    /// Like [`Self::Unknown`], but another hook replaced the payload.
    Partial(Bytes),
}

/// A set of channel types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelTypeSet([u64; 4]);

impl ChannelTypeSet {
    /// All channel types.
    pub const ALL: Self = Self([u64::MAX; 4]);

    pub fn contains(&self, kind: u8) -> bool {
        self.0.get(usize::from(kind / 64)).is_some_and(|bits| bits >> (kind % 64) & 1 == 1)
    }
}

impl FromIterator<u8> for ChannelTypeSet {
    fn from_iter<T: IntoIterator<Item = u8>>(kinds: T) -> Self {
        let mut all = Self::default();
        for kind in kinds {
            if let Some(bits) = all.0.get_mut(usize::from(kind / 64)) {
                *bits |= 1 << (kind % 64);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_contains_inserted_types() {
        let some: ChannelTypeSet = [1, 2, 63, 64, 255].into_iter().collect();
        let has: Vec<u8> = (0..=255).filter(|kind| some.contains(*kind)).collect();
        assert_eq!(has, [1, 2, 63, 64, 255]);
        assert!((0..=255).all(|kind| ChannelTypeSet::ALL.contains(kind)));
    }
}
