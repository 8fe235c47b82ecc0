//! Batched verification of the message keys of a turn's SENDs.

use smallvec::SmallVec;

use super::{
    Cipher, MESSAGE_KEY_SIZE,
    batch::{SealBatch, UnsealedPacket},
    with_signed_send,
};
use crate::protocol::frame::Send;

/// Received message keys and their expected values.
#[derive(Debug, Default)]
pub struct VerifyBatch {
    batch: SealBatch,
    received: Vec<[u8; MESSAGE_KEY_SIZE]>,
    expected: Vec<u8>,
}

impl VerifyBatch {
    /// Queues a SEND with its connection's cipher.
    pub fn push(&mut self, cipher: &Cipher, send: &Send<'_>) {
        let packet = UnsealedPacket { cipher: *cipher, key_at: self.expected.len(), payload: None };
        self.expected.resize(self.expected.len() + MESSAGE_KEY_SIZE, 0);
        // A key of the wrong length becomes zeros, which never match.
        self.received.push(send.msg_key.as_bytes().try_into().unwrap_or_default());
        with_signed_send(send, |parts| self.batch.push_signed(packet, &parts));
    }

    /// Whether a larger batch would be no more efficient.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.batch.is_full()
    }

    /// Returns whether each SEND's key is valid, in order, and clears the batch.
    pub fn verify(&mut self) -> SmallVec<[bool; 64]> {
        self.batch.seal(&mut self.expected);
        let expected = self.expected.as_chunks().0;
        let verdicts = self
            .received
            .iter()
            .zip(expected)
            .map(|(received, expected)| received == expected)
            .collect();
        self.received.clear();
        self.expected.clear();
        verdicts
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// How a SEND is corrupted in transit.
    #[derive(Clone, Copy, Debug)]
    enum Tampering {
        Intact,
        Payload,
        Key,
        NoKey,
        ShortKey,
    }

    fn any_tampering() -> impl Strategy<Value = Tampering> {
        let broken = [Tampering::Payload, Tampering::Key, Tampering::NoKey, Tampering::ShortKey];
        prop_oneof![2 => Just(Tampering::Intact), 1 => prop::sample::select(broken.to_vec())]
    }

    proptest! {
        #[test]
        fn batch_verification_matches_scalar(
            sends in prop::collection::vec(
                (any::<([u8; 16], [u8; 16], u32)>(), "[a-z]{0,40}", 0..700_usize, any_tampering()),
                0..90,
            ),
        ) {
            let mut checks = VerifyBatch::default();
            let mut single = Vec::new();
            for ((key, iv, client_seq), client_msg_no, size, tampering) in &sends {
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
                if matches!(tampering, Tampering::Key) {
                    key.rotate_left(1);
                }
                let text = core::str::from_utf8(&key).unwrap_or_default();
                send.msg_key = match tampering {
                    Tampering::NoKey => "",
                    Tampering::ShortKey => text.get(1..).unwrap_or_default(),
                    Tampering::Intact | Tampering::Payload | Tampering::Key => text,
                };
                if matches!(tampering, Tampering::Payload) {
                    send.payload = payload.get(1..).unwrap_or_default();
                }
                checks.push(&cipher, &send);
                single.push(cipher.verify_send(&send));
                prop_assert_eq!(single.last() == Some(&true), matches!(tampering, Tampering::Intact));
            }
            prop_assert_eq!(checks.verify().to_vec(), single);
            prop_assert!(checks.verify().is_empty());
        }
    }
}
