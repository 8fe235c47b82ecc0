//! `repository.json`, which is written once. It has its own checksum, so a failed key check means a
//! wrong key and not corruption.

use std::num::NonZeroU32;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::pbkdf2;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use super::{DESCRIPTOR, Error, corrupt, object::Key, random};

const VERSION: u32 = 1;
/// PBKDF2-HMAC-SHA256 iterations. They are part of the format version.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(200_000).unwrap();

/// The same in all versions. The checksum covers the text of `repository`.
#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    repository: &'a RawValue,
    checksum: &'a str,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

#[derive(Deserialize)]
struct Descriptor {
    encryption: Option<Encryption>,
}

#[derive(Deserialize, Serialize)]
struct Encryption {
    salt: String,
    key_check: String,
}

pub(super) fn create(secret: &str) -> Result<Vec<u8>, Error> {
    let salt = BASE64_STANDARD.encode(random()?);
    let encryption = (!secret.is_empty())
        .then(|| Encryption { key_check: key_check(&derive(secret, &salt)), salt });
    Ok(wrap(&serde_json::json!({"version": VERSION, "encryption": encryption}).to_string()))
}

pub(super) fn wrap(body: &str) -> Vec<u8> {
    format!("{{\"repository\":{body},\"checksum\":\"{}\"}}\n", checksum(body)).into_bytes()
}

/// Validates the descriptor and the secret. Returns the key of an encrypted repository.
pub(super) fn unlock(bytes: &[u8], secret: &str) -> Result<Option<Key>, Error> {
    let invalid = |_| corrupt(DESCRIPTOR, "invalid JSON");
    let envelope: Envelope<'_> = serde_json::from_slice(bytes).map_err(invalid)?;
    let body = envelope.repository.get();
    if envelope.checksum != checksum(body) {
        return Err(corrupt(DESCRIPTOR, "checksum mismatch"));
    }
    let Versioned { version } = serde_json::from_str(body).map_err(invalid)?;
    if version != VERSION {
        return Err(Error::UnsupportedVersion(version));
    }
    let Descriptor { encryption } = serde_json::from_str(body).map_err(invalid)?;
    match (encryption, secret) {
        (None, "") => Ok(None),
        // Otherwise replacing the descriptor would silently disable encryption.
        (None, _) => Err(Error::NotEncrypted),
        (Some(_), "") => Err(Error::KeyRequired),
        (Some(encryption), _) => {
            let key = derive(secret, &encryption.salt);
            if key_check(&key) == encryption.key_check {
                Ok(Some(key))
            } else {
                Err(Error::WrongKey)
            }
        }
    }
}

fn checksum(body: &str) -> String {
    format!("{:016x}", xxh3_64(body.as_bytes()))
}

fn derive(secret: &str, salt: &str) -> Key {
    let mut key = [0; 32];
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(algorithm, ITERATIONS, salt.as_bytes(), secret.as_bytes(), &mut key);
    Key(key)
}

/// The label is shorter than an object's salt, so the result is never an object's key.
fn key_check(key: &Key) -> String {
    BASE64_STANDARD.encode(key.derive(b"key check"))
}
