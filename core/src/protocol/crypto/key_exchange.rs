//! X25519 between a client and the server (docs/reference/client-protocol.md#encryption).

use base64::{
    Engine as _, alphabet,
    engine::{GeneralPurpose, GeneralPurposeConfig},
};
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
use graviola::key_agreement::x25519;
use md5::{Digest, Md5};
use x25519_dalek::StaticSecret;

use super::{Cipher, SALT_SIZE, hex_digest};

/// The standard padded alphabet. Like v2, ignores trailing bits.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// An invalid public key, reported as [`ClientKeyIsEmpty`](crate::protocol::reason_code::Code::ClientKeyIsEmpty).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Not standard padded base64.
    #[error("public key is not base64")]
    Encoding,
    /// Fewer than 32 bytes, or none.
    #[error("public key is shorter than 32 bytes")]
    Short,
    /// All zero, or a low-order point that yields a predictable secret.
    #[error("public key is of low order")]
    Weak,
    /// A salt shorter than 16 bytes (seen by clients only).
    #[error("salt is shorter than 16 bytes")]
    Salt,
}

/// An X25519 secret.
enum PrivateKey {
    /// An assembly implementation, over twice as fast, that needs a CPU from the last ten years.
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    Fast(x25519::StaticPrivateKey),
    Portable(StaticSecret),
}

/// graviola uses BMI2 without checking for it, and a virtual machine can mask it alone.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
fn is_cpu_supported() -> bool {
    #[cfg(target_arch = "x86_64")]
    if !is_x86_feature_detected!("bmi2") {
        return false;
    }
    graviola::util::is_cpu_supported()
}

impl PrivateKey {
    fn new(bytes: [u8; 32]) -> Self {
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        if is_cpu_supported() {
            return Self::Fast(x25519::StaticPrivateKey::from_array(&bytes));
        }
        Self::Portable(bytes.into())
    }

    fn public(&self) -> [u8; 32] {
        match self {
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            Self::Fast(secret) => secret.public_key().as_bytes(),
            Self::Portable(secret) => x25519_dalek::PublicKey::from(secret).to_bytes(),
        }
    }

    /// The shared secret, or `None` if the peer's key has low order.
    fn agree(&self, peer: [u8; 32]) -> Option<[u8; 32]> {
        match self {
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            Self::Fast(secret) => {
                let shared = secret.diffie_hellman(&x25519::PublicKey::from_array(&peer));
                shared.ok().map(|shared| shared.as_bytes())
            }
            Self::Portable(secret) => {
                let shared = secret.diffie_hellman(&peer.into());
                shared.was_contributory().then(|| shared.to_bytes())
            }
        }
    }
}

/// A private key and its base64 public key.
struct KeyPair {
    secret: PrivateKey,
    public_base64: [u8; 44],
}

impl KeyPair {
    fn from_seed(seed: [u8; 32]) -> Self {
        let secret = PrivateKey::new(seed);
        let mut public_base64 = [0; 44];
        // 32 bytes always fill 44 characters.
        let written = BASE64.encode_slice(secret.public(), &mut public_base64);
        debug_assert_eq!(written, Ok(44));
        Self { secret, public_base64 }
    }

    fn public_base64(&self) -> &str {
        core::str::from_utf8(&self.public_base64).unwrap_or_default()
    }

    fn agree(&self, peer_base64: &str, iv: [u8; SALT_SIZE]) -> Result<Cipher, KeyError> {
        let mut decoded = [0; 96];
        let size = match BASE64.decode_slice(peer_base64, &mut decoded) {
            Ok(size) => size,
            // Longer keys are truncated to 32 bytes, which are in the first 44 characters.
            Err(base64::DecodeSliceError::OutputSliceTooSmall) => peer_base64
                .get(..44)
                .and_then(|head| BASE64.decode_slice(head, &mut decoded).ok())
                .ok_or(KeyError::Encoding)?,
            Err(base64::DecodeSliceError::DecodeError(_)) => return Err(KeyError::Encoding),
        };
        let peer = decoded.get(..size).unwrap_or_default();
        let peer: [u8; 32] = *peer.first_chunk().ok_or(KeyError::Short)?;
        let shared = self.secret.agree(peer).ok_or(KeyError::Weak)?;
        let mut text = [0; 44];
        let written = BASE64.encode_slice(shared, &mut text);
        debug_assert_eq!(written, Ok(44));
        let digest: [u8; 16] = Md5::digest(text).into();
        let key = hex_digest(digest).first_chunk().copied().unwrap_or_default();
        Ok(Cipher { key, iv })
    }
}

/// The server's key pair. Connections may share it, because each derives its own cipher.
pub struct ServerKey(KeyPair);

impl ServerKey {
    /// Derives the key pair from 32 random bytes.
    #[must_use]
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(KeyPair::from_seed(seed))
    }

    /// The server key for CONNACK.
    #[must_use]
    pub fn public_base64(&self) -> &str {
        self.0.public_base64()
    }

    /// Derives the cipher from CONNECT's client key. `salt` is the 16 characters of `[0-9a-zA-Z]`
    /// sent in CONNACK.
    ///
    /// # Errors
    /// See [`KeyError`]; reject the connection.
    pub fn agree(&self, client_key_base64: &str, salt: [u8; 16]) -> Result<Cipher, KeyError> {
        self.0.agree(client_key_base64, salt)
    }
}

/// The client's key pair, for the load generator and tests.
pub struct ClientKey(KeyPair);

impl ClientKey {
    /// Derives the key pair from 32 random bytes.
    #[must_use]
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(KeyPair::from_seed(seed))
    }

    /// The client key for CONNECT.
    #[must_use]
    pub fn public_base64(&self) -> &str {
        self.0.public_base64()
    }

    /// Derives the cipher from CONNACK's key and salt. The salt is truncated to 16 bytes.
    ///
    /// # Errors
    /// See [`KeyError`].
    pub fn agree(&self, server_key_base64: &str, salt: &str) -> Result<Cipher, KeyError> {
        let iv = *salt.as_bytes().first_chunk().ok_or(KeyError::Salt)?;
        self.0.agree(server_key_base64, iv)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    /// Points of order 1, 2, 4 and 8, which yield the same secret for every key
    /// (<https://cr.yp.to/ecdh.html#validate>).
    fn weak_points() -> [[u8; 32]; 6] {
        [
            "0000000000000000000000000000000000000000000000000000000000000000",
            "0100000000000000000000000000000000000000000000000000000000000000",
            "e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800",
            "5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157",
            "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
            "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        ]
        .map(|digits| {
            let byte = |index: usize| u8::from_str_radix(&digits[2 * index..][..2], 16).unwrap();
            std::array::from_fn(byte)
        })
    }

    proptest! {
        #[test]
        fn fast_and_portable_implementations_match(seed: [u8; 32], peer: [u8; 32]) {
            let (fast, portable) = (PrivateKey::new(seed), PrivateKey::Portable(seed.into()));
            prop_assert_eq!(fast.public(), portable.public());
            prop_assert_eq!(fast.agree(peer), portable.agree(peer));
            let other = PrivateKey::new(peer);
            prop_assert_eq!(fast.agree(other.public()), other.agree(fast.public()));
            for weak in weak_points() {
                prop_assert_eq!((fast.agree(weak), portable.agree(weak)), (None, None));
            }
        }
    }
}
