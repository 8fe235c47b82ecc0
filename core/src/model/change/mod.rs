//! Changes to stored messages: edits, removals, reactions, pins, receipts, retention and erasure.
//!
//! A channel's leader evaluates [`Change`]s against a storage snapshot ([`crate::history`]) and
//! replicates the resulting [`Patch`] (decision 0024).

mod chat;
mod operation;
mod patch;
mod push;
mod query;
mod recipient;
mod state;
mod sync;

pub use self::{
    chat::*, operation::*, patch::*, push::*, query::*, recipient::*, state::*, sync::*,
};
