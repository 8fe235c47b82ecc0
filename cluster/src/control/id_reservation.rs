//! Reserves timestamp ranges for message IDs. A range is persisted before use, so that IDs keep
//! increasing after a restart even if the clock went backwards: boards without a clock battery boot
//! in 1970.

use std::{cell::Cell, rc::Rc};

use jindou_core::{effect::Now, model::id::MESSAGE_EPOCH_MS};

use super::{Client, ControlError, message::ControlRequest, node_record::RecordStore};

/// How far a reservation extends beyond the clock. After a crash, IDs resume from there.
const RESERVED_MS: i64 = 60_000;
/// Minimum extension per renewal: IDs may already be ahead of the clock, which may lag for a long
/// time.
const EXTENSION_MIN_MS: i64 = 3_000;
/// How long a reservation lasts.
const RENEWAL_MS: u64 = 30_000;

/// Schedules the renewals of the reservation.
#[derive(Default)]
struct IdRenewal {
    /// On the monotonic clock.
    due_ms: Cell<u64>,
}

impl IdRenewal {
    fn is_due(&self, now: Now, reserved_ms: i64) -> bool {
        now.unix_ms + RESERVED_MS / 2 > reserved_ms || now.mono_ms >= self.due_ms.get()
    }

    /// Returns the end of the reservation that follows the one ending at `reserved_ms`.
    fn extend(&self, now: Now, reserved_ms: i64) -> i64 {
        self.due_ms.set(now.mono_ms + RENEWAL_MS);
        (now.unix_ms + RESERVED_MS).max(reserved_ms.max(MESSAGE_EPOCH_MS) + EXTENSION_MIN_MS)
    }
}

/// This node's reservation. Maintained by the first shard.
pub(super) struct IdReservation {
    client: Client,
    record: Rc<RecordStore>,
    renewal: IdRenewal,
}

impl IdReservation {
    pub(super) fn new(client: Client, record: Rc<RecordStore>) -> Self {
        Self { client, record, renewal: IdRenewal::default() }
    }

    /// An upper bound on the timestamps used by the first release, which persisted no reservation
    /// and clamped earlier times to [`MESSAGE_EPOCH_MS`].
    pub(super) fn legacy_limit(&self) -> i64 {
        let written_ms = self.client.settings().written_ms;
        written_ms.map_or(0, |written_ms| (written_ms + RESERVED_MS).max(MESSAGE_EPOCH_MS))
    }

    /// Skips the IDs that an earlier run may have used, even one that a restored or replaced disk has no record of: that
    /// run reserved up to [`RESERVED_MS`] ahead of an earlier clock. Returns the times between which IDs are generated.
    pub(super) async fn skip_used(&self) -> Result<(i64, i64), ControlError> {
        let recorded_ms = self.record.read(|record| record.ids_until_ms);
        let mut after_ms = self.client.host().now().unix_ms + RESERVED_MS;
        if after_ms <= recorded_ms {
            // The clock is behind the record, so all copies of this disk would start at the same ID.
            after_ms = recorded_ms + i64::from(self.client.random_u32()?) % EXTENSION_MIN_MS;
        }
        Ok((after_ms, self.reserve(after_ms).await?))
    }

    /// The same while the shards are already generating IDs.
    pub(super) async fn skip_used_on_all_shards(&self) -> Result<(), ControlError> {
        let (after_ms, until_ms) = self.skip_used().await?;
        self.client.request_all_shards(ControlRequest::IdTimes { after_ms, until_ms }).await;
        Ok(())
    }

    /// Persists a new reservation and returns its end.
    async fn reserve(&self, after_ms: i64) -> Result<i64, ControlError> {
        let now = self.client.host().now();
        let reserved_ms = self.record.read(|record| record.ids_until_ms).max(after_ms);
        let until_ms = self.renewal.extend(now, reserved_ms);
        self.record.persist(|record| record.ids_until_ms = until_ms).await?;
        Ok(until_ms)
    }

    /// Extends the reservation when it is due.
    pub(super) async fn renew(&self) -> Result<(), ControlError> {
        let now = self.client.host().now();
        if self.renewal.is_due(now, self.record.read(|record| record.ids_until_ms)) {
            let until_ms = self.reserve(0).await?;
            self.client.request_all_shards(ControlRequest::IdTimes { after_ms: 0, until_ms }).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservation_advances_whatever_the_wall_clock_does() {
        let at = |unix_ms, mono_ms| Now { unix_ms, mono_ms, mono_us: 0 };
        let renewal = IdRenewal::default();
        let until_ms = renewal.extend(at(MESSAGE_EPOCH_MS, 0), 0);
        assert!(!renewal.is_due(at(MESSAGE_EPOCH_MS, 1), until_ms));
        assert!(renewal.is_due(at(until_ms, 1), until_ms), "the clock jumped ahead");
        assert!(renewal.is_due(at(0, RENEWAL_MS), until_ms), "the clock jumped back");
        assert_eq!(renewal.extend(at(0, RENEWAL_MS), until_ms), until_ms + EXTENSION_MIN_MS);
    }
}
