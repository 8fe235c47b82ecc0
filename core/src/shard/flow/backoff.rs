//! Exponential backoff.

/// A delay that starts at `FIRST_MS` and doubles up to `MAX_MS`.
#[derive(Debug)]
pub(crate) struct Backoff<const FIRST_MS: u64, const MAX_MS: u64>(u64);

impl<const FIRST_MS: u64, const MAX_MS: u64> Backoff<FIRST_MS, MAX_MS> {
    pub(crate) const FIRST: Self = Self(FIRST_MS);

    pub(crate) fn delay_ms(&self) -> u64 {
        self.0
    }

    pub(crate) fn double(&mut self) {
        self.0 = (2 * self.0).min(MAX_MS);
    }
}
