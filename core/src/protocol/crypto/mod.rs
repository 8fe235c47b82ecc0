//! Key exchange, payload encryption and message keys for binary connections
//! (docs/reference/client-protocol.md#encryption).
//!
//! The scheme is v2's: X25519, then AES-128-CBC with one IV per connection, and an MD5 of the
//! ciphertext as the message key. It is a weak design, kept for SDK compatibility.
//!
//! Data is processed in 48-byte chunks (three cipher blocks, 64 base64 characters, one MD5 block),
//! so only the output needs a buffer.

mod batch;
mod key_exchange;
#[cfg(target_arch = "x86_64")]
mod simd;
mod verify;

use core::fmt;

use aes::{
    Aes128Dec, Aes128Enc,
    cipher::{BlockModeDecrypt, BlockModeEncrypt, InnerIvInit, KeyInit, inout::InOutBuf},
};
use base64_simd::{Out, STANDARD};
use md5::{Digest, Md5};

pub(crate) use self::batch::SealTemplate;
pub use self::{
    batch::{SealBatch, UnsealedPacket},
    key_exchange::{ClientKey, KeyError, ServerKey},
    verify::VerifyBatch,
};
use super::frame::{Recv, RecvHead, Send};
use crate::protocol::go_json::decode_base64;

/// Size of a message key: hexadecimal MD5.
pub const MESSAGE_KEY_SIZE: usize = 32;
/// Size of a salt, in characters; it serves as the IV.
pub const SALT_SIZE: usize = 16;

/// The chunk size shared by the cipher, base64 and MD5.
const CHUNK: usize = 48;
const BLOCK: usize = 16;

/// Size of the wire form of `plain` plaintext bytes.
#[must_use]
pub const fn sealed_size(plain: usize) -> usize {
    ((plain / BLOCK + 1) * BLOCK).div_ceil(3) * 4
}

/// The largest plaintext whose wire form fits in `sealed` bytes.
#[must_use]
pub(crate) const fn plain_size_max(sealed: usize) -> usize {
    (sealed / 4 * 3 / BLOCK * BLOCK).saturating_sub(1)
}

/// A decryption error, reported as [`PayloadDecodeError`](crate::protocol::reason_code::Code::PayloadDecodeError).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CipherError {
    /// Not standard padded base64.
    #[error("ciphertext is not base64")]
    Encoding,
    /// Empty, or not a whole number of blocks.
    #[error("invalid ciphertext length")]
    Size,
    /// The last block does not end in PKCS #7 padding.
    #[error("invalid ciphertext padding")]
    Padding,
}

/// A connection's key and IV, 32 bytes in total. The key schedule (704 bytes with the portable
/// fallback) is recomputed for each use, which takes tens of nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Cipher {
    key: [u8; 16],
    iv: [u8; 16],
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cipher(..)")
    }
}

impl Cipher {
    /// Builds a cipher from a raw key and IV, for tests and migrating sessions.
    #[must_use]
    pub const fn from_parts(key: [u8; 16], iv: [u8; 16]) -> Self {
        Self { key, iv }
    }

    /// Expands the key for several uses in a row.
    #[must_use]
    pub fn prepare(&self) -> Sealer {
        Sealer { schedule: Aes128Enc::new(&self.key.into()), iv: self.iv }
    }

    /// Appends the wire form of `plain` (base64 text) to `out`.
    pub fn seal(&self, plain: &[u8], out: &mut Vec<u8>) {
        self.prepare().seal(plain, out);
    }

    /// Appends the plaintext of `wire` to `out`.
    ///
    /// # Errors
    /// See [`CipherError`]; `out` is then unchanged.
    pub fn open(&self, wire: &[u8], out: &mut Vec<u8>) -> Result<(), CipherError> {
        let start = out.len();
        let opened = self.open_tail(wire, start, out);
        if opened.is_err() {
            out.truncate(start);
        }
        opened
    }

