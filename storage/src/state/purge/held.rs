//! Finds trimmed messages that are not deleted yet because queued webhook events may read them.

use jindou_core::{
    history::{Candidates, ChannelSet, Store, StoreResult, Triggers},
    model::id::{ChannelId, RaftGroupId},
};

use super::StatePurge;
use crate::{
    StorageError,
    purge::{Pacer, Result},
    state::read::{Reader, history_store::HistoryStore},
};

const PAGE_SIZE: usize = 1_024;

/// One of a Raft group's channels with such messages.
pub(crate) struct Held {
    /// The time of the group's oldest event, in Unix ms. The time of a trim is not stored, but the
    /// messages that an event holds are at most a minute older than it.
    pub(crate) since_ms: i64,
    channel: ChannelId,
    floor: u64,
}

impl StatePurge<'_> {
    /// The previous result stays valid until a retention pass has deleted its messages, even if
    /// their events are gone.
    pub(crate) fn find_held(
        &self,
        raft_group: RaftGroupId,
        previous: Option<Held>,
        pacer: &Pacer,
    ) -> Result<Option<Held>> {
        let state = |channel: &ChannelId| self.read(raft_group, |store| store.state(channel));
        if let Some(held) = previous
            && state(&held.channel)?.swept < held.floor
        {
            return Ok(Some(held));
        }
        let mut after = None;
        while let Some(since_ms) = self.read(raft_group, |store| store.oldest_webhook_ms())? {
            let page = self.read(raft_group, |store| {
                let (wanted, after) = (Candidates::Due(Triggers::ALWAYS), after.as_ref());
                let indexed = store.candidates(wanted, after, PAGE_SIZE)?;
                indexed.map_or_else(|| store.channels(ChannelSet::Changed, after, PAGE_SIZE), Ok)
            })?;
            after = page.get(PAGE_SIZE - 1).cloned();
            for channel in page {
                pacer.on_row(0)?;
                let state = state(&channel)?;
                if state.swept < state.floor {
                    return Ok(Some(Held { since_ms, channel, floor: state.floor }));
                }
            }
            if after.is_none() {
                break;
            }
        }
        Ok(None)
    }

    fn read<T>(&self, of: RaftGroupId, read: impl Fn(&dyn Store) -> StoreResult<T>) -> Result<T> {
        let reader = Reader::new(self.database.snapshot(), self.tables.clone(), self.alarm.clone());
        Ok(read(&HistoryStore::new(&reader, of)).map_err(|e| StorageError::Read(e.0.into()))?)
    }
}
