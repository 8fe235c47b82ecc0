//! A cache of serialized messages. Most reads fetch the same recent messages of busy channels, and
//! their JSON is identical for all readers.

use std::{cell::RefCell, rc::Rc, sync::Arc};

use jindou_core::{map::Map, message::SharedMessage};

use crate::{
    json::to_json_of_size,
    message::object::{self, MessageJson},
};

/// The approximate capacity per shard, in bytes.
const SIZE_MAX: usize = 8 << 20;
/// Larger payloads are not cached: serializing them costs little more than a copy.
const PAYLOAD_SIZE_MAX: usize = 4 << 10;

/// One shard's cache, keyed by message ID.
#[derive(Debug, Default)]
pub(crate) struct MessageTexts(RefCell<Kept>);

#[derive(Debug, Default)]
struct Kept {
    texts: Map<i64, (SharedMessage, Rc<str>)>,
    size: usize,
}

impl MessageTexts {
    /// The serialized [`MessageJson::new`] of a message, or `None` if it is too large to cache.
    pub(crate) fn of(&self, message: &SharedMessage) -> Option<Rc<str>> {
        if message.payload.len() > PAYLOAD_SIZE_MAX {
            return None;
        }
        let mut kept = self.0.borrow_mut();
        if let Some((known, text)) = kept.texts.get(&message.id)
            // Messages from peers are new allocations each time.
            && (Arc::ptr_eq(known, message) || known == message)
        {
            return Some(text.clone());
        }
        let json = to_json_of_size(&MessageJson::new(message), object::size(message));
        let text: Rc<str> = std::str::from_utf8(&json).ok()?.into();
        kept.put(message.clone(), text.clone());
        Some(text)
    }
}

impl Kept {
    fn put(&mut self, message: SharedMessage, text: Rc<str>) {
        self.size += size(&message, &text);
        if let Some((old, text)) = self.texts.insert(message.id, (message, text)) {
            self.size -= size(&old, &text);
        }
        while self.size > SIZE_MAX {
            let Some((_, (old, text))) = self.texts.swap_remove_index(0) else { break };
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
    fn a_text_is_made_once_and_for_one_message() {
        let texts = MessageTexts::default();
        let first: SharedMessage = message(1, "g", 2).into();
        let text = texts.of(&first).unwrap();
        assert_eq!(text.as_bytes(), to_json(&MessageJson::new(&first)));
        let again = SharedMessage::new((*first).clone());
        assert!(Rc::ptr_eq(&text, &texts.of(&again).unwrap()));
        let mut other = (*first).clone();
        other.payload = "another".into();
        let other = texts.of(&other.into()).unwrap();
        assert_ne!(text, other);
        assert_eq!(texts.0.borrow().texts.len(), 1);
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let texts = MessageTexts::default();
        let mut large = message(1, "g", 2);
        large.payload = vec![7; PAYLOAD_SIZE_MAX].into();
        for id in 0..2_000 {
            large.id = id;
            assert!(texts.of(&large.clone().into()).is_some());
        }
        let kept = texts.0.borrow();
        let sum: usize = kept.texts.values().map(|(message, text)| size(message, text)).sum();
        assert_eq!(kept.size, sum);
        assert!((SIZE_MAX / 2..=SIZE_MAX).contains(&sum));
        drop(kept);
        large.payload = vec![7; PAYLOAD_SIZE_MAX + 1].into();
        assert!(texts.of(&large.into()).is_none());
    }
}
