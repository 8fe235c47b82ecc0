//! The statistics and formatting that `jindou bench` shares with `cargo xtask page`. It is a crate of
//! its own so that `cargo xtask` does not have to build the load generator and `core`.

use std::time::Duration;

/// Median and range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub low: f64,
    pub median: f64,
    pub high: f64,
}

impl Spread {
    pub fn of(values: &[f64]) -> Spread {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
        let half = sorted.len() / 2;
        let median = match sorted.len() % 2 {
            1 => at(half),
            _ => f64::midpoint(at(half.wrapping_sub(1)), at(half)),
        };
        Spread { low: at(0), median, high: at(sorted.len().wrapping_sub(1)) }
    }

    /// Half of the range, in percent of the median.
    pub fn noise(&self) -> f64 {
        match self.median {
            0.0 => 0.0,
            median => (self.high - self.low) / 2.0 / median.abs() * 100.0,
        }
    }
}

/// The rate to try after the highest sustained and the lowest missed one. `None` if they are within
/// the factor `precision`, or if neither is known.
pub fn next_rate(held: Option<f64>, missed: Option<f64>, precision: f64) -> Option<f64> {
    match (held, missed) {
        (Some(held), Some(missed)) => {
            (missed / held > precision).then(|| round_rate((held * missed).sqrt()))
        }
        (Some(held), None) => Some(held * 2.0),
        (None, missed) => missed.map(|missed| round_rate(missed / 2.0)),
    }
}

/// Rounds rates whose fractional part is insignificant.
pub fn round_rate(rate: f64) -> f64 {
    if rate >= 100.0 { rate.round() } else { rate }
}

/// Formats a number with thousands separators.
pub fn thousands(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Rounds a number, and formats it with thousands separators.
pub fn thousands_f(n: f64) -> String {
    thousands(Duration::try_from_secs_f64(n.round()).unwrap_or_default().as_secs())
}

/// Escapes a string for HTML content and quoted attributes.
pub fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            other => safe.push(other),
        }
    }
    safe
}
