//! A cache of serialized messages. Most reads fetch the same recent messages of busy channels, and
//! their JSON is identical for all readers.

use std::{cell::RefCell, rc::Rc, sync::Arc};

use jindou_core::{model::message::SharedMessage, util::map::Map};

use crate::{
    backend::message::object::{self, MessageJson},
    json::to_json_with_capacity,
};

/// The approximate capacity per shard, in bytes.
const SIZE_MAX: usize = 8 << 20;
/// Larger payloads are not cached: serializing them costs little more than a copy.
const PAYLOAD_SIZE_MAX: usize = 4 << 10;

/// One shard's cache, keyed by message ID.
#[derive(Debug, Default)]
pub(crate) struct MessageJsonCache(RefCell<Inner>);

#[derive(Debug, Default)]
struct Inner {
    entries: Map<i64, (SharedMessage, Rc<str>)>,
    size: usize,
}

impl MessageJsonCache {
    /// The serialized [`MessageJson::new`] of a message, or `None` if it is too large to cache.
    pub(crate) fn get_or_insert(&self, message: &SharedMessage) -> Option<Rc<str>> {
        if message.payload.len() > PAYLOAD_SIZE_MAX {
            return None;
        }
        let mut cache = self.0.borrow_mut();
        if let Some((known, text)) = cache.entries.get(&message.id)
            // Messages from peers are new allocations each time.
            && (Arc::ptr_eq(known, message) || known == message)
        {
            return Some(text.clone());
        }
        let json = to_json_with_capacity(&MessageJson::new(message), object::size(message));
        let text: Rc<str> = std::str::from_utf8(&json).ok()?.into();
        cache.put(message.clone(), text.clone());
        Some(text)
    }
}

impl Inner {
    fn put(&mut self, message: SharedMessage, text: Rc<str>) {
        self.size += size(&message, &text);
        if let Some((old, text)) = self.entries.insert(message.id, (message, text)) {
            self.size -= size(&old, &text);
        }
        while self.size > SIZE_MAX {
            let Some((_, (old, text))) = self.entries.swap_remove_index(0) else { break };
            self.size -= size(&old, &text);
        }
    }
}

fn size(message: &SharedMessage, text: &str) -> usize {
    320 + message.payload.len() + text.len()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::{json::to_json, testing::message};

    #[test]
    fn json_is_reused_only_for_identical_message() {
        let cache = MessageJsonCache::default();
        let first: SharedMessage = message(1, "g", 2).into();
        let text = cache.get_or_insert(&first).unwrap();
        assert_eq!(text.as_bytes(), to_json(&MessageJson::new(&first)));
        let again = SharedMessage::new((*first).clone());
        assert!(Rc::ptr_eq(&text, &cache.get_or_insert(&again).unwrap()));
        let mut other = (*first).clone();
        other.payload = "another".into();
        let other = cache.get_or_insert(&other.into()).unwrap();
        assert_ne!(text, other);
        assert_eq!(cache.0.borrow().entries.len(), 1);
    }

    #[test]
    fn cache_size_is_limited() {
        let cache = MessageJsonCache::default();
        let mut large = message(1, "g", 2);
        large.payload = vec![7; PAYLOAD_SIZE_MAX].into();
        for id in 0..2_000 {
            large.id = id;
            assert!(cache.get_or_insert(&large.clone().into()).is_some());
        }
        let kept = cache.0.borrow();
        let sum: usize = kept.entries.values().map(|(message, text)| size(message, text)).sum();
        assert_eq!(kept.size, sum);
        assert!((SIZE_MAX / 2..=SIZE_MAX).contains(&sum));
        drop(kept);
        large.payload = vec![7; PAYLOAD_SIZE_MAX + 1].into();
        assert!(cache.get_or_insert(&large.into()).is_none());
    }
}
