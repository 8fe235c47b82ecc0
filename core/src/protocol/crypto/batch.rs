//! Batched encryption and signing of a turn's packets. They are written with placeholders, and the
//! ciphertexts and message keys are filled in sixteen at a time.

use core::{cmp::Reverse, ops::Range};

#[cfg(target_arch = "x86_64")]
use super::simd::{LANES, Lanes};
use super::{Cipher, MESSAGE_KEY_SIZE, sealed_size, with_signed_recv};
use crate::protocol::frame::RecvHead;

/// With fewer packets of equal length, the scalar path is as fast.
#[cfg(target_arch = "x86_64")]
const LANES_MIN: usize = 4;
/// Larger packets use the scalar path, because sixteen would not fit in the CPU cache.
#[cfg(target_arch = "x86_64")]
const SIGNED_SIZE_MAX: usize = 6 << 10;
/// A batch is full at this many packets or bytes.
const COUNT_MAX: usize = 64;
const TEXT_SIZE_MAX: usize = 64 << 10;

/// A written packet that still needs its message key and payload encryption.
#[derive(Clone, Debug)]
pub struct UnsealedPacket {
    /// The connection's cipher.
    pub cipher: Cipher,
    /// The offset of the message key.
    pub key_at: usize,
    /// The plaintext, which is encrypted in place. Space for the wire form is reserved.
    pub payload: Option<Range<usize>>,
}

impl UnsealedPacket {
    /// Adjusts the offsets after the packet's end moved from `from` to `to`.
    pub(crate) fn move_to(&mut self, from: usize, to: usize) {
        let moved = |place: usize| to - (from - place);
        self.key_at = moved(self.key_at);
        self.payload = self.payload.take().map(|range| moved(range.start)..moved(range.end));
    }
}

/// An unsealed RECV whose copies are sealed for many connections.
#[derive(Debug)]
pub(crate) struct SealTemplate {
    packet: UnsealedPacket,
    /// The signed fields that precede the payload.
    head: Vec<u8>,
}

impl SealTemplate {
    pub(crate) fn new(packet: UnsealedPacket, head: &RecvHead<'_>) -> Self {
        Self { packet, head: with_signed_recv(head, |parts| parts.concat()) }
    }
}

/// The inputs for one message key.
#[derive(Clone, Copy)]
pub(super) struct Job<'a> {
    pub(super) cipher: Cipher,
    /// The signed fields that precede the payload.
    pub(super) head: &'a [u8],
    /// The plaintext, if any. The key covers its wire form.
    pub(super) payload: Option<&'a [u8]>,
}

#[cfg(target_arch = "x86_64")]
impl Job<'_> {
    /// The size of the payload's wire form.
    pub(super) fn sealed_size(&self) -> usize {
        self.payload.map_or(0, |payload| sealed_size(payload.len()))
    }
}

#[derive(Debug)]
struct PendingPacket {
    packet: UnsealedPacket,
    /// The signed fields that precede the payload, in `SealBatch::text`.
    head: Range<usize>,
}

/// Packets awaiting encryption and signing, with reusable buffers.
#[derive(Debug)]
pub struct SealBatch {
    #[cfg(target_arch = "x86_64")]
    lanes: Option<Lanes>,
    pending: Vec<PendingPacket>,
    text: Vec<u8>,
}

impl Default for SealBatch {
    fn default() -> Self {
        Self {
            #[cfg(target_arch = "x86_64")]
            lanes: Lanes::detect(),
            pending: Vec::new(),
            text: Vec::new(),
        }
    }
}

impl SealBatch {
    /// Queues a written RECV.
    pub fn push(&mut self, packet: UnsealedPacket, head: &RecvHead<'_>) {
        with_signed_recv(head, |parts| self.push_signed(packet, &parts));
    }

    /// Queues a copy of the last packet for another recipient, located `shift` bytes later.
    pub fn push_copy(&mut self, cipher: Cipher, shift: usize) {
        debug_assert!(!self.pending.is_empty(), "the packet was sealed before it was copied");
        let Some(PendingPacket { packet, head }) = self.pending.last() else { return };
        let payload = packet.payload.as_ref().map(|range| range.start + shift..range.end + shift);
        let packet = UnsealedPacket { cipher, key_at: packet.key_at + shift, payload };
        self.pending.push(PendingPacket { packet, head: head.clone() });
    }

