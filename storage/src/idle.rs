//! The idle callback of the storage threads.

use std::{fmt, sync::Arc};

/// Runs on a storage thread after a period without work, for example to release allocator memory.
#[derive(Clone)]
pub struct OnIdle(Arc<dyn Fn() + Send + Sync>);

impl OnIdle {
    /// Wraps a callback.
    pub fn new(call: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(call))
    }

    pub(crate) fn call(&self) {
        (self.0)();
    }
}

impl Default for OnIdle {
    fn default() -> Self {
        Self::new(|| {})
    }
}

impl fmt::Debug for OnIdle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnIdle")
    }
}
