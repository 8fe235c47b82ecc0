//! Repeating the trims, edits and removals of another cluster. They produce no events.

use super::{Abort, draft::Draft, values::Meta};
use crate::model::{
    change::{ChangeError, ImportedChange, Revision},
    message::Message,
};

impl Draft<'_> {
    pub(super) fn import(&mut self, change: &ImportedChange) -> Result<(), Abort> {
        match change {
            ImportedChange::Floor(floor) => {
                // Nothing is stored above the last seq, so the sweep need not walk those seqs.
                let is_empty = self.view.state.swept >= self.view.last_seq()?;
                let state = &mut self.view.state;
                state.floor = state.floor.max(*floor);
                if is_empty {
                    state.swept = state.floor;
                }
                Ok(())
            }
            ImportedChange::Version { seq, id, payload, revision } => {
                let message = self.view.message(*seq)?;
                let message = message.filter(|it| it.id == *id && it.seq > self.view.state.floor);
                let message = message.ok_or(ChangeError::NotFound)?;
                if !revision.supersedes(message.revision.as_deref().unwrap_or(&Revision::default()))
                {
                    return Ok(());
                }
                if revision.is_removal() {
                    self.remove(&message, None)?;
                    self.replace(message.to_tombstone(revision.clone()));
                } else {
                    let meta = Meta { request: 0, ..self.view.meta(&message)? };
                    let (payload, revision) = (payload.clone(), Some(Box::new(revision.clone())));
                    self.publish_version(Message { payload, revision, ..(*message).clone() }, meta);
                }
                Ok(())
            }
        }
    }
}
