//! The in-memory copy of the node record.

use std::cell::{Cell, RefCell};

use futures::lock::Mutex;

use super::NodeRecord;

#[derive(Default)]
pub(super) struct RecordState {
    current: RefCell<NodeRecord>,
    /// Serializes updates, so that none is lost.
    saving: Mutex<()>,
    /// This single-node cluster has admitted another node, or is about to.
    is_admitting: Cell<bool>,
}

impl RecordState {
    pub(super) fn read<T>(&self, read: impl FnOnce(&NodeRecord) -> T) -> T {
        read(&self.current.borrow())
    }

    pub(super) fn restore(&self, record: NodeRecord) {
        self.current.replace(record);
    }

    /// Lets `save` change and persist a copy. Readers see the copy only once that has succeeded.
    pub(super) async fn update<E>(
        &self,
        save: impl AsyncFnOnce(&mut NodeRecord) -> Result<(), E>,
    ) -> Result<(), E> {
        let _saving = self.saving.lock().await;
        let mut record = self.read(Clone::clone);
        save(&mut record).await?;
        self.current.replace(record);
        Ok(())
    }

    /// Keeps the single-node marker from being set until the metadata lists the new node.
    pub(super) fn begin_admission(&self) {
        self.is_admitting.set(true);
    }

    pub(super) fn finish_admission(&self) {
        self.is_admitting.set(false);
    }

    pub(super) fn is_admitting(&self) -> bool {
        self.is_admitting.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_or_cancelled_update_is_not_visible() {
        let state = RecordState::default();
        for (outcome, format) in [(None, 0), (Some(Err(())), 0), (Some(Ok(())), 4)] {
            let update = state.update(async |record| {
                record.format = 4;
                match outcome {
                    Some(result) => result,
                    None => std::future::pending().await,
                }
            });
            assert_eq!(futures::FutureExt::now_or_never(update), outcome);
            assert_eq!(state.read(|record| record.format), format);
        }
    }
}
