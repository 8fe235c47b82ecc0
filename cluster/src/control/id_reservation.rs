//! Reserves timestamp ranges for message IDs. A range is persisted before use, so that IDs keep
//! increasing after a restart even if the clock went backwards: boards without a clock battery boot
//! in 1970.

use jindou_core::model::id::MESSAGE_EPOCH_MS;

use super::{Control, message::ControlRequest};

/// How far a reservation extends beyond the clock. After a crash, IDs resume from there.
const RESERVED_MS: i64 = 60_000;
/// Minimum extension per renewal: IDs may already be ahead of the clock, which may lag for a long
/// time.
const EXTENSION_MIN_MS: i64 = 3_000;
/// How long a reservation lasts.
const RENEWAL_MS: u64 = 30_000;

impl Control {
    /// An upper bound on the timestamps used by the first release, which persisted no reservation
    /// and clamped earlier times to [`MESSAGE_EPOCH_MS`].
    pub(super) fn legacy_id_time_limit(&self) -> i64 {
        let written_ms = self.settings().written_ms;
        written_ms.map_or(0, |written_ms| (written_ms + RESERVED_MS).max(MESSAGE_EPOCH_MS))
    }

    /// Skips the IDs that an earlier run may have used, even one that a restored or replaced disk has no record of: that
    /// run reserved up to [`RESERVED_MS`] ahead of an earlier clock. Returns the times between which IDs are generated.
    pub(super) async fn skip_used_id_times(&self) -> Result<(i64, i64), String> {
        let recorded_ms = self.record(|record| record.ids_until_ms);
        let mut after_ms = self.host().now().unix_ms + RESERVED_MS;
        if after_ms <= recorded_ms {
            // The clock is behind the record, so all copies of this disk would start at the same ID.
            after_ms = recorded_ms + i64::from(self.random_u32()?) % EXTENSION_MIN_MS;
        }
        Ok((after_ms, self.reserve_id_times(after_ms).await?))
    }

    /// Persists a new reservation and returns its end.
    async fn reserve_id_times(&self, after_ms: i64) -> Result<i64, String> {
        let now = self.host().now();
        let reserved_ms =
            self.record(|record| record.ids_until_ms).max(MESSAGE_EPOCH_MS).max(after_ms);
        let until_ms = (now.unix_ms + RESERVED_MS).max(reserved_ms + EXTENSION_MIN_MS);
        self.0.renew_ids_ms.set(now.mono_ms + RENEWAL_MS);
        self.persist_record(|record| record.ids_until_ms = until_ms).await?;
        Ok(until_ms)
    }

    /// Extends the reservation when it is due.
    pub(super) async fn renew_id_times(&self) -> Result<(), String> {
        let now = self.host().now();
        let is_near = now.unix_ms + RESERVED_MS / 2 > self.record(|record| record.ids_until_ms);
        if is_near || now.mono_ms >= self.0.renew_ids_ms.get() {
            let until_ms = self.reserve_id_times(0).await?;
            self.request_all_shards(ControlRequest::IdTimes { after_ms: 0, until_ms }).await;
        }
        Ok(())
    }
}
