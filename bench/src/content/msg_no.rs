//! A `client_msg_no` that looks like an SDK's random UUID, and from which a receiver can recover the
//! message's identity: two numbers pass through a Feistel network.

use super::mix;

const ROUNDS: usize = 3;

/// 32 hexadecimal digits.
pub(crate) struct MsgNo([u8; 32]);

impl MsgNo {
    pub(crate) fn new(first: u64, second: u64) -> MsgNo {
        let (high, low) = (0..ROUNDS).fold((first, second), |(a, b), _| (b, a ^ mix(b)));
        let mut value = (u128::from(high) << 64) | u128::from(low);
        let mut digits = [0; 32];
        for digit in digits.iter_mut().rev() {
            let nibble = (value & 0xf) as u8;
            *digit = nibble + if nibble < 10 { b'0' } else { b'a' - 10 };
            value >>= 4;
        }
        MsgNo(digits)
    }

    /// The inverse of [`MsgNo::new`]. Avoids branching on the digits, which are unpredictable.
    pub(crate) fn parse(text: &str) -> Option<(u64, u64)> {
        let digits: &[u8; 32] = text.as_bytes().try_into().ok()?;
        let is_valid = digits.iter().fold(true, |all, digit| all & digit.is_ascii_hexdigit());
        let number = |digits: &[u8]| {
            digits.iter().fold(0, |n, digit| (n << 4) | u64::from((digit & 0xf) + 9 * (digit >> 6)))
        };
        let (high, low) = digits.split_at(16);
        let halves = is_valid.then(|| (number(high), number(low)))?;
        Some((0..ROUNDS).fold(halves, |(a, b), _| (b ^ mix(a), a)))
    }

    /// The number of a sender's message in a run.
    pub(crate) fn of_send(run: u64, sender: usize, seq: u32) -> MsgNo {
        MsgNo::new(run, ((sender as u64) << 32) | u64::from(seq))
    }

    /// The inverse of [`MsgNo::of_send`].
    pub(crate) fn parse_send(text: &str) -> Option<(u64, usize, u32)> {
        let (run, send) = MsgNo::parse(text)?;
        Some((run, (send >> 32) as usize, (send & 0xffff_ffff) as u32))
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn round_trips_and_varies_in_every_digit() {
        let mut seen = BTreeSet::new();
        for seq in (0..500).chain([u32::MAX]) {
            let number = MsgNo::of_send(0xfeed, 70_000, seq);
            assert_eq!(MsgNo::parse_send(number.as_str()), Some((0xfeed, 70_000, seq)));
            seen.extend(number.as_str().char_indices());
        }
        assert_eq!(seen.len(), 32 * 16);
        for other in ["", "x", &"z".repeat(32), &"é".repeat(16), &"0".repeat(33)] {
            assert_eq!(MsgNo::parse(other), None);
        }
    }
}
