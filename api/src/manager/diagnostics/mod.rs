//! Troubleshooting routes: why a user cannot send, and what became of a message.

pub(crate) mod send_check;
pub(crate) mod trace;
