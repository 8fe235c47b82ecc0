//! Parses a point in time as operators write it. Nothing is guessed: a wrong time zone would
//! restore a state that is hours off.

use jiff::{
    Timestamp,
    civil::DateTime,
    tz::{Offset, TimeZone},
};

use crate::time::is_id;

/// Why a text is not a point in time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error("expected a time such as '2026-03-01 14:30:00 +0800', or Unix seconds")]
    Invalid,
    #[error("the time zone is missing; add an offset such as +08:00, or UTC")]
    NoZone,
    #[error(
        "the time zone {0:?} is ambiguous or unknown; use an offset such as +08:00, UTC, or a \
         name such as Asia/Shanghai"
    )]
    Zone(String),
    #[error("a clock change skips or repeats this local time; use an offset such as +08:00")]
    ClockChange,
    #[error("a Unix time has 10 digits in seconds, or 13 in milliseconds")]
    Digits,
    #[error("this is a backup ID; use --backup")]
    BackupId,
}

/// Returns Unix ms.
pub fn parse_time(text: &str) -> Result<u64, TimeError> {
    let text = text.trim();
    if is_id(text) {
        return Err(TimeError::BackupId);
    }
    let (whole, fraction) = split_fraction(text.strip_prefix('@').unwrap_or(text));
    if is_digits(whole) {
        let time_ms = match (whole.len(), fraction) {
            (10, _) => number::<u64>(whole).zip(milliseconds(fraction)),
            (13, None) => return number(whole).ok_or(TimeError::Invalid),
            _ => return Err(TimeError::Digits),
        };
        let (seconds, ms) = time_ms.ok_or(TimeError::Invalid)?;
        return Ok(seconds * 1000 + u64::from(ms));
    }
    let time = text.parse::<Timestamp>().or_else(|_| {
        let (local, zone) = local_time(text).ok_or(TimeError::Invalid)?;
        let time = time_zone(zone.trim())?.to_ambiguous_timestamp(local);
        let error = if time.is_ambiguous() { TimeError::ClockChange } else { TimeError::Invalid };
        time.unambiguous().map_err(|_| error)
    })?;
    u64::try_from(time.as_millisecond()).map_err(|_| TimeError::Invalid)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn number<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| is_digits(text))
}

fn split_fraction(text: &str) -> (&str, Option<&str>) {
    text.split_once(['.', ',']).map_or((text, None), |(whole, fraction)| (whole, Some(fraction)))
}

/// Drops further digits.
fn milliseconds(fraction: Option<&str>) -> Option<u16> {
    let Some(fraction) = fraction else { return Some(0) };
    number(format!("{fraction:0<3}").get(..3)?).filter(|_| is_digits(fraction))
}

/// Parses `2026-03-01 14:30[:00[.123]]`, and returns the rest.
fn local_time(text: &str) -> Option<(DateTime, &str)> {
    let (date, rest) = text.split_once([' ', 'T', 't'])?;
    let date: Vec<&str> = date.split(['-', '/']).collect();
    let [year, month, day] = date.try_into().ok()?;
    let rest = rest.trim_start();
    let end = rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c)).unwrap_or(rest.len());
    let (clock, zone) = rest.split_at_checked(end)?;
    let (clock, fraction) = split_fraction(clock);
    let (hour, minute, second) = match (clock.split(':').collect::<Vec<_>>().as_slice(), fraction) {
        (&[hour, minute], None) => (hour, minute, "00"),
        (&[hour, minute, second], _) => (hour, minute, second),
        _ => return None,
    };
    if (year.len(), minute.len(), second.len()) != (4, 2, 2) {
        return None;
    }
    let (month, day, hour) = (number(month)?, number(day)?, number(hour)?);
    let (minute, second) = (number(minute)?, number(second)?);
    let nanosecond = i32::from(milliseconds(fraction)?) * 1_000_000;
    let time = DateTime::new(number(year)?, month, day, hour, minute, second, nanosecond);
    Some((time.ok()?, zone))
}

fn time_zone(text: &str) -> Result<TimeZone, TimeError> {
    let unknown = || TimeError::Zone(text.to_owned());
    if text.contains('/') {
        return TimeZone::get(text).map_err(|_| unknown());
    }
    let upper = text.to_ascii_uppercase();
    let words: Vec<&str> = upper.split_whitespace().collect();
    let is_utc = |word: &str| matches!(word, "UTC" | "GMT" | "Z");
    // Go prints the zone's abbreviation after its offset. AM and PM are too short to pass for one.
    let is_name = |word: &str| word.len() > 2 && word.bytes().all(|byte| byte.is_ascii_uppercase());
    let offset = match *words.as_slice() {
        [] => return Err(TimeError::NoZone),
        [word] if is_utc(word) => Some(Offset::UTC),
        [word] => offset(word.strip_prefix("UTC").or(word.strip_prefix("GMT")).unwrap_or(word)),
        [utc, word] if is_utc(utc) => offset(word),
        [word, utc] if is_utc(utc) => offset(word).filter(|offset| offset.is_zero()),
        [word, name] if is_name(name) => offset(word),
        _ => None,
    };
    offset.map(TimeZone::fixed).ok_or_else(unknown)
}

