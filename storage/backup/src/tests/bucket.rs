//! The behaviour of an object store, on top of a directory.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use xxhash_rust::xxh3::xxh3_64;

use crate::repository::{Error, Faults, ObjectInfo, Verb};

type Hook = Arc<dyn Fn(Verb, &str) -> Result<(), Error> + Send + Sync>;

#[derive(Default)]
pub(super) struct Bucket(Mutex<Behaviour>);

#[derive(Default)]
pub(super) struct Behaviour {
    pub(super) rng: u64,
    /// The fixture sets it to the model's time.
    pub(super) clock_ms: u64,
    /// For this long, a listing may lack a new object.
    pub(super) lag_ms: u64,
    /// Listings lack all new objects, instead of a random half.
    pub(super) hides_all: bool,
    /// One in this many requests fails, before or after it has taken effect.
    pub(super) failure_odds: u64,
    /// The number of objects that fit.
    pub(super) capacity: Option<usize>,
    /// For this long, an object cannot be deleted.
    pub(super) retention_ms: u64,
    /// By name, when each object was written.
    pub(super) written: BTreeMap<String, u64>,
    pub(super) overwritten: Vec<String>,
    pub(super) requests: Vec<(Verb, String)>,
    /// Runs before each request, without the lock.
    hook: Option<Hook>,
}

pub(super) fn unavailable(name: &str) -> Error {
    Error::Unavailable { operation: format!("access {name}"), reason: "injected".into() }
}

impl Bucket {
    pub(super) fn get(&self) -> MutexGuard<'_, Behaviour> {
        self.0.lock().unwrap()
    }

    pub(super) fn intercept(
        &self,
        hook: impl Fn(Verb, &str) -> Result<(), Error> + Send + Sync + 'static,
    ) {
        self.get().hook = Some(Arc::new(hook));
    }
}

impl Behaviour {
    fn happens(&mut self, odds: u64) -> bool {
        self.rng = xxh3_64(&self.rng.to_be_bytes());
        self.rng.checked_rem(odds) == Some(0)
    }
}

impl Faults for Bucket {
    fn before(&self, verb: Verb, name: &str) -> Result<(), Error> {
        let hook = self.get().hook.clone();
        hook.map_or(Ok(()), |hook| hook(verb, name))?;
        let bucket = &mut *self.get();
        bucket.requests.push((verb, name.into()));
        let (operation, reason) = (format!("change {name}"), "injected".into());
        let is_retained = |written_ms: &u64| written_ms + bucket.retention_ms > bucket.clock_ms;
        if verb == Verb::Put && bucket.capacity.is_some_and(|max| bucket.written.len() >= max) {
            Err(Error::Full { operation, reason })
        } else if matches!(verb, Verb::Put | Verb::Delete)
            && bucket.retention_ms > 0
            && bucket.written.get(name).is_some_and(is_retained)
        {
            Err(Error::Retained { operation, reason })
        } else if bucket.happens(2 * bucket.failure_odds) {
            Err(unavailable(name))
        } else {
            Ok(())
        }
    }

    fn after(&self, verb: Verb, name: &str) -> Result<(), Error> {
        let bucket = &mut *self.get();
        if verb == Verb::Put && bucket.written.insert(name.into(), bucket.clock_ms).is_some() {
            bucket.overwritten.push(name.into());
        } else if verb == Verb::Delete {
            bucket.written.remove(name);
        }
        if bucket.happens(2 * bucket.failure_odds) { Err(unavailable(name)) } else { Ok(()) }
    }

    fn listing(&self, objects: &mut Vec<ObjectInfo>) {
        let bucket = &mut *self.get();
        objects.retain_mut(|object| {
            let written_ms = bucket.written.get(&object.name).copied();
            object.modified_ms = written_ms.unwrap_or(bucket.clock_ms);
            let is_new = bucket.clock_ms.saturating_sub(object.modified_ms) < bucket.lag_ms;
            !(is_new && (bucket.hides_all || bucket.happens(2)))
        });
    }

    fn now_ms(&self, _: Option<u64>) -> Option<u64> {
        Some(self.get().clock_ms)
    }
}
