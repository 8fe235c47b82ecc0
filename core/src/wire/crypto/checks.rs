//! Batched verification of the message keys of a turn's SENDs.

use super::{
    Cipher, MESSAGE_KEY_SIZE,
    batch::{Batch, Blank},
    with_signed_send,
};
use crate::wire::frame::Send;

/// Received message keys and their expected values.
#[derive(Debug, Default)]
pub struct Checks {
    batch: Batch,
    came: Vec<[u8; MESSAGE_KEY_SIZE]>,
    right: Vec<u8>,
}

impl Checks {
    /// Queues a SEND with its connection's cipher.
    pub fn push(&mut self, cipher: &Cipher, send: &Send<'_>) {
        let blank = Blank { cipher: *cipher, key_at: self.right.len(), payload: None };
        self.right.resize(self.right.len() + MESSAGE_KEY_SIZE, 0);
        // A key of the wrong length becomes zeros, which never match.
        self.came.push(send.msg_key.as_bytes().try_into().unwrap_or_default());
        with_signed_send(send, |parts| self.batch.push_signed(blank, &parts));
    }

    /// Whether a larger batch would be no more efficient.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.batch.is_full()
    }

    /// Returns whether each SEND's key is valid, in order, and clears the batch.
    pub fn verdicts(&mut self) -> Vec<bool> {
        self.batch.seal(&mut self.right);
        let right = self.right.as_chunks().0;
        let verdicts = self.came.iter().zip(right).map(|(came, right)| came == right).collect();
        self.came.clear();
        self.right.clear();
        verdicts
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// How a SEND is corrupted in transit.
    #[derive(Clone, Copy, Debug)]
    enum Fate {
        Whole,
        Payload,
        Key,
        NoKey,
        ShortKey,
    }

    fn any_fate() -> impl Strategy<Value = Fate> {
        let broken = [Fate::Payload, Fate::Key, Fate::NoKey, Fate::ShortKey];
        prop_oneof![2 => Just(Fate::Whole), 1 => prop::sample::select(broken.to_vec())]
    }

    proptest! {
        #[test]
        fn many_get_the_verdicts_of_single_checks(
            sends in prop::collection::vec(
                (any::<([u8; 16], [u8; 16], u32)>(), "[a-z]{0,40}", 0..700_usize, any_fate()),
                0..90,
            ),
        ) {
            let mut checks = Checks::default();
            let mut single = Vec::new();
            for ((key, iv, client_seq), client_msg_no, size, fate) in &sends {
                let cipher = Cipher::from_parts(*key, *iv);
                let mut payload = Vec::new();
                cipher.seal(&vec![b'x'; *size], &mut payload);
                let mut send = Send {
                    client_seq: *client_seq,
                    client_msg_no,
                    channel_id: "bob",
                    channel_type: 1,
                    payload: &payload,
                    ..Send::default()
                };
                let mut key = cipher.send_key(&send);
                if matches!(fate, Fate::Key) {
                    key.rotate_left(1);
                }
                let text = core::str::from_utf8(&key).unwrap_or_default();
                send.msg_key = match fate {
                    Fate::NoKey => "",
                    Fate::ShortKey => text.get(1..).unwrap_or_default(),
                    Fate::Whole | Fate::Payload | Fate::Key => text,
                };
                if matches!(fate, Fate::Payload) {
                    send.payload = payload.get(1..).unwrap_or_default();
                }
                checks.push(&cipher, &send);
                single.push(cipher.verify_send(&send));
                prop_assert_eq!(single.last() == Some(&true), matches!(fate, Fate::Whole));
            }
            prop_assert_eq!(checks.verdicts(), single);
            prop_assert!(checks.verdicts().is_empty());
        }
    }
}
