//! Assigns the demo's [IDs](super::ids) to names. Each ID has a slot, which is a key in the
//! metadata group.
//!
//! An eviction is recorded before it is carried out, and its slot is freed afterwards. The slot of
//! an interrupted eviction stays reserved until a later request evicts it again.

mod slots;

use std::cell::Cell;

use futures::future::try_join_all;
use jindou_core::model::demo::KEY_PREFIX;

use self::slots::{Eviction, Slots};
pub(super) use self::slots::{Record, Subject, Verifier, evicted};
use super::{
    accounts, channels,
    ids::Account,
    limits::{NAME_SIZE_MAX, limited},
};
use crate::{
    backend::{change::error::invalid, ids::is_blank},
    protocol::response::ApiError,
    state::ApiState,
};

/// Another node may take over an eviction.
const ATTEMPTS_MAX: usize = 4;

/// Validates the name of an account, group or room.
pub(super) fn name(name: String) -> Result<String, ApiError> {
    if is_blank(&name) || name.len() > NAME_SIZE_MAX || name.contains(char::is_control) {
        let text = format!("a name has 1 to {NAME_SIZE_MAX} bytes, and no control characters");
        return Err(invalid(text));
    }
    Ok(name)
}

/// Reads the registry, and applies `change` atomically. It runs again after a concurrent write.
pub(super) async fn update<T>(
    api: &ApiState,
    change: impl Fn(&mut Slots) -> T,
) -> Result<T, ApiError> {
    let outcome = Cell::new(None);
    api.update_cluster_keys(KEY_PREFIX, usize::MAX, |keys| {
        let mut slots = Slots::decode(keys, api.node.now().unix_ms);
        outcome.set(Some(change(&mut slots)));
        Ok(slots.into_writes())
    })
    .await?;
    outcome.take().ok_or(ApiError::Internal)
}

/// Gives a subject a slot on behalf of `users`, or marks it as in use. If none is free, the
/// longest-idle holder is evicted. `check` may set the verifier in the same write, or reject it.
/// The caller must have its [turn](super::limits::DemoLimits::await_turn).
pub(super) async fn register<T>(
    api: &ApiState,
    subject: &Subject,
    users: &[&Record],
    check: impl Fn(&mut Record) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let mut eviction = Eviction::default();
    for _ in 0..ATTEMPTS_MAX {
        // In one write, so that no other request takes the slot.
        let admit = |slots: &mut Slots| {
            slots.free(&eviction);
            slots.admit(subject, users, &check)
        };
        if let Some(value) = update(api, admit).await?? {
            return Ok(value);
        }
        let online = accounts::connected(api, Account::all()).await?;
        eviction = update(api, |slots| slots.evict_for(subject, users, &online)).await?;
        delete_data(api, &eviction).await?;
    }
    Err(limited("the demo is full"))
}

/// Whether a slot still has its owner. A write to its ID that raced with an eviction must be undone.
pub(super) async fn is_current(api: &ApiState, record: &Record) -> Result<bool, ApiError> {
    update(api, |slots| slots.is_current(record)).await
}

async fn delete_data(api: &ApiState, eviction: &Eviction) -> Result<(), ApiError> {
    if let Some(account) = eviction.account {
        accounts::close(api, account).await?;
        let remove = |channel| channels::remove_user(api, channel, account);
        try_join_all(eviction.left.iter().map(remove)).await?;
    }
    try_join_all(eviction.closed.iter().map(|channel| channels::close(api, channel))).await?;
    Ok(())
}

#[cfg(test)]
mod tests;
