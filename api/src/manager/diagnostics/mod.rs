//! Troubleshooting routes: why a user cannot send, and the delivery status of a message.

pub(crate) mod message_status;
pub(crate) mod send_check;