    /// Queues a copy of a template's packet that starts at `offset`.
    pub(crate) fn push_template(&mut self, template: &SealTemplate, cipher: Cipher, offset: usize) {
        let UnsealedPacket { key_at, payload, .. } = &template.packet;
        let payload = payload.as_ref().map(|range| range.start + offset..range.end + offset);
        let packet = UnsealedPacket { cipher, key_at: key_at + offset, payload };
        self.push_signed(packet, &[&template.head]);
    }

    /// Queues a packet whose key covers `parts` followed by the payload.
    pub(super) fn push_signed(&mut self, packet: UnsealedPacket, parts: &[&[u8]]) {
        let start = self.text.len();
        parts.iter().for_each(|part| self.text.extend_from_slice(part));
        self.pending.push(PendingPacket { packet, head: start..self.text.len() });
    }

    /// Whether a larger batch would be no more efficient.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.pending.len() >= COUNT_MAX || self.text.len() >= TEXT_SIZE_MAX
    }

    /// Encrypts and signs the queued packets in `out`.
    #[inline]
    pub fn seal(&mut self, out: &mut [u8]) {
        if !self.pending.is_empty() {
            self.seal_pending(out);
        }
    }

    fn seal_pending(&mut self, out: &mut [u8]) {
        // The longest packet determines a group's cost.
        self.pending.sort_unstable_by_key(|pending| Reverse(pending.signed_size()));
        let mut rest = self.pending.as_slice();
        while let Some((first, others)) = rest.split_first() {
            #[cfg(target_arch = "x86_64")]
            if let Some(lanes) = &mut self.lanes
                && let (group, later) = rest.split_at(rest.len().min(LANES))
                && is_simd_faster(group)
            {
                seal_group(lanes, group, &self.text, out);
                rest = later;
                continue;
            }
            first.seal(&self.text, out);
            rest = others;
        }
        self.pending.clear();
        self.text.clear();
        self.text.shrink_to(TEXT_SIZE_MAX);
    }
}

impl PendingPacket {
    /// Bytes that the key covers.
    fn signed_size(&self) -> usize {
        let payload = self.packet.payload.as_ref();
        self.head.len() + payload.map_or(0, |payload| sealed_size(payload.len()))
    }

    fn job<'a>(&self, text: &'a [u8], out: &'a [u8]) -> Job<'a> {
        let UnsealedPacket { cipher, payload, .. } = &self.packet;
        let payload = payload.clone().map(|payload| out.get(payload).unwrap_or_default());
        Job { cipher: *cipher, head: text.get(self.head.clone()).unwrap_or_default(), payload }
    }

    /// The scalar path.
    fn seal(&self, text: &[u8], out: &mut [u8]) {
        let job = self.job(text, out);
        let sealer = job.cipher.prepare();
        let mut sealed = Vec::new();
        if let Some(payload) = job.payload {
            sealer.seal(payload, &mut sealed);
        }
        let key = sealer.message_key([job.head, &sealed]);
        self.fill(&sealed, &key, out);
    }

    fn fill(&self, sealed: &[u8], key: &[u8; MESSAGE_KEY_SIZE], out: &mut [u8]) {
        let payload_at = self.packet.payload.as_ref().map_or(0, |payload| payload.start);
        for (at, bytes) in [(payload_at, sealed), (self.packet.key_at, key)] {
            if let Some(place) = out.get_mut(at..at + bytes.len()) {
                place.copy_from_slice(bytes);
            }
        }
    }
}

/// Whether SIMD is faster for this group, which is sorted longest first.
#[cfg(target_arch = "x86_64")]
fn is_simd_faster(group: &[PendingPacket]) -> bool {
    let longest = group.first().map_or(0, PendingPacket::signed_size);
    let all: usize = group.iter().map(PendingPacket::signed_size).sum();
    longest <= SIGNED_SIZE_MAX && all >= LANES_MIN * longest
}

