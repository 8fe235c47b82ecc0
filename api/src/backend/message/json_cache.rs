//! A cache of serialized messages. Most reads fetch the same recent messages of busy channels, and
//! their JSON is identical for all readers. An entry is used only for an equal message, so changes
//! need no invalidation.

use std::{cell::RefCell, rc::Rc, sync::Arc};

use jindou_core::{
    model::{
        channel_info::kind,
        message::{SharedMessage, flag},
    },
    util::map::Map,
};

use crate::{
    backend::message::object::{self, MessageJson},
    json::to_json_with_capacity,
};

/// The approximate capacity per shard, in bytes.
const SIZE_MAX: usize = 8 << 20;
/// Larger payloads are not cached: serializing them costs little more than a copy.
const PAYLOAD_SIZE_MAX: usize = 4 << 10;

/// One shard's cache, keyed by message ID and by whether the sender is the reader's peer.
#[derive(Debug, Default)]
pub(crate) struct MessageJsonCache(RefCell<Inner>);

#[derive(Debug, Default)]
struct Inner {
    entries: Map<(i64, bool), Entry>,
    size: usize,
    /// The next index to evict. It must advance, because an eviction moves the newest entry there.
    hand: usize,
}

#[derive(Debug)]
struct Entry {
    message: SharedMessage,
    /// Replaces the channel ID.
    peer: Option<Box<str>>,
    text: Rc<str>,
}

impl MessageJsonCache {
    /// The serialized [`MessageJson::for_peer`] of a message, or `None` if caching it does not pay.
    pub(crate) fn get_or_insert(&self, message: &SharedMessage, reader: &str) -> Option<Rc<str>> {
        // Only one user fetches a direct chat's command, so it would evict others for nothing.
        let is_read_once =
            message.channel.kind == kind::PERSON && message.flags & flag::SYNC_ONCE != 0;
        if is_read_once || message.payload.len() > PAYLOAD_SIZE_MAX {
            return None;
        }
        let peer = object::peer_id(message, reader);
        let key = (message.id, peer == Some(&*message.from));
        let mut cache = self.0.borrow_mut();
        if let Some(known) = cache.entries.get(&key)
            // Messages from peers are new allocations each time.
            && (Arc::ptr_eq(&known.message, message) || known.message == *message)
            && known.peer.as_deref() == peer
        {
            return Some(known.text.clone());
        }
        let json = MessageJson::new(message).for_peer(reader);
        let json = to_json_with_capacity(&json, object::size(message));
        let text: Rc<str> = std::str::from_utf8(&json).ok()?.into();
        let (message, peer) = (message.clone(), peer.map(Box::from));
        cache.put(key, Entry { message, peer, text: text.clone() });
        Some(text)
    }
}

impl Inner {
    fn put(&mut self, key: (i64, bool), entry: Entry) {
        self.size += entry.size();
        if let Some(old) = self.entries.insert(key, entry) {
            self.size -= old.size();
        }
        while self.size > SIZE_MAX {
            let index = if self.hand + 1 < self.entries.len() { self.hand } else { 0 };
            let Some((_, old)) = self.entries.swap_remove_index(index) else { break };
            self.hand = index + 1;
            self.size -= old.size();
        }
    }
}

impl Entry {
    fn size(&self) -> usize {
        let peer = self.peer.as_deref().map_or(0, str::len);
        320 + self.message.payload.len() + peer + self.text.len()
    }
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
        let text = cache.get_or_insert(&first, "").unwrap();
        assert_eq!(text.as_bytes(), to_json(&MessageJson::new(&first)));
        let again = SharedMessage::new((*first).clone());
        assert!(Rc::ptr_eq(&text, &cache.get_or_insert(&again, "").unwrap()));
        let mut other = (*first).clone();
        other.payload = "another".into();
        let other = cache.get_or_insert(&other.into(), "").unwrap();
        assert_ne!(text, other);
        assert_eq!(cache.0.borrow().entries.len(), 1);
    }

    #[test]
    fn commands_are_cached_only_if_several_users_fetch_them() {
        for (id, channel_type, is_cached) in [("g____cmd", 2, true), ("a@b____cmd", 1, false)] {
            let mut command = message(1, id, channel_type);
            command.flags |= flag::SYNC_ONCE;
            let text = MessageJsonCache::default().get_or_insert(&command.into(), "");
            assert_eq!(text.is_some(), is_cached, "{id}");
        }
    }

    #[test]
    fn revision_and_peer_select_the_json() {
        let cache = MessageJsonCache::default();
        let original = message(1, "b@a", 1);
        let mut revised = original.to_deleted();
        revised.payload = original.payload.clone();
        for message in [original.clone(), revised, original].map(SharedMessage::new) {
            for (reader, shown) in [("", "b"), ("b", "a"), ("a", "b"), ("b", "a"), ("", "b")] {
                let text = cache.get_or_insert(&message, reader).unwrap();
                assert!(text.contains(&format!(r#""channel_id":"{shown}""#)), "{reader}: {text}");
                assert_eq!(text.contains("is_deleted"), message.is_deleted());
            }
        }
    }

    #[test]
    fn full_cache_keeps_the_latest_messages() {
        let cache = MessageJsonCache::default();
        let mut large = message(1, "g", 2);
        large.payload = vec![7; PAYLOAD_SIZE_MAX].into();
        for id in 0..2_000 {
            large.id = id;
            cache.get_or_insert(&large.clone().into(), "").unwrap();
        }
        let oldest = cache.0.borrow().entries.keys().map(|(id, _)| *id).min().unwrap();
        assert!(oldest > 1_000, "message {oldest} is still cached");
    }

    #[test]
    fn cache_size_is_limited() {
        let cache = MessageJsonCache::default();
        let mut large = message(1, "g", 2);
        large.payload = vec![7; PAYLOAD_SIZE_MAX].into();
        for id in 0..2_000 {
            large.id = id;
            assert!(cache.get_or_insert(&large.clone().into(), "").is_some());
        }
        let kept = cache.0.borrow();
        let sum: usize = kept.entries.values().map(Entry::size).sum();
        assert_eq!(kept.size, sum);
        assert!((SIZE_MAX / 2..=SIZE_MAX).contains(&sum));
        drop(kept);
        large.payload = vec![7; PAYLOAD_SIZE_MAX + 1].into();
        assert!(cache.get_or_insert(&large.into(), "").is_none());
    }
}
