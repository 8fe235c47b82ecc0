//! Limits an operation to one run at a time.

use std::{cell::Cell, rc::Rc};

/// An operation that is either idle or running.
#[derive(Default)]
pub(super) struct Exclusive(Rc<Cell<bool>>);

/// Ends the run when dropped, including on cancellation.
#[must_use]
pub(super) struct Running(Rc<Cell<bool>>);

impl Exclusive {
    /// Starts a run, unless one is in progress.
    pub(super) fn try_start(&self) -> Option<Running> {
        (!self.0.replace(true)).then(|| Running(self.0.clone()))
    }

    pub(super) fn is_running(&self) -> bool {
        self.0.get()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancellation_ends_the_run_but_a_rejected_start_does_not() {
        let operation = Exclusive::default();
        let running = operation.try_start();
        let task = async move { drop(running) };
        assert!(operation.try_start().is_none() && operation.is_running());
        drop(task);
        assert!(operation.try_start().is_some());
    }
}