    fn open_tail(&self, wire: &[u8], start: usize, out: &mut Vec<u8>) -> Result<(), CipherError> {
        if STANDARD.decode_append(wire, out).is_err() {
            // Like v2, tolerate line breaks and trailing bits.
            out.truncate(start);
            out.extend(decode_base64(wire).map_err(|_| CipherError::Encoding)?);
        }
        let text = out.get_mut(start..).unwrap_or_default();
        let (blocks, rest) = InOutBuf::from(text).into_chunks();
        if blocks.is_empty() || !rest.is_empty() {
            return Err(CipherError::Size);
        }
        let schedule = Aes128Dec::new(&self.key.into());
        let mut chain = cbc::Decryptor::inner_iv_init(&schedule, &self.iv.into());
        // Unlike CBC encryption, decryption can process blocks in parallel.
        chain.decrypt_blocks_inout(blocks);
        let last = out.last_chunk::<BLOCK>().copied().unwrap_or_default();
        let pad = last.last().copied().unwrap_or_default();
        let filler = last.iter().rev().take(usize::from(pad));
        if pad == 0 || usize::from(pad) > BLOCK || filler.into_iter().any(|&byte| byte != pad) {
            return Err(CipherError::Padding);
        }
        out.truncate(out.len() - usize::from(pad));
        Ok(())
    }

    /// Hexadecimal MD5 over the wire form of the concatenated `parts` (docs/reference/client-protocol.md#encryption).
    #[must_use]
    pub fn message_key<'a>(
        &self,
        parts: impl IntoIterator<Item = &'a [u8]>,
    ) -> [u8; MESSAGE_KEY_SIZE] {
        self.prepare().message_key(parts)
    }

    /// The key a client puts into `send`; its payload must be in wire form already.
    #[must_use]
    pub fn send_key(&self, send: &Send<'_>) -> [u8; MESSAGE_KEY_SIZE] {
        with_signed_send(send, |parts| self.message_key(parts))
    }

    /// Whether `send` carries the correct message key.
    #[must_use]
    pub fn verify_send(&self, send: &Send<'_>) -> bool {
        send.msg_key.len() == MESSAGE_KEY_SIZE && send.msg_key.as_bytes() == self.send_key(send)
    }

    /// Whether `recv` carries the right key, as a client checks it.
    #[must_use]
    pub fn verify_recv(&self, recv: &Recv<'_>) -> bool {
        let head = RecvHead::from(recv);
        recv.msg_key.as_bytes() == self.prepare().recv_key(&head, recv.payload)
    }
}

/// A short-lived [`Cipher`] with an expanded key.
pub struct Sealer {
    schedule: Aes128Enc,
    iv: [u8; 16],
}

impl Sealer {
    /// Appends the wire form of `plain` to `out`.
    pub fn seal(&self, plain: &[u8], out: &mut Vec<u8>) {
        out.reserve(sealed_size(plain.len()));
        let mut chunks = ChunkEncryptor::new(self, out);
        chunks.update(plain);
        chunks.finish();
    }

    /// See [`Cipher::message_key`].
    #[must_use]
    pub fn message_key<'a>(
        &self,
        parts: impl IntoIterator<Item = &'a [u8]>,
    ) -> [u8; MESSAGE_KEY_SIZE] {
        let mut digest = Md5::new();
        let mut chunks = ChunkEncryptor::new(self, &mut digest);
        for part in parts {
            chunks.update(part);
        }
        chunks.finish();
        hex_digest(digest.finalize().into())
    }

    /// The key of a RECV whose payload has the wire form `payload`.
    #[must_use]
    pub(crate) fn recv_key(&self, head: &RecvHead<'_>, payload: &[u8]) -> [u8; MESSAGE_KEY_SIZE] {
        with_signed_recv(head, |parts| self.message_key(parts.into_iter().chain([payload])))
    }
}

