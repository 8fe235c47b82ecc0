//! Verifies that acknowledged messages are stored, and delivered once and in order.

pub(crate) mod history;
pub(crate) mod ledger;
pub(crate) mod order;
pub(crate) mod shared;
