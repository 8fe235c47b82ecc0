//! Examples and properties of the value syntax.

use proptest::prelude::*;

use super::*;

const HOUR: u64 = 3_600 * SECOND;

#[test]
fn parses_integers() {
    for (text, n) in [("5", 5), ("-3", -3), ("0x10", 16), ("1_000", 1000), ("5.0", 5), ("010", 10)]
    {
        assert_eq!(integer(text), Some(n), "{text}");
    }
    for text in ["", "five", "1.5", "1 2", "--1", "0x-5", "99999999999999999999"] {
        assert_eq!(integer(text), None, "{text}");
    }
}

#[test]
fn parses_sizes() {
    for (text, bytes) in [
        ("4096", 4096),
        ("0x1b", 27),
        ("0b", 0),
        ("100 bytes", 100),
        ("8KiB", 8192),
        (" +8 kb ", 8192),
        ("1_000k", 1_024_000),
        ("2m", 2 << 20),
        ("5.0MB", 5 << 20),
        ("512Mi", 512 << 20),
        ("1.5GiB", 3 << 29),
        (".5 gigabytes", 1 << 29),
        ("0.1k", 102),
        ("2T", 2 << 40),
    ] {
        assert_eq!(size(text), Some(bytes), "{text}");
    }
    for text in ["", "GiB", "-1", "-1k", "1.5", "1.5B", "1,5G", "1G1M", "100Mbit", "8388608T"] {
        assert_eq!(size(text), None, "{text}");
    }
}

#[test]
fn parses_durations() {
    for (text, nanos) in [
        ("3µs", 3_000),
        ("+2us", 2_000),
        ("0.02ms", 20_000),
        (".5s", SECOND / 2),
        ("10min", 600 * SECOND),
        ("1 hour", HOUR),
        ("2H", 2 * HOUR),
        ("30m1h", 3 * HOUR / 2),
        ("1 hour and 30 minutes", 3 * HOUR / 2),
        ("1 Day, 12 hrs", 36 * HOUR),
        ("1.5d", 36 * HOUR),
        ("1w", 7 * DAY),
        ("6 months", 180 * DAY),
        ("292y", 292 * 365 * DAY),
    ] {
        assert_eq!(duration(text), Some(Duration::from_nanos(nanos)), "{text}");
    }
    let malformed = ["", "60", "-1s", "s", ".s", "5x", "1h2", "1..5s", "1,5h", "1h,", "1 2h", "6M"];
    for text in malformed.into_iter().chain(["293y", "200y 200y"]) {
        assert_eq!(duration(text), None, "{text}");
    }
}

#[test]
fn bare_number_in_a_flag_is_seconds() {
    for text in ["90", "90.0", "1.5min"] {
        assert_eq!(duration_or_seconds(text), Ok(Duration::from_secs(90)), "{text}");
    }
    for text in ["", "-1", "1h30", "1,5"] {
        assert!(duration_or_seconds(text).is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn size_is_exact_or_overflows(
        (bits, thousandths) in (0..64_u32, any::<u64>()),
        (unit, shift) in prop::sample::select(&[("k", 10), (" MB", 20), ("Gi", 30), ("TiB", 40)]),
    ) {
        let n = thousandths >> bits;
        let expected = i64::try_from((u128::from(n) << shift) / 1000).ok().map(i64::cast_unsigned);
        prop_assert_eq!(size(&format!("{}.{:03}{unit}", n / 1000, n % 1000)), expected);
    }

    #[test]
    fn duration_is_the_sum_of_its_parts_or_overflows(
        parts in prop::collection::vec(
            (
                (0..64_u32, any::<u64>()).prop_map(|(bits, n)| n >> bits),
                prop::sample::select(&[("ns", 1), (" sec", SECOND), ("h", HOUR), (" days", DAY)]),
            ),
            1..4,
        ),
        separator in prop::sample::select(&["", " ", ", ", " and "]),
    ) {
        let text: Vec<_> = parts.iter().map(|(n, (unit, _))| format!("{n}{unit}")).collect();
        let sum: u128 = parts.iter().map(|(n, (_, unit))| u128::from(*n) * u128::from(*unit)).sum();
        let expected = i64::try_from(sum).ok().map(|n| Duration::from_nanos(n.cast_unsigned()));
        prop_assert_eq!(duration(&text.join(separator)), expected);
    }

    #[test]
    fn no_text_is_both_a_duration_and_an_integer(text in "[-+0-9._, µa-zM]{0,8}|\\PC{0,8}") {
        let is_decimal = integer(&text).is_some() && !text.contains(char::is_alphabetic);
        prop_assert!(!(is_decimal && duration(&text).is_some()));
        prop_assert!(size(&text).is_none_or(|bytes| i64::try_from(bytes).is_ok()));
    }
}
