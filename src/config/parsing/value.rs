//! Parses values like Go's `cast` library, which v2.2.5 uses, extended with the units of [`units`]
//! (docs/operate/configuration.md#value-syntax).

use std::time::Duration;

use jindou_core::util::units;
pub(in crate::config) use jindou_core::util::units::integer;

/// Parses a Go or YAML boolean, ignoring case.
pub(in crate::config) fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Some(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Parses a size, as the type of a key's range.
pub(in crate::config) fn size(text: &str) -> Option<i64> {
    units::size(text)?.try_into().ok()
}

/// `n` bytes in the largest unit that divides it: `8 KiB` is `8KiB`.
pub(in crate::config) fn format_size(n: u64) -> String {
    for (shift, unit) in [(30, "GiB"), (20, "MiB"), (10, "KiB")] {
        if n != 0 && n.is_multiple_of(1 << shift) {
            return format!("{}{unit}", n >> shift);
        }
    }
    n.to_string()
}

/// Parses a duration. A bare number is nanoseconds, as in `cast`.
pub(in crate::config) fn duration(text: &str) -> Option<Duration> {
    if text.contains(char::is_alphabetic) {
        return units::duration(text);
    }
    integer(text)?.try_into().ok().map(Duration::from_nanos)
}

/// Formats a duration for [`duration`], omitting Go's trailing zero parts: `3m`, `1h30m`.
pub(in crate::config) fn format_duration(d: Duration) -> String {
    let nanos = d.as_nanos();
    if nanos == 0 {
        return "0s".to_owned();
    }
    for (unit, name, sub) in [(1u128, "ns", 1_000), (1_000, "us", 1_000), (1_000_000, "ms", 1_000)]
    {
        if !nanos.is_multiple_of(unit * sub) {
            return format!("{}{name}", nanos / unit);
        }
    }
    let mut seconds = nanos / 1_000_000_000;
    if seconds > 86_400 && seconds.is_multiple_of(86_400) {
        return format!("{}d", seconds / 86_400);
    }
    let mut text = String::new();
    for (unit, name) in [(3600, "h"), (60, "m"), (1, "s")] {
        let n = seconds / unit;
        seconds %= unit;
        if n > 0 {
            text.push_str(&format!("{n}{name}"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_and_yaml_booleans() {
        for text in ["1", "t", "T", "true", "TRUE", "True", "yes", "On", "Y"] {
            assert_eq!(boolean(text), Some(true), "{text}");
        }
        for text in ["0", "f", "F", "false", "FALSE", "False", "No", "off", "n"] {
            assert_eq!(boolean(text), Some(false), "{text}");
        }
        for text in ["ja", "2", ""] {
            assert_eq!(boolean(text), None, "{text}");
        }
    }

    #[test]
    fn bare_duration_is_nanoseconds() {
        for (text, nanos) in [("60", Some(60)), ("0", Some(0)), ("-1", None), ("1.5", None)] {
            assert_eq!(duration(text), nanos.map(Duration::from_nanos), "{text}");
        }
    }

    #[test]
    fn duration_round_trips() {
        for (nanos, text) in [
            (180_000_000_000, "3m"),
            (5_400_000_000_000, "1h30m"),
            (500_000_000, "500ms"),
            (2_592_000_000_000_000, "30d"),
            (1_500, "1500ns"),
            (0, "0s"),
        ] {
            let d = Duration::from_nanos(nanos);
            assert_eq!(format_duration(d), text);
            assert_eq!(duration(text), Some(d));
        }
    }

    #[test]
    fn size_is_formatted_in_a_unit_that_divides_it() {
        assert_eq!(format_size(8192), "8KiB");
        assert_eq!(format_size(1000), "1000");
    }
}
