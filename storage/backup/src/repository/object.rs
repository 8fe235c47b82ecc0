//! The stored form of an object. Integers are little-endian.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | `JDB1` |
//! | 4 | Uncompressed length |
//! | any | One or more zstd frames, encrypted with AES-256-GCM if the repository has a key |
//! | 16 + 16 | If encrypted: the GCM tag and a random salt |
//! | 16 | XXH3-128 of all preceding bytes, seeded with the XXH3-64 of the name |
//!
//! Each write has its own key, `HMAC-SHA256(repository key, salt)`, so the nonce is zero. The name
//! is the associated data: a renamed object is corrupt, with or without encryption.

use std::{
    io::{self, Cursor},
    thread,
};

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    error::Unspecified,
    hmac,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::{Error, MAX_OBJECT_BYTES, corrupt, random, unavailable};

const MAGIC: [u8; 4] = *b"JDB1";
const HEADER_BYTES: usize = 8;
const MAX_TRAILER_BYTES: usize = 48;
/// The fastest regular level, because scheduled backups share a node's CPUs.
const ZSTD_LEVEL: i32 = 1;
/// Compressing this much takes less than a millisecond.
const FRAME_BYTES: usize = 128 << 10;

/// The key of a repository.
#[derive(Clone)]
pub(super) struct Key(pub(super) [u8; 32]);

impl Key {
    pub(super) fn derive(&self, label: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), label)
    }

    fn cipher(&self, salt: &[u8; 16]) -> Result<(LessSafeKey, Nonce), Unspecified> {
        let key = UnboundKey::new(&AES_256_GCM, self.derive(salt).as_ref())?;
        Ok((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
    }

    fn encrypt(&self, name: &str, salt: [u8; 16], object: &mut Vec<u8>) -> Result<(), Unspecified> {
        let (cipher, nonce) = self.cipher(&salt)?;
        let frame = object.get_mut(HEADER_BYTES..).ok_or(Unspecified)?;
        let tag = cipher.seal_in_place_separate_tag(nonce, Aad::from(name), frame)?;
        object.extend_from_slice(tag.as_ref());
        object.extend(salt);
        Ok(())
    }

    fn decrypt<'a>(&self, name: &str, body: &'a mut [u8]) -> Result<&'a mut [u8], Unspecified> {
        let (ciphertext, salt) = body.split_last_chunk_mut::<16>().ok_or(Unspecified)?;
        let (cipher, nonce) = self.cipher(salt)?;
        cipher.open_in_place(nonce, Aad::from(name), ciphertext)
    }
}

pub(super) fn encode(name: &str, data: &[u8], key: Option<&Key>) -> Result<Vec<u8>, Error> {
    let length = u32::try_from(data.len()).ok().filter(|_| data.len() <= MAX_OBJECT_BYTES);
    let length = length.ok_or_else(|| Error::TooLarge(name.to_owned()))?;
    let capacity = HEADER_BYTES + zstd::zstd_safe::compress_bound(data.len()) + MAX_TRAILER_BYTES;
    let mut object = Vec::with_capacity(capacity);
    object.extend(MAGIC);
    object.extend(length.to_le_bytes());

    compress(data, &mut object).map_err(|error| unavailable("compress", name, error))?;

    if let Some(key) = key {
        key.encrypt(name, random()?, &mut object)
            .map_err(|error| unavailable("encrypt", name, error))?;
    }
    object.extend(checksum(name, &object));
    Ok(object)
}

/// Yields after each frame: a shard on the same CPU would otherwise wait for the next scheduler tick
/// at each step of a send. Streaming one frame instead would copy the data and compress it slower.
fn compress(data: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
    // Empty data is one empty frame.
    for start in (0..data.len().max(1)).step_by(FRAME_BYTES) {
        let input = data.get(start..data.len().min(start + FRAME_BYTES)).unwrap_or_default();
        out.reserve(zstd::zstd_safe::compress_bound(input.len()));
        let mut frame = Cursor::new(&mut *out);
        frame.set_position(frame.get_ref().len() as u64);
        compressor.compress_to_buffer(input, &mut frame)?;
        thread::yield_now();
    }
    Ok(())
}

/// Overwrites `object` if it is encrypted.
pub(super) fn decode(name: &str, object: &mut [u8], key: Option<&Key>) -> Result<Vec<u8>, Error> {
    let truncated = || corrupt(name, "truncated");
    let (content, expected) = object.split_last_chunk_mut::<16>().ok_or_else(truncated)?;
    if checksum(name, content) != *expected {
        return Err(corrupt(name, "checksum mismatch"));
    }
    let (magic, content) = content.split_first_chunk_mut::<4>().ok_or_else(truncated)?;
    let (length, body) = content.split_first_chunk_mut::<4>().ok_or_else(truncated)?;
    let length = u32::from_le_bytes(*length) as usize;
    if *magic != MAGIC || length > MAX_OBJECT_BYTES {
        return Err(corrupt(name, "invalid header"));
    }
    let frame = match key {
        Some(key) => key.decrypt(name, body).map_err(|_| corrupt(name, "authentication failed"))?,
        None => body,
    };
    let data = zstd::bulk::decompress(frame, length).ok().filter(|data| data.len() == length);
    data.ok_or_else(|| corrupt(name, "invalid compressed data"))
}

pub(super) fn checksum(name: &str, content: &[u8]) -> [u8; 16] {
    xxh3_128_with_seed(content, xxh3_64(name.as_bytes())).to_le_bytes()
}

#[cfg(any(test, fuzzing))]
pub(super) fn fuzz(data: &[u8]) {
    for key in [None, Some(&Key([7; 32]))] {
        let decoded = encode("a", data, key).and_then(|mut object| decode("a", &mut object, key));
        assert_eq!(decoded.as_deref(), Ok(data));

        let mut object = [MAGIC.as_slice(), data].concat();
        object.extend(checksum("a", &object));
        assert!(matches!(decode("a", &mut object, key), Ok(_) | Err(Error::Corrupt { .. })));
    }
}
