//! Refuses an import that would destroy data: one from another source, or into a target that has
//! received other writes.

use std::hash::{Hash as _, Hasher as _};

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{
    diff::{Action, Change, Owner, Row},
    model::Snapshot,
    source::Positions,
};

/// Stored in the target before and after a pass writes.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Checkpoint {
    /// How far the source has been read.
    pub(super) positions: Positions,
    /// The target's [`digest`] after the pass; `None` if the pass has not finished.
    pub(super) digest: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the target has data that no import wrote")]
    NotEmpty,
    #[error("the target was imported from another source, or the source has lost data since")]
    OtherSource,
    #[error("clients or backends have written to the target since the last import")]
    Modified,
    #[error("the target has users, channels or messages that the source never had")]
    UnknownRows,
}

pub(super) fn digest(target: &Snapshot) -> u64 {
    let mut hasher = SipHasher13::new();
    target.hash(&mut hasher);
    hasher.finish()
}

/// Checks the target before `changes` are written. The caller verifies the checkpoint's positions.
pub(super) fn check(
    checkpoint: Option<&Checkpoint>,
    source: &Snapshot,
    target: &Snapshot,
    changes: &[Change],
) -> Option<Refusal> {
    let Some(checkpoint) = checkpoint else {
        return (digest(target) != digest(&Snapshot::default())).then_some(Refusal::NotEmpty);
    };
    if checkpoint.digest.is_some_and(|expected| expected != digest(target)) {
        return Some(Refusal::Modified);
    }
    // Without a digest and positions, only the rows themselves can reveal a mistake.
    let is_verified = checkpoint.digest.is_some() && !checkpoint.positions.is_empty();
    let is_known = |row: &Row| match row.owner() {
        Owner::Cluster => true,
        Owner::Channel(_) if matches!(row, Row::Trimmed(..)) => true,
        Owner::User(uid) => source.users.contains_key(uid),
        Owner::Channel(channel) => source.channels.contains_key(channel),
    };
    let mut removed = changes.iter().filter(|c| c.action == Action::Remove).map(|c| &c.row);
    removed
        .any(|row| matches!(row, Row::Messages(..)) || !(is_verified || is_known(row)))
        .then_some(Refusal::UnknownRows)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            diff::diff,
            model::{Channel, List},
        },
        *,
    };

    fn group(id: &str, member: &str, last_seq: u64) -> Snapshot {
        let (mut snapshot, channel) = (Snapshot::default(), Channel { id: id.into(), kind: 2 });
        snapshot.channel_mut(&channel).list_mut(List::Subscribers).insert(member.into());
        snapshot.last_seqs.extend((last_seq > 0).then_some((channel, last_seq)));
        snapshot
    }

    #[test]
    fn interrupted_import_resumes_unless_target_has_unknown_rows() {
        let source = group("g", "a", 5);
        let resume =
            |target| check(Some(&Checkpoint::default()), &source, &target, &diff(&source, &target));
        assert_eq!(resume(group("g", "removed", 3)), None);
        assert_eq!(resume(group("g", "a", 6)), Some(Refusal::UnknownRows));
        assert_eq!(resume(group("other", "a", 0)), Some(Refusal::UnknownRows));
    }

    #[test]
    fn first_import_needs_empty_target() {
        let source = group("g", "a", 5);
        assert_eq!(check(None, &source, &Snapshot::default(), &[]), None);
        assert_eq!(check(None, &source, &source, &[]), Some(Refusal::NotEmpty));
    }
}