/// Parses `+8`, `+08`, `+0800` or `+08:00`.
fn offset(text: &str) -> Option<Offset> {
    let (sign, digits) = match text.split_at_checked(1)? {
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    let is_plain = hours.len() <= 2 && minutes.len() == 2;
    let (hours, minutes) = (number::<i32>(hours)?, number::<i32>(minutes)?);
    let is_valid = is_plain && hours <= 14 && minutes < 60;
    is_valid.then(|| Offset::from_seconds(sign * (hours * 60 + minutes) * 60).ok()).flatten()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use xxhash_rust::xxh3::xxh3_64_with_seed;

    use super::*;
    use crate::tests::for_seeds;

    #[test]
    fn usual_spellings_are_accepted() {
        for text in [
            "2026-03-01T06:30:00.000Z",
            "20260301T063000Z",
            "2026-03-01T14:30:00.000000+08:00",
            " 2026-03-01 14:30:00 +0800\n",
            "2026-03-01 14:30:00 +0800 CST",
            "2026-03-01 06:30:00 +0000 UTC",
            "2026-03-01 6:30 utc",
            "2026/3/1 14:30:00 GMT+8",
            "2026-03-01 14:30 UTC +08:00",
            "2026-03-01 14:30 Asia/Shanghai",
            "1772346600",
            "@1772346600.0009",
            "1772346600000",
        ] {
            assert_eq!(parse_time(text), Ok(1_772_346_600_000), "{text}");
        }
    }

    #[test]
    fn doubtful_times_are_rejected_with_the_reason() {
        for zone in ["CST", "EST", "PM +08:00", "+0800 PM", "+0800 UTC", "+530", "+08:60", "A/B"] {
            let error = TimeError::Zone(zone.into());
            assert_eq!(parse_time(&format!("2026-03-01 02:30:00 {zone}")), Err(error));
        }
        for (text, error) in [
            ("2026-03-01T14:30:00", TimeError::NoZone),
            ("2026-03-01 14:30", TimeError::NoZone),
            ("2026-11-01 01:30 America/New_York", TimeError::ClockChange),
            ("2026-03-08 02:30 America/New_York", TimeError::ClockChange),
            ("20260301", TimeError::Digits),
            ("20260301143000", TimeError::Digits),
            ("20260301T063000Z-9f3c01ab", TimeError::BackupId),
            ("01/03/2026 14:30 UTC", TimeError::Invalid),
            ("2026-02-30 14:30 UTC", TimeError::Invalid),
            ("2026-03-01 UTC", TimeError::Invalid),
            ("1969-12-31T00:00:00Z", TimeError::Invalid),
            ("yesterday", TimeError::Invalid),
            ("", TimeError::Invalid),
        ] {
            assert_eq!(parse_time(text), Err(error), "{text}");
        }
    }

    #[test]
    fn formatted_times_round_trip_and_need_their_zone() {
        for_seeds(500, |seed| {
            let random = |name: &str, limit: u64| xxh3_64_with_seed(name.as_bytes(), seed) % limit;
            let time_ms = 1_000_000_000_000 + random("time", 3_000_000_000_000);
            let quarters = i32::try_from(random("offset", 105)).unwrap() - 48;
            let zone = TimeZone::fixed(Offset::from_seconds(quarters * 900).unwrap());
            let time = Timestamp::from_millisecond(time_ms.cast_signed()).unwrap();
            let time = time.to_zoned_datetime(zone);
            for (local, unit_ms) in [
                ("%Y-%m-%dT%H:%M:%S%.6f", 1),
                ("%Y/%-m/%-d %-H:%M:%S%.3f", 1),
                ("%Y-%m-%d %H:%M:%S", 1000),
                ("%Y-%m-%d %H:%M", 60_000),
            ] {
                let local = time.strftime(local).to_string();
                assert_eq!(parse_time(&local), Err(TimeError::NoZone), "{local}");
                for zone in ["%z", "%:z", " %z", " %:z", " UTC%:z", " GMT%z", " %z CST"] {
                    let mut text = format!("{local}{}", time.strftime(zone));
                    assert_eq!(parse_time(&text), Ok(time_ms - time_ms % unit_ms), "{text}");
                    let position = random(&text, text.len() as u64).try_into().unwrap();
                    text.insert(position, '年');
                    assert!(parse_time(&text).is_err(), "{text}");
                }
            }
            assert_eq!(parse_time(&time_ms.to_string()), Ok(time_ms));
            assert_eq!(parse_time(&(time_ms / 1000).to_string()), Ok(time_ms / 1000 * 1000));
        });
    }
}
