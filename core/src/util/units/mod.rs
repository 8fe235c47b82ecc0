//! Parses the integers, sizes and durations that operators write
//! (docs/operate/configuration.md#value-syntax).
//!
//! The syntax is a superset of v2.2.5's and of earlier releases'. The usual crates are not: they
//! read `1MB` as 10^6 bytes, or reject `.5s` and `1.5d`.

#[cfg(test)]
mod tests;

use core::time::Duration;

const SECOND: u64 = 1_000_000_000;
const DAY: u64 = 86_400 * SECOND;
/// Later digits are worth less than a byte or a nanosecond in every unit.
const FRACTION_DIGITS_MAX: usize = 18;

/// Converts a Unix time that should be in seconds, if it can only be in ms, µs or ns. As seconds, it
/// would never come. The largest number is no clock reading, but a deliberate "never".
pub fn subsecond_time_to_seconds(time: u64) -> Option<u64> {
    let years_2001_to_5138 = 1_000_000_000..100_000_000_000;
    let candidates = [1_000, 1_000_000, 1_000_000_000].map(|per_second| time / per_second);
    let seconds = candidates.into_iter().find(|seconds| years_2001_to_5138.contains(seconds));
    seconds.filter(|_| time < i64::MAX.unsigned_abs())
}

/// Whether [`subsecond_time_to_seconds`] would convert this time.
pub fn is_subsecond_time(time: u64) -> bool {
    subsecond_time_to_seconds(time).is_some()
}

/// Parses an integer: decimal, `0x…`, `0o…` or `0b…`, with optional `_` separators; `5.0` is 5.
pub fn integer(text: &str) -> Option<i64> {
    let text = text.trim().replace('_', "").to_ascii_lowercase();
    let (negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(&text)),
    };
    let digits = match digits.split_once('.') {
        Some((whole, zeros)) if zeros.bytes().all(|b| b == b'0') => whole,
        _ => digits,
    };
    let (digits, radix) = [("0x", 16), ("0o", 8), ("0b", 2)]
        .into_iter()
        .find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, radix)))
        .unwrap_or((digits, 10));
    let n = i64::try_from(u64::from_str_radix(digits, radix).ok()?).unwrap_or(i64::MAX);
    Some(if negative { -n } else { n })
}

/// Parses a size in bytes, such as `4096`, `512Mi` or `1.5 GB`. Every unit is a power of 1024, and
/// a fraction of a byte is dropped. Returns `None` if invalid, negative or above `i64::MAX`.
pub fn size(text: &str) -> Option<u64> {
    if let Some(bytes) = integer(text) {
        return u64::try_from(bytes).ok();
    }
    let (number, unit) = split_number(unsigned(text));
    let shift = match unit.to_ascii_lowercase().as_str() {
        "b" | "byte" | "bytes" => return u64::try_from(integer(number)?).ok(),
        "k" | "kb" | "ki" | "kib" | "kilobyte" | "kilobytes" | "kibibyte" | "kibibytes" => 10,
        "m" | "mb" | "mi" | "mib" | "megabyte" | "megabytes" | "mebibyte" | "mebibytes" => 20,
        "g" | "gb" | "gi" | "gib" | "gigabyte" | "gigabytes" | "gibibyte" | "gibibytes" => 30,
        "t" | "tb" | "ti" | "tib" | "terabyte" | "terabytes" | "tebibyte" | "tebibytes" => 40,
        _ => return None,
    };
    u64::try_from(multiply(number, 1 << shift)?).ok()
}

/// Parses a duration, such as `500ms`, `1h30m`, `1.5 days` or `1 hour, 30 minutes`. Every number
/// needs a unit. Returns `None` if invalid, negative or above Go's limit of 292 years.
pub fn duration(text: &str) -> Option<Duration> {
    let mut rest = unsigned(text);
    let mut nanos = 0_i64;
    loop {
        let (number, tail) = split_number(rest);
        let (unit, tail) = split_while(tail, char::is_alphabetic);
        nanos = nanos.checked_add(multiply(number, unit_nanos(unit)?)?)?;
        if tail.is_empty() {
            return u64::try_from(nanos).ok().map(Duration::from_nanos);
        }
        rest = tail.strip_prefix(',').unwrap_or(tail).trim_start();
        rest = rest.strip_prefix("and ").unwrap_or(rest).trim_start();
    }
}

/// Parses a command-line duration, in which a bare number is seconds.
///
/// # Errors
/// A message for the operator.
pub fn duration_or_seconds(text: &str) -> Result<Duration, &'static str> {
    let is_bare = !text.contains(char::is_alphabetic);
    let parsed = if is_bare { duration(&format!("{text}s")) } else { duration(text) };
    parsed.ok_or("expected a duration such as 500ms, 30s, 10min or 1h")
}

fn unit_nanos(unit: &str) -> Option<u64> {
    // A month to systemd, and a minute to a reader who ignores case.
    if unit == "M" {
        return None;
    }
    Some(match unit.to_ascii_lowercase().as_str() {
        "ns" | "nsec" | "nanosecond" | "nanoseconds" => 1,
        "us" | "µs" | "μs" | "usec" | "microsecond" | "microseconds" => 1_000,
        "ms" | "msec" | "msecs" | "millis" | "millisecond" | "milliseconds" => 1_000_000,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND,
        "m" | "min" | "mins" | "minute" | "minutes" => 60 * SECOND,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600 * SECOND,
        "d" | "day" | "days" => DAY,
        "w" | "wk" | "wks" | "week" | "weeks" => 7 * DAY,
        "mo" | "month" | "months" => 30 * DAY,
        "y" | "yr" | "yrs" | "year" | "years" => 365 * DAY,
        _ => return None,
    })
}

fn unsigned(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix('+').unwrap_or(text)
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

/// The leading number, and what follows it and any spaces.
fn split_number(text: &str) -> (&str, &str) {
    let (number, rest) = split_while(text, |c| c.is_ascii_digit() || c == '.' || c == '_');
    (number, rest.trim_start())
}

/// `number` (digits with at most one point) times `unit`, rounded down.
fn multiply(number: &str, unit: u64) -> Option<i64> {
    let number = number.replace('_', "");
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let (mut numerator, mut denominator) = (0_u128, 1_u128);
    for digit in whole.chars().chain(fraction.chars().take(FRACTION_DIGITS_MAX)) {
        numerator = numerator.checked_mul(10)?.checked_add(digit.to_digit(10)?.into())?;
    }
    for _ in 0..fraction.len().min(FRACTION_DIGITS_MAX) {
        denominator *= 10;
    }
    i64::try_from(numerator.checked_mul(unit.into())? / denominator).ok()
}
