//! The demo's accounts and channels, as a fixed number of keys in the metadata group.
//!
//! An eviction is recorded before it is carried out, and its key is freed afterwards. The next
//! request that needs a key completes an interrupted eviction, so no data outlives its record.

mod slots;

use std::cell::Cell;

use jindou_core::{
    model::{
        demo::KEY_PREFIX,
        erasure::{ErasureCommand, ErasureRequest},
        id::ChannelId,
    },
    request::{Reply, Request, Target},
};

use self::slots::{Admission, Slots};
pub(super) use self::slots::{Purpose, Subject, Verifier};
use super::{channels, limits::limited};
use crate::{backend::change::error::from_reply, protocol::response::ApiError, state::ApiState};

/// Another request may take the key that an eviction has freed.
const ATTEMPTS_MAX: usize = 4;

/// Applies `change` atomically. It runs again after a concurrent write.
async fn update<T>(
    api: &ApiState,
    change: impl Fn(&mut Slots) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let outcome = Cell::new(None);
    api.update_cluster_keys(KEY_PREFIX, usize::MAX, |keys| {
        let mut slots = Slots::decode(keys, api.node.now().unix_ms);
        outcome.set(Some(change(&mut slots)?));
        Ok(slots.into_writes())
    })
    .await?;
    outcome.take().ok_or(ApiError::Internal)
}

/// Gives a subject a key, or marks it as in use. If it is new and the demo is full, the longest-idle one is evicted.
/// `check` may set the subject's verifier in the same write, or reject it.
pub(super) async fn register<T>(
    api: &ApiState,
    subject: &Subject,
    purpose: Purpose,
    check: impl Fn(&mut Option<Verifier>) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    for _ in 0..ATTEMPTS_MAX {
        match update(api, |slots| slots.admit(subject, purpose, &check)).await? {
            Admission::Admitted(value) => return Ok(value),
            Admission::AfterEvicting(subjects) => {
                for evicted in &subjects {
                    evict(api, evicted).await?;
                }
            }
        }
    }
    Err(limited("the demo is full"))
}

/// Marks those of the subjects that are registered as in use.
pub(super) async fn touch(api: &ApiState, subjects: &[Subject]) -> Result<(), ApiError> {
    let touch = |slots: &mut Slots| {
        subjects.iter().for_each(|subject| slots.touch(subject));
        Ok(())
    };
    update(api, touch).await
}

async fn evict(api: &ApiState, subject: &Subject) -> Result<(), ApiError> {
    match subject {
        Subject::Account(uid) => {
            let group = api.node.raft_group_of(uid);
            let start = ErasureCommand::Start { uid: uid.clone(), keep_messages: false };
            let request = Request::Erasure(ErasureRequest::Write(group, start).into());
            let reply = api.node.request(Target::RaftGroup(group), request).await;
            if reply != Reply::Done {
                return Err(from_reply(&reply));
            }
        }
        Subject::Channel(id, kind) => {
            channels::close(api, ChannelId::new(id.clone(), *kind)).await?
        }
    }
    let free = |slots: &mut Slots| {
        slots.free(subject);
        Ok(())
    };
    update(api, free).await
}

#[cfg(test)]
mod tests;
