//! Records the results of changes in the replicated deduplication window.
//!
//! A retransmitted request gets its first result on any leader. Evaluating it again could undo a
//! later change or trim later messages, even if it changed nothing the first time.

use crate::{
    model::change::{ChangeError, ChangeResult, Changed, Operation},
    shard::{
        replica::{Replica, digest_of_request},
        routing::Caller,
    },
};

/// Identifies a request in [`crate::entry::Command::Patch`].
pub(super) fn key_of(caller: Caller) -> [u8; 16] {
    digest_of_request(caller).to_le_bytes()
}

/// Operations that are always safe to repeat take no room in the window, which sends share.
pub(super) fn is_recorded(operation: &Operation) -> bool {
    !matches!(
        operation,
        Operation::MarkRead { .. }
            | Operation::Maintain { .. }
            | Operation::Import(_)
            | Operation::Trim { dry_run: true, .. }
    )
}

/// Stores a result as a tag and a number. An edit needs a second record, under the inverted digest.
/// The tags are part of the storage format.
pub(in crate::shard) fn record(replica: &mut Replica, key: [u8; 16], result: &ChangeResult) {
    let digest = u128::from_le_bytes(key);
    let (id, seq) = match *result {
        Ok(Changed::Done) => (0, 0),
        Ok(Changed::Edited { seq, version, updated_ms }) => {
            replica.dedupe.insert(!digest, updated_ms, version);
            (1, seq)
        }
        Ok(Changed::Trimmed { floor, has_advanced: false }) => (2, floor),
        Ok(Changed::Trimmed { floor, has_advanced: true }) => (3, floor),
        Ok(Changed::Step { next: None }) => (4, 0),
        Ok(Changed::Step { next: Some(next) }) => (5, next),
        Err(ChangeError::Invalid) => (-1, 0),
        Err(ChangeError::NotFound) => (-2, 0),
        Err(ChangeError::VersionConflict) => (-3, 0),
        Err(ChangeError::IdempotencyConflict) => (-4, 0),
        Err(ChangeError::NotUpdatable) => (-5, 0),
        Err(ChangeError::Exhausted) => (-6, 0),
    };
    replica.dedupe.insert(digest, id, seq);
}

pub(in crate::shard) fn find(replica: &Replica, key: [u8; 16]) -> Option<ChangeResult> {
    let digest = u128::from_le_bytes(key);
    Some(match replica.dedupe.find(digest)? {
        (0, _) => Ok(Changed::Done),
        (1, seq) => {
            let (updated_ms, version) = replica.dedupe.find(!digest)?;
            Ok(Changed::Edited { seq, version, updated_ms })
        }
        (2, floor) => Ok(Changed::Trimmed { floor, has_advanced: false }),
        (3, floor) => Ok(Changed::Trimmed { floor, has_advanced: true }),
        (4, _) => Ok(Changed::Step { next: None }),
        (5, next) => Ok(Changed::Step { next: Some(next) }),
        (-1, _) => Err(ChangeError::Invalid),
        (-2, _) => Err(ChangeError::NotFound),
        (-3, _) => Err(ChangeError::VersionConflict),
        (-4, _) => Err(ChangeError::IdempotencyConflict),
        (-5, _) => Err(ChangeError::NotUpdatable),
        (-6, _) => Err(ChangeError::Exhausted),
        _ => return None,
    })
}
