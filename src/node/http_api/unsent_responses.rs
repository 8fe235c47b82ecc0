//! Limits the memory of the client API's responses that clients have yet to read.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use jindou_api::ClientRejection;
use jindou_core::model::id::Name;

/// A response up to this size is always sent; the connection limit bounds their total.
const SMALL_SIZE: usize = 64 << 10;
/// A user who has this much unsent gets no further large response.
const USER_SIZE_MAX: usize = 2 << 20;
/// The lowest limit of a shard. It exceeds [`USER_SIZE_MAX`] plus the largest response.
const SHARD_SIZE_MIN: usize = 16 << 20;

/// The large responses of one shard. The lock is uncontended: [`Bytes`] needs an owner that is `Send`.
pub(super) struct UnsentResponses {
    sizes: Arc<Mutex<Sizes>>,
    size_max: usize,
}

#[derive(Default)]
struct Sizes {
    total: usize,
    /// Only users with unsent responses.
    by_user: HashMap<Name, usize>,
}

fn lock(sizes: &Mutex<Sizes>) -> MutexGuard<'_, Sizes> {
    sizes.lock().unwrap_or_else(PoisonError::into_inner)
}

impl UnsentResponses {
    pub(super) fn new(size_max: usize) -> Self {
        Self { sizes: Arc::default(), size_max: size_max.max(SHARD_SIZE_MIN) }
    }

    /// Returns the same body, which counts until the HTTP server drops it.
    pub(super) fn charge(&self, uid: Name, body: Bytes) -> Result<Bytes, ClientRejection> {
        if body.len() <= SMALL_SIZE {
            return Ok(body);
        }
        let mut sizes = lock(&self.sizes);
        if sizes.by_user.get(&uid).is_some_and(|size| *size >= USER_SIZE_MAX) {
            return Err(ClientRejection::SlowReader);
        }
        if sizes.total >= self.size_max {
            return Err(ClientRejection::Overloaded);
        }
        sizes.total += body.len();
        *sizes.by_user.entry(uid.clone()).or_default() += body.len();
        Ok(Bytes::from_owner(Charged { body, uid, sizes: self.sizes.clone() }))
    }
}

struct Charged {
    body: Bytes,
    uid: Name,
    sizes: Arc<Mutex<Sizes>>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        let mut sizes = lock(&self.sizes);
        sizes.total -= self.body.len();
        match sizes.by_user.get_mut(&self.uid) {
            Some(size) if *size > self.body.len() => *size -= self.body.len(),
            Some(_) | None => {
                sizes.by_user.remove(&self.uid);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_the_shard_have_limits_until_responses_are_dropped() {
        let unsent = UnsentResponses::new(0);
        let charge = |uid: &str, size: usize| unsent.charge(uid.into(), vec![0; size].into());
        let mut held = vec![charge("ann", USER_SIZE_MAX - 1), charge("ann", 13 << 20)];
        assert_eq!(charge("ann", SMALL_SIZE + 1).err(), Some(ClientRejection::SlowReader));
        held.push(charge("bob", USER_SIZE_MAX));
        assert_eq!(charge("eve", SMALL_SIZE + 1).err(), Some(ClientRejection::Overloaded));
        assert!(held.iter().all(Result::is_ok) && charge("ann", SMALL_SIZE).is_ok());
        held.truncate(1);
        assert!(charge("ann", SMALL_SIZE + 1).is_ok());
        held.clear();
        let sizes = lock(&unsent.sizes);
        assert_eq!((sizes.total, sizes.by_user.len()), (0, 0));
    }
}
