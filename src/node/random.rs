//! Random IDs and seeds.

use std::{
    collections::hash_map::RandomState,
    fs,
    hash::{BuildHasher as _, Hasher as _},
    io,
};

/// A generator of unpredictable, unique `client_msg_no` values. Not for cryptographic keys.
pub(super) struct Random {
    state: RandomState,
    count: u64,
}

impl Random {
    pub(super) fn new() -> Self {
        Self { state: RandomState::new(), count: 0 }
    }

    pub(super) fn next(&mut self) -> u128 {
        let mut half = || {
            self.count += 1;
            let mut hasher = self.state.build_hasher();
            hasher.write_u64(self.count);
            u128::from(hasher.finish())
        };
        half() << 64 | half()
    }
}

/// Reads 32 cryptographically secure bytes from the OS.
pub(crate) fn seed() -> io::Result<[u8; 32]> {
    let mut seed = [0; 32];
    io::Read::read_exact(&mut fs::File::open("/dev/urandom")?, &mut seed)?;
    Ok(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_values_differ() {
        let mut random = Random::new();
        assert_ne!(random.next(), random.next());
    }
}
