//! Times and durations as v2 writes them.

use jiff::{Timestamp, civil::DateTime, tz::Offset};

/// Maps Unix seconds to the local UTC offset in seconds.
pub type Zone = fn(i64) -> i32;

/// Converts Unix ms to a timestamp and the zone's offset at that time.
fn moment(unix_ms: i64, zone: Zone) -> (Timestamp, Offset) {
    let end = if unix_ms < 0 { Timestamp::MIN } else { Timestamp::MAX };
    let moment = Timestamp::from_millisecond(unix_ms).unwrap_or(end);
    (moment, Offset::from_seconds(zone(moment.as_second())).unwrap_or(Offset::UTC))
}

/// The local date and time.
fn local(unix_ms: i64, zone: Zone) -> DateTime {
    let (moment, offset) = moment(unix_ms, zone);
    offset.to_datetime(moment)
}

/// A duration in ms as `1d2h3m4s`: from the largest part that isn't zero down to the seconds.
pub(crate) fn duration(ms: i64) -> String {
    let seconds = ms.max(0) / 1000;
    let (minutes, s) = (seconds / 60, seconds % 60);
    let (hours, m) = (minutes / 60, minutes % 60);
    let (days, h) = (hours / 24, hours % 24);
    let (years, d) = (days / 365, days % 365);
    match (years, days, hours, minutes) {
        (0, 0, 0, 0) => format!("{s}s"),
        (0, 0, 0, _) => format!("{m}m{s}s"),
        (0, 0, _, _) => format!("{h}h{m}m{s}s"),
        (0, _, _, _) => format!("{d}d{h}h{m}m{s}s"),
        _ => format!("{years}y{d}d{h}h{m}m{s}s"),
    }
}

/// Formats Unix ms as RFC 3339 with a UTC offset, without trailing zeros in the fraction.
pub(crate) fn rfc3339(unix_ms: i64, zone: Zone) -> String {
    let (moment, offset) = moment(unix_ms, zone);
    if offset == Offset::UTC {
        return moment.to_string();
    }
    moment.display_with_offset(offset).to_string()
}

/// A time in Unix ms as `YYYY-MM-DD hh:mm:ss`, without its zone.
pub(crate) fn seconds(unix_ms: i64, zone: Zone) -> String {
    local(unix_ms, zone).strftime("%Y-%m-%d %H:%M:%S").to_string()
}

/// The same without its seconds.
pub(crate) fn minutes(unix_ms: i64, zone: Zone) -> String {
    local(unix_ms, zone).strftime("%Y-%m-%d %H:%M").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_start_at_their_largest_part() {
        for (ms, text) in [
            (-5, "0s"),
            (999, "0s"),
            (3_000, "3s"),
            (62_000, "1m2s"),
            (3_600_000, "1h0m0s"),
            (93_784_000, "1d2h3m4s"),
            (366 * 86_400_000, "1y1d0h0m0s"),
        ] {
            assert_eq!(duration(ms), text);
        }
    }

    #[test]
    fn data_pages_show_minutes() {
        assert_eq!(minutes(1_735_689_659_999, |_| 28_800), "2025-01-01 08:00");
        assert_eq!(seconds(1_735_689_659_999, |_| 28_800), "2025-01-01 08:00:59");
        assert_eq!(minutes(-1, |_| 0), "1969-12-31 23:59");
        // A daylight saving transition lies between the two.
        let summer = |unix_s| if unix_s < 1_743_296_400 { 3_600 } else { 7_200 };
        assert_eq!(minutes(1_743_296_399_000, summer), "2025-03-30 01:59");
        assert_eq!(minutes(1_743_296_400_000, summer), "2025-03-30 03:00");
    }

    #[test]
    fn times_are_rfc_3339() {
        assert_eq!(rfc3339(0, |_| 0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(1_735_689_600_120, |_| 28_800), "2025-01-01T08:00:00.12+08:00");
        assert_eq!(rfc3339(951_782_400_001, |_| -16_200), "2000-02-28T19:30:00.001-04:30");
        assert_eq!(rfc3339(-1, |_| 0), "1969-12-31T23:59:59.999Z");
    }
}