/// Calls `read` with the fields that a RECV's message key covers before the payload.
fn with_signed_recv<T>(head: &RecvHead<'_>, read: impl FnOnce([&[u8]; 7]) -> T) -> T {
    let (mut id, mut seq) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (mut time, mut kind) = (itoa::Buffer::new(), itoa::Buffer::new());
    read([
        id.format(head.message_id).as_bytes(),
        seq.format(head.message_seq).as_bytes(),
        head.client_msg_no.as_bytes(),
        time.format(head.timestamp).as_bytes(),
        head.from_uid.as_bytes(),
        head.channel_id.as_bytes(),
        kind.format(head.channel_type).as_bytes(),
    ])
}

/// Calls `read` with the fields that a SEND's message key covers.
fn with_signed_send<T>(send: &Send<'_>, read: impl FnOnce([&[u8]; 5]) -> T) -> T {
    let (mut seq, mut kind) = (itoa::Buffer::new(), itoa::Buffer::new());
    read([
        seq.format(send.client_seq).as_bytes(),
        send.client_msg_no.as_bytes(),
        send.channel_id.as_bytes(),
        kind.format(send.channel_type).as_bytes(),
        send.payload,
    ])
}

/// Formats a digest as lower-case hexadecimal.
fn hex_digest(digest: [u8; 16]) -> [u8; MESSAGE_KEY_SIZE] {
    let digit = |nibble: u8| nibble + if nibble < 10 { b'0' } else { b'a' - 10 };
    let mut text = [0; MESSAGE_KEY_SIZE];
    for (pair, byte) in text.as_chunks_mut().0.iter_mut().zip(digest) {
        *pair = [digit(byte >> 4), digit(byte & 0x0f)];
    }
    text
}

/// A destination for base64 output.
trait Base64Sink {
    fn put(&mut self, text: &[u8]);
}

impl Base64Sink for Vec<u8> {
    fn put(&mut self, text: &[u8]) {
        self.extend_from_slice(text);
    }
}

impl Base64Sink for Md5 {
    fn put(&mut self, text: &[u8]) {
        Digest::update(self, text);
    }
}

/// Encrypts and base64-encodes a byte stream chunk by chunk.
struct ChunkEncryptor<'a, T> {
    chain: cbc::Encryptor<&'a Aes128Enc>,
    chunk: [u8; CHUNK],
    filled: usize,
    sink: &'a mut T,
}

impl<'a, T: Base64Sink> ChunkEncryptor<'a, T> {
    fn new(sealer: &'a Sealer, sink: &'a mut T) -> Self {
        Self {
            chain: cbc::Encryptor::inner_iv_init(&sealer.schedule, &sealer.iv.into()),
            chunk: [0; CHUNK],
            filled: 0,
            sink,
        }
    }

    fn update(&mut self, mut bytes: &[u8]) {
        while let Some(room) = self.chunk.get_mut(self.filled..) {
            let size = room.len().min(bytes.len());
            let (head, rest) = bytes.split_at(size);
            if let Some(target) = room.get_mut(..size) {
                target.copy_from_slice(head);
            }
            self.filled += size;
            bytes = rest;
            if self.filled < CHUNK {
                return;
            }
            self.flush(CHUNK);
            self.filled = 0;
        }
    }

    /// Pads and flushes the remaining bytes.
    #[expect(clippy::cast_possible_truncation, reason = "the padding is 1 to 16")]
    fn finish(mut self) {
        let size = (self.filled / BLOCK + 1) * BLOCK;
        let pad = (size - self.filled) as u8;
        if let Some(target) = self.chunk.get_mut(self.filled..size) {
            target.fill(pad);
        }
        self.flush(size);
    }

    fn flush(&mut self, size: usize) {
        let Some(chunk) = self.chunk.get_mut(..size) else {
            return;
        };
        let (blocks, _) = chunk.as_chunks_mut::<BLOCK>();
        for block in blocks {
            self.chain.encrypt_block(block.into());
        }
        let mut text = [0; CHUNK / 3 * 4];
        self.sink.put(STANDARD.encode(chunk, Out::from_slice(&mut text)));
    }
}
