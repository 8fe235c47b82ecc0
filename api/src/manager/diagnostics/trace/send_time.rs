//! When a message was stored.
//!
//! Its timestamp has only seconds, but joins and connections happen within milliseconds of it. Its ID
//! has the millisecond at which the server received it, which was earlier. A message with the
//! timestamp 12:00:03 and an ID of 12:00:03.400 was thus stored between 03.400 and 03.999.

use jindou_core::model::{id::message_time_ms, message::Message};

/// Inclusive bounds in Unix ms.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendTime {
    pub(super) earliest_ms: i64,
    pub(super) latest_ms: i64,
}

impl SendTime {
    pub(super) fn of(message: &Message) -> Self {
        let second_ms = message.timestamp.saturating_mul(1000);
        let latest_ms = second_ms.saturating_add(999);
        // An imported ID can have any value.
        let received_ms = Some(message_time_ms(message.id)).filter(|ms| *ms <= latest_ms);
        Self { earliest_ms: second_ms.max(received_ms.unwrap_or(0)), latest_ms }
    }
}
