//! A mutex that tasks hold across suspensions.

use futures::lock;

/// See [`openraft_rt::Mutex`].
pub struct Mutex<T>(lock::Mutex<T>);

impl<T: 'static> openraft_rt::Mutex<T> for Mutex<T> {
    type Guard<'a> = lock::MutexGuard<'a, T>;

    fn new(value: T) -> Self {
        Self(lock::Mutex::new(value))
    }

    fn lock(&self) -> impl Future<Output = Self::Guard<'_>> {
        self.0.lock()
    }
}