#[cfg(target_arch = "x86_64")]
fn seal_group(lanes: &mut Lanes, group: &[PendingPacket], text: &[u8], out: &mut [u8]) {
    let packet = Job { cipher: Cipher::from_parts([0; 16], [0; 16]), head: &[], payload: None };
    let mut jobs = [packet; LANES];
    for (job, pending) in jobs.iter_mut().zip(group) {
        *job = pending.job(text, out);
    }
    let keys = lanes.seal(jobs.get(..group.len()).unwrap_or_default());
    for (lane, (pending, key)) in group.iter().zip(&keys).enumerate() {
        pending.fill(lanes.sealed(lane), key, out);
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::expect_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::frame::{Flags, VERSION_LATEST, encode_recv, encode_unsealed_recv};

    /// Compares scalar and batched output.
    fn check(recvs: &[(RecvHead<'_>, Cipher, Vec<u8>)], version: u8) {
        let (mut scalar, mut batched) = (Vec::new(), Vec::new());
        let mut batch = SealBatch::default();
        for (head, cipher, payload) in recvs {
            encode_recv(&mut scalar, version, head, Some(cipher), payload).expect("it fits");
            let packet = encode_unsealed_recv(&mut batched, version, head, cipher, payload);
            batch.push(packet.expect("it fits"), head);
        }
        batch.seal(&mut batched);
        let sizes: Vec<usize> = recvs.iter().map(|(_, _, payload)| payload.len()).collect();
        assert!(scalar == batched, "payloads of {sizes:?} bytes");
    }

    fn any_cipher() -> impl Strategy<Value = Cipher> {
        any::<([u8; 16], [u8; 16])>().prop_map(|(key, iv)| Cipher::from_parts(key, iv))
    }

    /// Mostly typical message sizes; some are empty or too long for SIMD.
    fn any_payload() -> impl Strategy<Value = Vec<u8>> {
        let size = prop_oneof![8 => 0..300_usize, 1 => 300..6_000_usize];
        size.prop_flat_map(|size| prop::collection::vec(any::<u8>(), size))
    }

    #[test]
    fn batch_matches_scalar_at_block_boundaries() {
        for size in 0..200 {
            for from_uid in ["", "a", "a name of 22 characters"] {
                let payload: Vec<u8> = (0..=255).cycle().take(size).collect();
                let head = RecvHead { from_uid, channel_id: "group", ..RecvHead::default() };
                let cipher = |n: u8| Cipher::from_parts([n * 7 + 48; 16], [n ^ 0x5a; 16]);
                let recvs: Vec<_> = (0..17).map(|n| (head, cipher(n), payload.clone())).collect();
                check(&recvs, VERSION_LATEST);
            }
        }
    }

    #[test]
    fn copies_match_scalar() {
        let head = RecvHead { from_uid: "ann", channel_id: "group", ..RecvHead::default() };
        let ciphers = (0..20).map(|n| Cipher::from_parts([n + 48; 16], [n ^ 0x5a; 16]));
        let (mut scalar, mut batched, mut batch) = (Vec::new(), Vec::new(), SealBatch::default());
        let mut size = 0;
        for cipher in ciphers {
            encode_recv(&mut scalar, VERSION_LATEST, &head, Some(&cipher), b"hi").expect("it fits");
            if batched.is_empty() {
                let packet =
                    encode_unsealed_recv(&mut batched, VERSION_LATEST, &head, &cipher, b"hi");
                batch.push(packet.expect("it fits"), &head);
                size = batched.len();
            } else {
                batched.extend_from_within(..size);
                batch.push_copy(cipher, size);
            }
        }
        batch.seal(&mut batched);
        assert_eq!(scalar, batched);
    }

    proptest! {
        #[test]
        fn batch_matches_scalar(
            recvs in prop::collection::vec((any_cipher(), any_payload(), "\\PC{0,60}"), 1..70),
            (message_id, message_seq, timestamp) in any::<(i64, u32, i32)>(),
            version in 2..=VERSION_LATEST,
        ) {
            let recvs: Vec<_> = recvs
                .iter()
                .map(|(cipher, payload, client_msg_no)| {
                    let head = RecvHead {
                        flags: Flags { red_dot: true, ..Flags::default() },
                        from_uid: "ann",
                        channel_id: "group",
                        channel_type: 2,
                        client_msg_no,
                        message_id,
                        message_seq,
                        timestamp,
                        ..RecvHead::default()
                    };
                    (head, *cipher, payload.clone())
                })
                .collect();
            check(&recvs, version);
        }
    }
}
