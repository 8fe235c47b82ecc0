//! The local time zone: from `TZ`, else `/etc/localtime`, else UTC.

use std::{env, sync::LazyLock, time::Duration};

use jiff::{SignedDuration, Timestamp, ZonedDateTime, tz::TimeZone};

static ZONE: LazyLock<TimeZone> = LazyLock::new(|| TimeZone::try_system().unwrap_or(TimeZone::UTC));

/// The UTC offset in seconds at a Unix time.
pub fn offset(unix_s: i64) -> i32 {
    Timestamp::from_second(unix_s).map_or(0, |time| ZONE.to_offset(time).seconds())
}

/// Converts a Unix time to local time.
pub(crate) fn local(since_epoch: Duration) -> ZonedDateTime {
    in_zone(since_epoch, ZONE.clone())
}

/// Converts a Unix time to UTC, for names that must sort chronologically.
pub(crate) fn utc(since_epoch: Duration) -> ZonedDateTime {
    in_zone(since_epoch, TimeZone::UTC)
}

fn in_zone(since_epoch: Duration, zone: TimeZone) -> ZonedDateTime {
    let since_epoch = SignedDuration::try_from(since_epoch).unwrap_or_default();
    Timestamp::from_duration(since_epoch).unwrap_or_default().to_zoned_datetime(zone)
}

/// Describes the error if `TZ` is set to an invalid zone.
pub fn load_error() -> Option<String> {
    let error = TimeZone::try_system().err()?;
    let name = env::var("TZ").ok().filter(|name| !name.is_empty())?;
    Some(format!("TZ = {name:?} is not a valid time zone: {error}"))
}
